//! The part of Nomad's ACL routes that revoada's tokens can answer: the caller's own token, and a first management token.
//!
//! Rejected: translating Nomad's policies into roles. They have `deny`, globs and paths, which roles cannot express, so a
//! translation would grant something else than its author wrote.

use axum::http::{StatusCode, header};
use revoada_core::access::{AccessKind, AccessObject, ReadyRole, TokenSpec, bearer_token};
use revoada_core::error::ErrorKind;
use revoada_scheduler::WorkId;
use revoada_store::access::users::TokenCreation;
use revoada_store::access::{AccessState, Credential};
use serde_json::Value;
use serde_json::Value::Null;

use crate::call::{AuditedChange, NomadAnswer, NomadCall, with_index};
use crate::json::{null_if_empty, time_of};
use crate::permission::NomadPermission;
use crate::read::with_read_headers;
use crate::refusal::NomadRefusal;

/// The user of the token that `nomad acl bootstrap` creates.
const BOOTSTRAP_USER: &str = "nomad-bootstrap";

pub(crate) fn disabled() -> NomadRefusal {
    NomadRefusal::new(StatusCode::BAD_REQUEST, ErrorKind::Unsupported, "ACL support disabled")
}

/// A token in Nomad's terms.
struct ShownToken<'a> {
    name: &'a str,
    secret: &'a str,
    accessor: WorkId,
    /// None for the operator's token, and for other credentials than tokens.
    spec: Option<&'a TokenSpec>,
    /// None for an administrator.
    roles: Option<Vec<String>>,
}

impl ShownToken<'_> {
    fn render(self) -> Value {
        let time = |time_ms: u64| time_of(time_ms.saturating_mul(1_000_000));
        object! {
            AccessorID: self.accessor.to_string(), SecretID: self.secret, Name: self.name,
            Type: if self.roles.is_some() { "client" } else { "management" },
            Policies: self.roles.map(|roles| null_if_empty(roles.into())), Roles: Null, Global: true,
            CreateTime: time(self.spec.map_or(0, |spec| spec.created_ms)),
            ExpirationTime: self.spec.and_then(|spec| spec.expires_ms).map(time), CreateIndex: 0, ModifyIndex: 0,
        }
    }
}

pub(crate) async fn own_token(call: &mut NomadCall) -> NomadAnswer {
    let standing = call.require_all(&[]).await?;
    let (state, user) = (call.server.access.at_hand(), call.caller.user());
    let text = |name| call.headers.get(name).and_then(|value| value.to_str().ok());
    let bearer = text(header::AUTHORIZATION.as_str()).and_then(bearer_token);
    let digest = match call.caller.credential() {
        Some(Credential::Token(digest)) => Some(digest),
        _ => None,
    };
    let roles = standing.restricted().map(|state| state.policy().grants_of(user));
    let token = ShownToken {
        name: user,
        // The cluster stores no secrets, so this is the one in the request.
        secret: text("x-nomad-token").or(bearer).unwrap_or_default(),
        accessor: digest
            .map(|digest| WorkId::of_bytes(digest.as_bytes()))
            .unwrap_or_default(),
        spec: digest.and_then(|digest| state.policy().token(digest)),
        roles: roles.map(|grants| grants.into_iter().map(|grant| grant.role.name).collect()),
    };
    Ok(with_read_headers(call.json(&token.render()), call.committed().index()))
}

fn has_bootstrap_token(state: &AccessState) -> bool {
    let mut documents = state.policy().documents().values();
    documents.any(|object| matches!(object, AccessObject::Token(spec) if spec.user == BOOTSTRAP_USER))
}

/// Creates a token with the role `admin`, for a caller who is an administrator already.
pub(crate) async fn bootstrap(call: &mut NomadCall, body: axum::body::Body) -> NomadAnswer {
    let change = AuditedChange::of_cluster("create", &format!("Token of {BOOTSTRAP_USER}"));
    call.authorize(change, NomadPermission::everything()).await?;
    if !call.fields(body).await?.text("BootstrapSecret")?.is_empty() {
        return Err(NomadRefusal::bad_request(
            "a bootstrap token cannot be chosen: run the command without one",
        ));
    }
    let access = &call.server.access;
    if has_bootstrap_token(&access.at_hand()) {
        return Err(NomadRefusal::bad_request(format_args!(
            "ACL bootstrap already done: `revoada token list` shows the token of {BOOTSTRAP_USER}, and `revoada token \
             create` creates more"
        )));
    }
    let creation = TokenCreation {
        user: BOOTSTRAP_USER.to_owned(),
        roles: vec![format!("ClusterRole/{}", ReadyRole::Admin.name())],
        namespace: None,
        ttl_ms: None,
    };
    let created = Box::pin(access.create_token(&call.caller, &creation)).await?;
    let (state, reference) = (access.at_hand(), AccessKind::Token.reference("", &created.listed.id));
    let spec = match state.policy().documents().get(&reference) {
        Some(AccessObject::Token(spec)) => Some(spec),
        _ => None,
    };
    let token = ShownToken {
        name: "Bootstrap Token",
        secret: &created.token,
        accessor: spec
            .map(|spec| WorkId::of_bytes(spec.digest.as_bytes()))
            .unwrap_or_default(),
        spec,
        roles: None,
    };
    Ok(with_index(call.json(&token.render()), call.committed().index()))
}

//! Creates, lists and revokes bearer tokens.
//!
//! Nobody renews a token by itself: a new one needs `create` on tokens, or its expiry would mean nothing.

use std::collections::BTreeSet;

use bytes::Bytes;
use revoada_core::Digest;
use revoada_core::access::{AccessKind, AccessObject, AccessRequest, AccessVerb, OPERATOR, TokenSpec, token_digest};
use revoada_core::limits::ACCESS_EDITS_MAX;
use revoada_core::resource::ResourceRef;
use revoada_core::text::shell_word;

use super::{
    CreatedToken, ListedToken, ListedTokens, NamedRoles, OperatorTokenState, TokenCreation, absent, check_name, on_all,
    planned, reference_of_user, with_keys,
};
use crate::access::state::REVOKED_RECORD;
use crate::access::{
    AccessControl, AccessState, AccessWrite, AuthenticatedCaller, CallerStanding, PlannedAccessChange,
};
use crate::error::StoreError;
use crate::limits::{EXPIRED_TOKEN_KEPT_MS, TOKEN_TTL_MS_MAX, TOKEN_TTL_MS_MIN};

/// The beginning of every token, by which scanners for secrets find it.
pub const TOKEN_PREFIX: &str = "rvt_";
/// Length of a token's id, in hex digits.
const TOKEN_ID_CHARS: usize = 12;

/// Returns the id of a token: the beginning of its digest.
pub fn token_id(token: &str) -> String {
    blake3::hash(token.as_bytes()).to_hex()[..TOKEN_ID_CHARS].to_owned()
}

pub(super) fn tokens_of(state: &AccessState) -> impl Iterator<Item = (&ResourceRef, &TokenSpec)> {
    let documents = state.policy().documents().iter();
    documents.filter_map(|(reference, object)| match object {
        AccessObject::Token(spec) => Some((reference, spec)),
        _ => None,
    })
}

/// Makes the refusal of a role that would outlive the token, and reach all other credentials of its user.
fn would_add_roles(creation: &TokenCreation) -> StoreError {
    let mut command = format!("revoada user add {}", shell_word(&creation.user));
    let roles = creation.roles.iter().map(|role| ("--role", role));
    for (flag, value) in roles.chain(creation.namespace.iter().map(|namespace| ("-n", namespace))) {
        command = format!("{command} {flag} {}", shell_word(value));
    }
    StoreError::invalid(format_args!(
        "the user {:?} exists with other roles, and a token never adds to them: choose a new user for this token, or \
         grant the role to all keys and tokens of this user with `{command}`",
        creation.user
    ))
}

impl AccessControl {
    /// Creates a token. If its user is missing, it also creates that user with the requested roles.
    ///
    /// # Errors
    /// `Invalid` if the user exists and lacks one of the roles; those of [`Self::change`].
    pub async fn create_token(
        &self,
        caller: &AuthenticatedCaller,
        creation: &TokenCreation,
    ) -> Result<CreatedToken, StoreError> {
        let user = reference_of_user(&creation.user)?;
        let wanted = NamedRoles::parse(&creation.roles, creation.namespace.as_deref())?;
        let is_sensible = |ttl_ms| (TOKEN_TTL_MS_MIN..=TOKEN_TTL_MS_MAX).contains(&ttl_ms);
        if !creation.ttl_ms.is_none_or(is_sensible) {
            return Err(StoreError::invalid(
                "the TTL of a token must be between one second and ten years, or `never`",
            ));
        }
        let allowed = |standing: &CallerStanding| {
            standing.require(&on_all(AccessVerb::Create, "tokens", ""))?;
            wanted.require(standing, [AccessVerb::Create; 2])?;
            Ok(standing.clone())
        };
        let standing = caller.check(allowed).await?;
        let token = format!("{TOKEN_PREFIX}{}", self.random_hex()?);
        let reference = AccessKind::Token.reference("", &token_id(&token));
        let created_ms = self.node().now_ms();
        let spec = TokenSpec {
            user: user.name.clone(),
            digest: token_digest(&token),
            created_ms,
            expires_ms: creation.ttl_ms.map(|ttl_ms| created_ms.saturating_add(ttl_ms)),
        };
        let plan = |state: &AccessState| {
            if state.objects().contains_key(&reference) {
                return Err(StoreError::unavailable("another token has the same id; try again"));
            }
            let bindings = wanted.grant(state, &user.name)?;
            if !bindings.is_empty() && state.policy().has_user(&user.name) {
                return Err(would_add_roles(creation));
            }
            let mut writes = Vec::from_iter(with_keys(state, &user, &[])?);
            writes.extend(bindings);
            writes.push(AccessWrite::of(&reference, &AccessObject::Token(spec.clone()))?);
            Ok(self.with_cleanup(state, &standing, writes))
        };
        self.change(caller, &plan).await?;
        Ok(CreatedToken {
            token,
            listed: self.describe_token(&reference, &spec),
            roles: self.describe_one(&standing, &user.name).roles,
        })
    }

    /// Lists the tokens.
    ///
    /// # Errors
    /// `Denied`, `Unavailable`.
    pub async fn list_tokens(&self, caller: &AuthenticatedCaller) -> Result<ListedTokens, StoreError> {
        let state = self.newest().await?;
        let standing = caller.standing_in(&state)?;
        standing.require(&on_all(AccessVerb::List, "tokens", ""))?;
        let mut items: Vec<ListedToken> = tokens_of(&state)
            .map(|(reference, spec)| self.describe_token(reference, spec))
            .collect();
        items.sort_by(|a, b| (&a.user, a.created_ms).cmp(&(&b.user, b.created_ms)));
        let operator = self.operator_token_state(&state);
        Ok(ListedTokens { operator, items })
    }

    /// Revokes all of these tokens, or none. The id `operator` is the cluster's own token, and needs an administrator.
    ///
    /// # Errors
    /// `NotFound`, and those of [`Self::change`].
    pub async fn revoke_tokens(&self, caller: &AuthenticatedCaller, ids: &[String]) -> Result<(), StoreError> {
        if ids.is_empty() {
            return Err(StoreError::invalid("the request does not specify a token"));
        }
        ids.iter().try_for_each(|id| check_name("a token", id))?;
        let has_operator = ids.iter().any(|id| id == OPERATOR);
        let others = ids.iter().filter(|id| *id != OPERATOR);
        let tokens: BTreeSet<ResourceRef> = others.map(|id| AccessKind::Token.reference("", id)).collect();
        let allowed = |standing: &CallerStanding| {
            if has_operator {
                standing.require(&AccessRequest::EVERYTHING)?;
            }
            for token in &tokens {
                standing.require_on(AccessVerb::Delete, token)?;
            }
            Ok(standing.clone())
        };
        caller.check(allowed).await?;
        let plan = |state: &AccessState| {
            // The guards of a change know nothing about the operator's token, so this state has to allow it.
            let standing = allowed(&caller.standing_in(&self.at_hand())?)?;
            if let Some(unknown) = tokens.iter().find(|token| !state.objects().contains_key(token)) {
                return Err(absent(unknown));
            }
            let writes = tokens.iter().cloned().map(AccessWrite::Delete).collect();
            Ok(PlannedAccessChange {
                revokes_operator: (has_operator && !state.is_operator_revoked())
                    .then_some(Bytes::from_static(REVOKED_RECORD)),
                ..self.with_cleanup(state, &standing, writes)
            })
        };
        self.change(caller, &plan).await.map(drop)
    }

    pub(super) fn random_hex(&self) -> Result<String, StoreError> {
        let mut random = [0; Digest::BYTES];
        let drawn = self.node().draw(&mut random);
        drawn
            .map_err(|error| StoreError::unavailable_because("the operating system returned no random bytes", error))?;
        Ok(hex::encode(random))
    }

    pub(super) fn operator_token_state(&self, state: &AccessState) -> OperatorTokenState {
        match self.operator_token(state) {
            Ok(_) => OperatorTokenState::Valid,
            Err(_) if state.is_operator_revoked() => OperatorTokenState::Revoked,
            Err(_) => OperatorTokenState::Absent,
        }
    }

    pub(super) fn describe_token(&self, reference: &ResourceRef, spec: &TokenSpec) -> ListedToken {
        ListedToken {
            id: reference.name.clone(),
            user: spec.user.clone(),
            created_ms: spec.created_ms,
            expires_ms: spec.expires_ms,
            expired: spec.expires_ms.is_some_and(|end| end <= self.node().now_ms()),
        }
    }

    /// Plans these writes. If there are any, it also deletes the long-expired tokens that the caller may delete.
    pub(super) fn with_cleanup(
        &self,
        state: &AccessState,
        standing: &CallerStanding,
        mut writes: Vec<AccessWrite>,
    ) -> PlannedAccessChange {
        if !writes.is_empty() {
            let limit_ms = self.node().now_ms().saturating_sub(EXPIRED_TOKEN_KEPT_MS);
            let expired = tokens_of(state)
                .filter(|(_, spec)| spec.expires_ms.is_some_and(|end| end < limit_ms))
                .filter(|(reference, _)| standing.require_on(AccessVerb::Delete, reference).is_ok())
                .take(ACCESS_EDITS_MAX.saturating_sub(writes.len()));
            writes.extend(expired.map(|(reference, _)| AccessWrite::Delete(reference.clone())));
        }
        planned(writes)
    }
}

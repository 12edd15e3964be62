//! The token with which the caller of a control socket uses a listener: `revoada job env` exports it.
//!
//! Its document names the caller, such as `root`, who has no `User`. The token is derived from the nodes' shared secret and a
//! salt in that document, so every node can return the same one again. Rejected: a new token for each request, which either
//! accumulates or ends the token of another shell.

use revoada_core::access::{AccessKind, AccessObject, AccessSubject, TokenSpec, is_local_user, token_digest};
use revoada_core::keyspace::{Txn, TxnOp, space};
use revoada_core::resource::{Resource, ResourceFormat};
use serde_json::json;

use super::tokens::tokens_of;
use super::{CreatedToken, TOKEN_PREFIX, planned, token_id};
use crate::access::control::changed_at;
use crate::access::{AccessControl, AccessState, AccessWrite, AuthenticatedCaller};
use crate::error::StoreError;
use crate::limits::LOCAL_TOKEN_TTL_MS;

/// The annotation of the document that has the salt.
const SALT_ANNOTATION: &str = "revoada.dev/salt";

fn derive(state: &AccessState, salt: &str) -> String {
    let hash = blake3::keyed_hash(&state.derive_key("revoada.dev local token"), salt.as_bytes());
    format!("{TOKEN_PREFIX}{}", hash.to_hex())
}

impl AccessControl {
    /// Returns a token of a control socket's caller, which expires a day after its creation. It is the same one for the first
    /// half of that day, so at most two are valid.
    ///
    /// # Errors
    /// `Denied` for any other caller, who could renew its token forever; those of [`Self::change`].
    pub async fn local_token(&self, caller: &AuthenticatedCaller) -> Result<CreatedToken, StoreError> {
        if caller.subject() != AccessSubject::Root {
            return Err(StoreError::denied(
                "only the control socket issues this token: run the command on a node, or use `revoada token create`",
            ));
        }
        let user: &str = caller.user();
        let state = match self.newest().await {
            Ok(state) => state,
            // Stale reads work without a majority.
            Err(error) => return self.young_token(&self.at_hand(), user).ok_or_else(|| error.into()),
        };
        if state.secret.is_empty() {
            let txn = Txn {
                compares: vec![changed_at(space::ACCESS_GENERATION, 0)],
                then: vec![TxnOp::put(space::ACCESS_GENERATION, self.secret(&state)?)],
                otherwise: Vec::new(),
            };
            self.keyspace().txn(txn).await?;
        }
        let salt = self.random_hex()?;
        let plan = |state: &AccessState| match self.young_token(state, user) {
            Some(_) => Ok(planned(Vec::new())),
            None => self.writes_of_local_token(state, user, &salt).map(planned),
        };
        self.change(caller, &plan).await?;
        let state = self.newest().await?;
        let token = self.young_token(&state, user);
        token.ok_or_else(|| StoreError::unavailable("the new token was revoked at once; try again"))
    }

    /// Returns a token of the user that has at least half of its lifetime left.
    fn young_token(&self, state: &AccessState, user: &str) -> Option<CreatedToken> {
        let needed_ms = self.node().now_ms().saturating_add(LOCAL_TOKEN_TTL_MS / 2);
        let is_young = |spec: &TokenSpec| spec.user == user && spec.expires_ms.is_some_and(|end| end >= needed_ms);
        let mut young = tokens_of(state).filter(|(_, spec)| is_young(spec));
        young.find_map(|(reference, spec)| {
            let content = &state.objects().get(reference)?.resource.content;
            let token = derive(state, content["metadata"]["annotations"][SALT_ANNOTATION].as_str()?);
            // A document from the snapshot of another cluster belongs to another secret.
            (token_digest(&token) == spec.digest).then(|| CreatedToken {
                token,
                listed: self.describe_token(reference, spec),
                roles: Vec::new(),
            })
        })
    }

    /// Returns the writes that create a token, and delete the expired ones of its kind.
    fn writes_of_local_token(
        &self,
        state: &AccessState,
        user: &str,
        salt: &str,
    ) -> Result<Vec<AccessWrite>, StoreError> {
        if state.secret.is_empty() {
            return Err(StoreError::unavailable(
                "the cluster has no secret for tokens yet; try again",
            ));
        }
        let (token, now_ms) = (derive(state, salt), self.node().now_ms());
        let reference = AccessKind::Token.reference("", &token_id(&token));
        let spec = TokenSpec {
            user: user.to_owned(),
            digest: token_digest(&token),
            created_ms: now_ms,
            expires_ms: Some(now_ms.saturating_add(LOCAL_TOKEN_TTL_MS)),
        };
        let mut content = AccessObject::Token(spec).content(&reference);
        content["metadata"]["annotations"] = json!({SALT_ANNOTATION: salt});
        let resource = Resource::from_content(content, ResourceFormat::Json)
            .map_err(|error| StoreError::invalid_because("this is not a valid Token", error))?;
        let has_expired = |spec: &TokenSpec| spec.expires_ms.is_some_and(|end| end <= now_ms);
        let expired = tokens_of(state).filter(|(_, spec)| is_local_user(&spec.user) && has_expired(spec));
        let deletions = expired.map(|(reference, _)| AccessWrite::Delete(reference.clone()));
        Ok(deletions.chain([AccessWrite::Put(resource)]).collect())
    }
}

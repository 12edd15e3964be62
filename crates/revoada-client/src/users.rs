//! Users, tokens, and questions about their permissions.

use std::time::Duration;

use hyper::Method;
use revoada_core::access::AccessRequest;
use revoada_store::access::users::{
    AddedUser, CreatedToken, ListedTokens, ListedUsers, PermissionAnswer, PermissionQuestion, TokenCreation,
    TokenRevocation, UserAddition, UserPartsRemoval,
};

use super::endpoint::Endpoint;
use super::error::ClientError;
use super::http::Client;
use super::message::Done;
use super::path::PathBuilder;

/// Time limit of the question whether an optional request is allowed.
const PERMISSION_TIMEOUT: Duration = Duration::from_secs(2);

impl Client {
    /// Lists the users.
    pub async fn users(&self) -> Result<ListedUsers, ClientError> {
        self.json(self.read("/v1/users")).await
    }

    /// Creates a user unless it exists, and adds the keys and roles that it lacks.
    pub async fn add_user(&self, addition: &UserAddition) -> Result<AddedUser, ClientError> {
        self.json(self.post_json("/v1/users".to_owned(), addition)?).await
    }

    /// Deletes a user with its tokens, and takes it out of its bindings.
    pub async fn remove_user(&self, name: &str) -> Result<(), ClientError> {
        let path = PathBuilder::new("/v1/users").segment(name);
        let Done {} = self.json(self.change(Method::DELETE, path.build())).await?;
        Ok(())
    }

    /// Takes keys and roles from a user.
    pub async fn remove_from_user(&self, name: &str, removal: &UserPartsRemoval) -> Result<(), ClientError> {
        let path = PathBuilder::new("/v1/users").segment(name).segment("remove");
        let Done {} = self.json(self.post_json(path.build(), removal)?).await?;
        Ok(())
    }

    /// Lists the tokens.
    pub async fn tokens(&self) -> Result<ListedTokens, ClientError> {
        self.json(self.read("/v1/tokens")).await
    }

    /// Creates a token. The answer is the only copy of it.
    pub async fn create_token(&self, creation: &TokenCreation) -> Result<CreatedToken, ClientError> {
        self.json(self.post_json("/v1/tokens".to_owned(), creation)?).await
    }

    /// Returns a token with the caller's permissions that lasts a day. Only a control socket issues it.
    pub async fn local_token(&self) -> Result<CreatedToken, ClientError> {
        self.json(self.change(Method::POST, "/v1/tokens/local")).await
    }

    /// Revokes all of these tokens, or none.
    pub async fn revoke_tokens(&self, revocation: &TokenRevocation) -> Result<(), ClientError> {
        let request = self.post_json("/v1/tokens/revoke".to_owned(), revocation)?;
        let Done {} = self.json(request).await?;
        Ok(())
    }

    /// Asks for the decision about a request of a user.
    pub async fn can(&self, question: &PermissionQuestion) -> Result<PermissionAnswer, ClientError> {
        let path = PathBuilder::new("/v1/can")
            .parameter("user", Some(&question.user))
            .parameter("verb", Some(question.verb.name()))
            .parameter("group", Some(&question.group))
            .parameter("resource", Some(&question.resource))
            .parameter("namespace", Some(&question.namespace))
            .parameter("name", Some(&question.name));
        self.json(self.read(path.build())).await
    }

    /// Returns false if the cluster would refuse this request of the caller; true if it would not, or does not say.
    ///
    /// Ask before a request whose refusal the program would tolerate. The audit log records every refusal, and only a few in a
    /// minute, so a needless one can hide a real one.
    pub async fn may(&self, request: AccessRequest<'_>) -> bool {
        if matches!(self.endpoint(), Endpoint::Socket(_)) {
            return true;
        }
        let question = PermissionQuestion {
            user: String::new(),
            verb: request.verb,
            group: request.group.to_owned(),
            resource: request.resource.to_owned(),
            namespace: request.namespace.to_owned(),
            name: request.name.to_owned(),
        };
        match tokio::time::timeout(PERMISSION_TIMEOUT, self.can(&question)).await {
            Ok(Ok(answer)) => answer.allowed,
            _ => true,
        }
    }
}

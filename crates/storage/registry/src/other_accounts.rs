//! The registry on loopback, for the accounts of the machine other than root and the node's user.
//!
//! They log in, and then have the permissions that they have on the native API. Rejected: a login for the node's own engine
//! too, which would need a credential in the engine's configuration.

use std::sync::Arc;

use crate::audience::RegistryAudience;
use crate::body::PacedBody;
use crate::reply::RegistryAnswer;
use crate::route::{RegistryCall, RegistryRoute};
use crate::state::RegistryState;
use crate::{RegistryCode, RegistryError, login};

impl RegistryState {
    /// Answers another account of the machine, at the address `client`.
    pub async fn answer_other_account(
        &self,
        client: &Arc<str>,
        call: &RegistryCall,
        body: &mut PacedBody,
    ) -> RegistryAnswer {
        call.authority()?;
        let local = RegistryAudience::Local(client);
        let mirrored = match call.route()? {
            RegistryRoute::Ping | RegistryRoute::Token => return Box::pin(self.dispatch(local, call, body)).await,
            RegistryRoute::Catalog => None,
            RegistryRoute::Repository(name, _) => self.mirror.resolve(name, call.parameter("ns"))?,
        };
        if call.reads() && !login::has_login(call) {
            let why = "only root and the node's user pull without a login: run `revoada login`, or `podman login` with a \
                       token from `revoada token create` as the password";
            return Err(RegistryError::new(RegistryCode::Unauthorized, why));
        }
        let Some(mirrored) = mirrored else {
            let caller = self.writer(local, call).await?;
            return Box::pin(self.answer_api(&caller, call, body)).await;
        };
        // An upstream registry checks its own credentials.
        if self.upstream_credentials(call, &mirrored).await.is_none() {
            self.writer(local, call).await?;
        }
        Box::pin(self.dispatch(local, call, body)).await
    }
}

//! Logins: the credentials of a user, and what a node tells about its cluster.

use revoada_store::access::login::{LOGIN_PATH, LoginInfo};

use super::error::ClientError;
use super::http::Client;

impl Client {
    /// Reads the caller's name, and the CA and the endpoints of the cluster.
    pub async fn login_info(&self) -> Result<LoginInfo, ClientError> {
        self.json(self.read(LOGIN_PATH)).await
    }
}

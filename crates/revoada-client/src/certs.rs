//! The calls for the CA of the HTTPS API.

use hyper::Method;
use revoada_store::admin::https::{HTTPS_CERTS_PATH, HTTPS_ROTATE_PATH, HttpsStatus};

use super::error::ClientError;
use super::http::Client;

impl Client {
    /// Reads the CA of the HTTPS API, and the certificate that each node shows.
    pub async fn https_certs(&self) -> Result<HttpsStatus, ClientError> {
        self.json(self.read(HTTPS_CERTS_PATH)).await
    }

    /// Replaces that CA, and the certificates that nodes have of their own.
    pub async fn rotate_https_certs(&self) -> Result<HttpsStatus, ClientError> {
        self.json(self.change(Method::POST, HTTPS_ROTATE_PATH)).await
    }
}

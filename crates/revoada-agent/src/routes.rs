//! STUB: replace the bodies, and keep the signatures.
#![allow(unused, clippy::unimplemented, clippy::missing_errors_doc, missing_docs)]

impl crate::NodeAgent {
    /// Answers a request whose path begins with `/v1/client/`. Its sender has checked the caller's permissions.
    ///
    /// `…/exec` and `…/connect` are answered with 200, and carry their bytes in both bodies: for `exec`, those of a WebSocket
    /// after its handshake.
    pub async fn answer(&self, request: axum::extract::Request) -> axum::response::Response {
        unimplemented!()
    }
}

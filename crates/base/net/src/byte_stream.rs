//! One type for connections of every kind: TCP, Unix sockets, TLS.
//!
//! A dynamic call costs little beside the system call behind it. Rejected: a type parameter for the stream, which
//! compiles all of HTTP again for each kind.

use tokio::io::{AsyncRead, AsyncWrite};

/// A stream of bytes in both directions.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

//! The messages of a connection on which a command runs in a container.
//!
//! Each message is a length, a byte that says what it is, and the bytes. Rejected: the subprotocols of `kubectl exec`, which
//! differ by its version and need WebSockets for the same four streams.

use std::io;

use bytes::{BufMut as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

/// The most bytes of one message.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Number of bytes that are read from a stream at once.
pub const CHUNK_BYTES: usize = 32 * 1024;

/// One message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// To the command's stdin.
    Input(Bytes),
    /// The end of its stdin.
    EndOfInput,
    /// From its stdout; empty if it only checks that the caller is still connected.
    Output(Bytes),
    /// From its stderr.
    Errors(Bytes),
    /// It has ended with this code; the last message.
    Ended(i32),
    /// The command failed; the last message.
    Failed(String),
}

impl Message {
    /// Encodes the message.
    pub fn encode(&self) -> Bytes {
        let (kind, content) = match self {
            Self::Input(bytes) => (0, bytes.clone()),
            Self::EndOfInput => (1, Bytes::new()),
            Self::Output(bytes) => (2, bytes.clone()),
            Self::Errors(bytes) => (3, bytes.clone()),
            Self::Ended(code) => (4, Bytes::copy_from_slice(&code.to_be_bytes())),
            Self::Failed(why) => (5, Bytes::copy_from_slice(why.as_bytes())),
        };
        let mut message = BytesMut::with_capacity(content.len() + 1);
        message.put_u8(kind);
        message.put(content);
        message.freeze()
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// `InvalidData` if the bytes are no message.
    pub fn decode(mut message: Bytes) -> io::Result<Self> {
        let unknown = || io::Error::new(io::ErrorKind::InvalidData, "this is not a message of a command");
        if message.is_empty() {
            return Err(unknown());
        }
        let content = message.split_off(1);
        Ok(match message[0] {
            0 => Self::Input(content),
            1 => Self::EndOfInput,
            2 => Self::Output(content),
            3 => Self::Errors(content),
            4 => Self::Ended(i32::from_be_bytes(content.as_ref().try_into().map_err(|_| unknown())?)),
            5 => Self::Failed(String::from_utf8_lossy(&content).into_owned()),
            _ => return Err(unknown()),
        })
    }
}

/// A connection of messages.
pub type Messages<S> = Framed<S, LengthDelimitedCodec>;

/// Sends and receives messages over `stream`.
pub fn messages<S: AsyncRead + AsyncWrite>(stream: S) -> Messages<S> {
    let codec = LengthDelimitedCodec::builder()
        .max_frame_length(MESSAGE_BYTES_MAX)
        .new_codec();
    Framed::new(stream, codec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_round_trips_and_invalid_bytes_are_refused() {
        let bytes = Bytes::from_static(b"\x00text");
        for message in [
            Message::Input(bytes.clone()),
            Message::EndOfInput,
            Message::Output(bytes.clone()),
            Message::Errors(Bytes::new()),
            Message::Ended(-9),
            Message::Failed("gone".to_owned()),
        ] {
            assert_eq!(Message::decode(message.encode()).unwrap(), message);
        }
        for wrong in [&b""[..], b"\x09", b"\x04\x01"] {
            assert!(Message::decode(Bytes::from_static(wrong)).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn the_bytes_of_every_message_are_pinned() {
        let text = Bytes::from_static(b"text");
        for (message, bytes) in [
            (Message::Input(text.clone()), &b"\0text"[..]),
            (Message::EndOfInput, b"\x01"),
            (Message::Output(text.clone()), b"\x02text"),
            (Message::Errors(text), b"\x03text"),
            (Message::Ended(-9), b"\x04\xff\xff\xff\xf7"),
            (Message::Failed("gone".to_owned()), b"\x05gone"),
        ] {
            assert_eq!(message.encode(), bytes);
            assert_eq!(Message::decode(Bytes::from_static(bytes)).unwrap(), message);
        }
    }
}

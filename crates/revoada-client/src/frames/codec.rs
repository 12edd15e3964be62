//! Frames on a byte stream: a little-endian `u32` that counts the bytes after it, then one CBOR message.
//!
//! The framed protocol is fast because one system call moves many frames, and both buffers are made for that: a read
//! takes all that the socket has, frames are decoded in the buffer, and responses are appended to one buffer that is
//! written at once. Rejected: tokio-util's `LengthDelimitedCodec` behind a `Sink`, which allocates for each frame, and
//! has no timeout for incomplete frames.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use cbor4ii::core::dec::Read as _;
use cbor4ii::core::utils::SliceReader;
use revoada_core::error::ErrorKind;
use revoada_core::limits::FRAME_BYTES_MAX;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Size of the length before each message, in bytes.
pub const FRAME_HEADER_BYTES: usize = 4;
/// Initial size of a connection's read buffer, to which it shrinks again, in bytes.
const READ_BUFFER_BYTES: usize = 32 * 1024;

/// Capacity that an empty write buffer keeps, in bytes.
const WRITE_BUFFER_KEPT_BYTES: usize = 256 * 1024;

/// An error that ends a connection of frames. Other connections are not affected.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The length of a frame exceeds the limit; the frame was not read.
    #[error("a frame of {bytes} bytes exceeds the limit of {FRAME_BYTES_MAX} bytes")]
    TooLong {
        /// The announced length, or that of a message to send.
        bytes: usize,
    },
    /// A frame is not a valid message.
    #[error("a frame is not a valid message")]
    Garbage(#[source] cbor4ii::serde::DecodeError<std::convert::Infallible>),
    /// A frame has more bytes behind its message.
    #[error("a frame has {bytes} bytes after its message")]
    Trailing {
        /// Number of these bytes.
        bytes: usize,
    },
    /// A message cannot be encoded.
    #[error("a message cannot be encoded as CBOR")]
    Encode(#[source] cbor4ii::serde::EncodeError<std::collections::TryReserveError>),
    /// A request used the id that is reserved for the connection.
    #[error("request number 0 is reserved")]
    ReservedId,
    /// The stream ended inside a frame.
    #[error("the connection ended inside a frame, after {bytes} of its bytes")]
    CutShort {
        /// Number of its bytes that had arrived, with the length.
        bytes: usize,
    },
    /// A frame was not complete in time.
    #[error("a frame was not complete within {} s", revoada_core::limits::FRAME_DURATION_MAX.as_secs())]
    TooSlow,
    /// The other side did not read its responses in time.
    #[error("the other side did not read its responses within {} s", revoada_core::limits::FRAME_DURATION_MAX.as_secs())]
    NotTaken,
    /// A call did not finish in time while the connection was ending.
    #[error("a call did not finish within {} s", revoada_core::limits::FRAME_DURATION_MAX.as_secs())]
    Unanswered,
    /// The socket failed.
    #[error("the connection broke")]
    Io(#[source] io::Error),
}

impl FrameError {
    /// Returns the kind, for callers that branch.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::TooLong { .. }
            | Self::Garbage(_)
            | Self::Trailing { .. }
            | Self::Encode(_)
            | Self::ReservedId
            | Self::CutShort { .. } => ErrorKind::Invalid,
            Self::TooSlow | Self::NotTaken | Self::Unanswered | Self::Io(_) => ErrorKind::Unavailable,
        }
    }
}

/// Reads frames into one buffer, of which `start..end` is not taken yet.
#[derive(Debug)]
pub struct FrameReader {
    buffer: BytesMut,
    start: usize,
    end: usize,
}

impl Default for FrameReader {
    fn default() -> Self {
        Self {
            buffer: BytesMut::zeroed(READ_BUFFER_BYTES),
            start: 0,
            end: 0,
        }
    }
}

impl FrameReader {
    /// Reads once, as many bytes as are ready; `Ok(0)` is the end of the stream.
    ///
    /// The buffer grows with the received bytes, not with an announced length, so that a peer can make this side
    /// allocate only about twice what it has sent.
    pub fn poll_fill<R: AsyncRead>(&mut self, cx: &mut Context<'_>, reader: Pin<&mut R>) -> Poll<io::Result<usize>> {
        self.make_room();
        let mut spare = ReadBuf::new(&mut self.buffer[self.end..]);
        ready!(reader.poll_read(cx, &mut spare))?;
        let count = spare.filled().len();
        self.end += count;
        Poll::Ready(Ok(count))
    }

    /// Returns the next complete frame without its length, or `None` until more is read.
    pub fn next_frame(&mut self) -> Result<Option<&[u8]>, FrameError> {
        let Some(bytes) = self.announced()? else {
            return Ok(None);
        };
        let first = self.start + FRAME_HEADER_BYTES;
        if self.end - first < bytes {
            return Ok(None);
        }
        self.start = first + bytes;
        Ok(Some(&self.buffer[first..first + bytes]))
    }

    /// Returns the number of bytes that were read and not taken. After `next_frame` has returned `None` these are an
    /// incomplete frame.
    pub fn pending_bytes(&self) -> usize {
        self.end - self.start
    }

    /// Returns the length of the next frame, if its header has arrived.
    fn announced(&self) -> Result<Option<usize>, FrameError> {
        let Some(header) = self.buffer[self.start..self.end].first_chunk::<FRAME_HEADER_BYTES>() else {
            return Ok(None);
        };
        let bytes = usize::try_from(u32::from_le_bytes(*header)).unwrap_or(usize::MAX);
        if bytes > FRAME_BYTES_MAX {
            return Err(FrameError::TooLong { bytes });
        }
        Ok(Some(bytes))
    }

    fn make_room(&mut self) {
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
            if self.buffer.len() > 4 * READ_BUFFER_BYTES {
                self.buffer = BytesMut::zeroed(READ_BUFFER_BYTES);
            }
        } else if self.start > 0 && self.buffer.len() - self.end < self.buffer.len() / 2 {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        if self.end == self.buffer.len() {
            self.buffer.resize(self.buffer.len() * 2, 0);
        }
    }
}

/// Collects frames and writes as many as the stream takes at once.
#[derive(Debug, Default)]
pub struct FrameWriter {
    buffer: Vec<u8>,
    written: usize,
    unflushed: bool,
}

impl FrameWriter {
    /// Appends one message. An error leaves the buffer unchanged.
    pub fn push<M: Serialize>(&mut self, message: &M) -> Result<(), FrameError> {
        append(&mut self.buffer, message)
    }

    /// Takes complete frames that [`append`] wrote to `frames`, and leaves that empty for reuse.
    pub fn take_from(&mut self, frames: &mut Vec<u8>) {
        if self.buffer.is_empty() {
            std::mem::swap(&mut self.buffer, frames);
        } else {
            self.buffer.append(frames);
        }
    }

    /// Returns the number of bytes that are not written yet.
    pub fn unsent_bytes(&self) -> usize {
        self.buffer.len() - self.written
    }

    /// True if nothing is left to write or flush.
    pub fn is_idle(&self) -> bool {
        self.unsent_bytes() == 0 && !self.unflushed
    }

    /// Writes as much as the stream accepts, and flushes once everything is written. Ready with the number of written
    /// bytes if it made progress; pending if the stream is full or there is nothing to do.
    pub fn poll_write<W: AsyncWrite>(
        &mut self,
        cx: &mut Context<'_>,
        mut writer: Pin<&mut W>,
    ) -> Poll<io::Result<usize>> {
        if self.unsent_bytes() > 0 {
            let count = ready!(writer.as_mut().poll_write(cx, &self.buffer[self.written..]))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += count;
            self.unflushed = true;
            if self.unsent_bytes() == 0 {
                self.buffer.clear();
                self.buffer.shrink_to(WRITE_BUFFER_KEPT_BYTES);
                self.written = 0;
            }
            return Poll::Ready(Ok(count));
        }
        if self.unflushed {
            ready!(writer.poll_flush(cx))?;
            self.unflushed = false;
            return Poll::Ready(Ok(0));
        }
        Poll::Pending
    }
}

/// Appends one message as a frame to `buffer`. An error leaves the buffer unchanged.
pub fn append<M: Serialize>(buffer: &mut Vec<u8>, message: &M) -> Result<(), FrameError> {
    let start = buffer.len();
    let mut encoded = std::mem::take(buffer);
    encoded.extend_from_slice(&[0; FRAME_HEADER_BYTES]);
    let mut serializer = cbor4ii::serde::Serializer::new(cbor4ii::core::utils::BufWriter::new(encoded));
    let result = message.serialize(&mut serializer);
    *buffer = serializer.into_inner().into_inner();
    let bytes = buffer.len() - start - FRAME_HEADER_BYTES;
    let refused = match (result, u32::try_from(bytes)) {
        (Err(error), _) => FrameError::Encode(error),
        (Ok(()), Ok(length)) if bytes <= FRAME_BYTES_MAX => {
            buffer[start..start + FRAME_HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
            return Ok(());
        }
        (Ok(()), _) => FrameError::TooLong { bytes },
    };
    buffer.truncate(start);
    Err(refused)
}

/// Decodes the message of a frame, which must fill it.
pub fn decode<M: DeserializeOwned>(frame: &[u8]) -> Result<M, FrameError> {
    let mut deserializer = cbor4ii::serde::Deserializer::new(SliceReader::new(frame));
    let message = M::deserialize(&mut deserializer).map_err(FrameError::Garbage)?;
    let mut rest = deserializer.into_inner();
    match rest.fill(1) {
        Ok(more) if more.as_ref().is_empty() => Ok(message),
        Ok(more) => Err(FrameError::Trailing {
            bytes: more.as_ref().len(),
        }),
        Err(never) => match never {},
    }
}

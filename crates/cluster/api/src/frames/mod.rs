//! The server's side of the framed protocol, which [`revoada_client::frames`] describes.

mod connection;

pub use connection::{FramedCallHandler, FramedConnectionEnd, serve};
pub use revoada_client::frames::{
    Answer, CONNECTION_ID, Call, FRAME_HEADER_BYTES, FrameError, FrameReader, FrameRequest, FrameResponse, FrameWriter,
    append, decode,
};

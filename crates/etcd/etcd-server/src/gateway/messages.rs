//! Splits the bodies of both sides into messages: JSON texts one after the other, and gRPC's frames.

use std::pin::Pin;

use axum::body::{Body, Bytes};
use axum::http::Response;
use bytes::{Buf as _, BufMut as _, BytesMut};
use http_body_util::BodyExt as _;
use tonic::{Code, Status};

/// The length of a frame's header: a flag for compression, and the length of the message.
const FRAME_HEADER_BYTES: usize = 5;

/// Returns a message as a frame.
pub fn frame(message: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(FRAME_HEADER_BYTES + message.len());
    frame.put_u8(0);
    frame.put_u32(message.len() as u32);
    frame.put_slice(message);
    frame.freeze()
}

/// The JSON texts of a request's body.
pub struct JsonMessages {
    body: Pin<Box<Body>>,
    bytes_max: usize,
    read: BytesMut,
    /// Number of bytes in `read` that were looked at.
    seen: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
}

impl JsonMessages {
    /// Reads this body; a text has at most `bytes_max`.
    pub fn new(body: Body, bytes_max: usize) -> Self {
        Self {
            body: Box::pin(body),
            bytes_max,
            read: BytesMut::new(),
            seen: 0,
            depth: 0,
            in_string: false,
            escaped: false,
        }
    }

    /// Returns the next object, as soon as it is complete. What is no object, or not complete, is returned as it is.
    ///
    /// # Errors
    /// The text is too large, or the client has disconnected.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(end) = self.end() {
                self.seen = 0;
                return Ok(Some(self.read.split_to(end).freeze()));
            }
            if self.read.len() > self.bytes_max {
                let (read, max) = (self.read.len(), self.bytes_max);
                let text = format!("grpc: received message larger than max ({read} vs. {max})");
                return Err(Status::resource_exhausted(text));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self.read.extend_from_slice(&frame.into_data().unwrap_or_default()),
                Some(Err(error)) => return Err(Status::cancelled(error.to_string())),
                None if self.read.is_empty() => return Ok(None),
                None => {
                    self.seen = 0;
                    return Ok(Some(self.read.split().freeze()));
                }
            }
        }
    }

    /// Returns the end of the first object, if it is there. Each byte is looked at once.
    fn end(&mut self) -> Option<usize> {
        if self.depth == 0 {
            let spaces = self.read.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
            self.read.advance(spaces);
            if self.read.first().is_some_and(|first| *first != b'{') {
                return Some(self.read.len());
            }
        }
        while let Some(byte) = self.read.get(self.seen) {
            self.seen += 1;
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' if self.in_string => self.escaped = true,
                b'"' => self.in_string = !self.in_string,
                _ if self.in_string => {}
                b'{' => self.depth += 1,
                b'}' => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        return Some(self.seen);
                    }
                }
                _ => {}
            }
        }
        None
    }
}

/// The messages of a gRPC response.
pub struct GrpcMessages {
    body: Pin<Box<Body>>,
    /// The result, if the headers have it already.
    status: Option<Status>,
    read: BytesMut,
}

impl GrpcMessages {
    /// Reads this response.
    pub fn new(response: Response<Body>) -> Self {
        Self {
            status: Status::from_header_map(response.headers()),
            body: Box::pin(response.into_body()),
            read: BytesMut::new(),
        }
    }

    /// Returns the next message, or none after the last.
    ///
    /// # Errors
    /// The error of the call.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(mut header) = self.read.get(1..FRAME_HEADER_BYTES) {
                let length = header.get_u32() as usize;
                if self.read.len() >= FRAME_HEADER_BYTES + length {
                    self.read.advance(FRAME_HEADER_BYTES);
                    return Ok(Some(self.read.split_to(length).freeze()));
                }
            }
            if let Some(status) = self.status.take() {
                return if status.code() == Code::Ok {
                    Ok(None)
                } else {
                    Err(status)
                };
            }
            match self.body.frame().await {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.read.extend_from_slice(&data),
                    Err(frame) => self.status = frame.trailers_ref().and_then(Status::from_header_map),
                },
                Some(Err(error)) => return Err(Status::unknown(error.to_string())),
                None => return Ok(None),
            }
        }
    }
}

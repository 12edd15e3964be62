//! The messages between engines as bytes.
//!
//! A frame is one byte for its kind, four for the length of the rest, and the rest. Numbers are big-endian. The rare
//! messages are JSON, in which a later version can add fields. Anything else that changes needs a new [`PROTOCOL`], beside
//! the old one: an upgrade leaves running engines alone.

use std::io::{self, Read};

use bytes::Bytes;
use revoada_mirror::{Digest, Extent, ImageWrite, Message};
use serde::de::DeserializeOwned;

use crate::buffers::{Buffer, TRANSFER_BYTES_MAX};

/// The name and version of the protocol, which TLS negotiates (ALPN, RFC 7301).
pub(crate) const PROTOCOL: &[u8] = b"revoada-mirror/1";
/// The longest frame without the bytes of a write.
const FIELDS_BYTES_MAX: usize = 4096;

const HELLO: u8 = 1;
const KEEP: u8 = 2;
const JOIN: u8 = 3;
const WRITE: u8 = 4;
const REPAIR: u8 = 5;
const HASH: u8 = 6;
const WHOLE: u8 = 7;
const FLUSH: u8 = 8;
const PING: u8 = 9;
const MEMBERS: u8 = 10;
const RESERVE: u8 = 11;
const SEAL: u8 = 12;
const WELCOME: u8 = 64;
const DONE: u8 = 65;
const DIGEST: u8 = 66;
const RESERVED: u8 = 67;

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the other engine sent an invalid message")
}

/// Returns the frame of a message in two parts, of which the second is the data of a write.
pub(crate) fn encode(message: &Message) -> io::Result<(Vec<u8>, &[u8])> {
    let numbers = |numbers: &[u64]| numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
    let (kind, fields, data): (u8, Vec<u8>, &[u8]) = match message {
        Message::Hello(hello) => (HELLO, serde_json::to_vec(hello)?, &[]),
        Message::Keep => (KEEP, Vec::new(), &[]),
        Message::Join { size_bytes } => (JOIN, numbers(&[*size_bytes]), &[]),
        Message::Write { sequence, write } => (WRITE, numbers(&[*sequence, write.offset]), &write.data),
        Message::Repair(write) => (REPAIR, numbers(&[write.offset]), &write.data),
        Message::Hash(extent) => (HASH, numbers(&[extent.offset, extent.length]), &[]),
        Message::Whole { sequence } => (WHOLE, numbers(&[*sequence]), &[]),
        Message::Flush => (FLUSH, Vec::new(), &[]),
        Message::Ping => (PING, Vec::new(), &[]),
        Message::Members(members) => (MEMBERS, serde_json::to_vec(members)?, &[]),
        Message::Reserve { size_bytes } => (RESERVE, numbers(&[*size_bytes]), &[]),
        Message::Seal => (SEAL, Vec::new(), &[]),
        Message::Welcome(welcome) => (WELCOME, serde_json::to_vec(welcome)?, &[]),
        Message::Done => (DONE, Vec::new(), &[]),
        Message::Digest(digest) => (DIGEST, digest.0.to_vec(), &[]),
        Message::Reserved { size_bytes } => (RESERVED, numbers(&[*size_bytes]), &[]),
    };
    let length = u32::try_from(fields.len() + data.len()).map_err(|_| invalid())?;
    Ok(([&[kind][..], &length.to_be_bytes(), &fields].concat(), data))
}

/// The rest of a frame.
struct Frame<'a, R> {
    reader: &'a mut R,
    left: usize,
}

impl<R: Read> Frame<'_, R> {
    fn fill(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.left = self.left.checked_sub(buffer.len()).ok_or_else(invalid)?;
        self.reader.read_exact(buffer)
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.fill(&mut bytes).map(|()| bytes)
    }

    fn number(&mut self) -> io::Result<u64> {
        self.array().map(u64::from_be_bytes)
    }

    fn rest(&mut self, bytes_max: usize) -> io::Result<Bytes> {
        if !(1..=bytes_max).contains(&self.left) {
            return Err(invalid());
        }
        let mut buffer = Buffer::new(self.left);
        self.fill(&mut buffer)?;
        Ok(buffer.freeze())
    }

    fn json<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        serde_json::from_slice(&self.rest(FIELDS_BYTES_MAX)?).map_err(|_| invalid())
    }

    fn write(&mut self) -> io::Result<ImageWrite> {
        Ok(ImageWrite {
            offset: self.number()?,
            data: self.rest(TRANSFER_BYTES_MAX)?,
        })
    }

    fn extent(&mut self) -> io::Result<Extent> {
        let (offset, length) = (self.number()?, self.number()?);
        let is_valid = length <= TRANSFER_BYTES_MAX as u64;
        is_valid.then_some(Extent { offset, length }).ok_or_else(invalid)
    }
}

/// Reads one message.
pub(crate) fn decode(reader: &mut impl Read) -> io::Result<Message> {
    let mut head = [0; 5];
    reader.read_exact(&mut head)?;
    let [kind, length @ ..] = head;
    let left = u32::from_be_bytes(length) as usize;
    let mut frame = Frame { reader, left };
    let message = match kind {
        HELLO => Message::Hello(frame.json()?),
        KEEP => Message::Keep,
        JOIN => Message::Join {
            size_bytes: frame.number()?,
        },
        WRITE => Message::Write {
            sequence: frame.number()?,
            write: frame.write()?,
        },
        REPAIR => Message::Repair(frame.write()?),
        HASH => Message::Hash(frame.extent()?),
        WHOLE => Message::Whole {
            sequence: frame.number()?,
        },
        FLUSH => Message::Flush,
        PING => Message::Ping,
        MEMBERS => Message::Members(frame.json()?),
        RESERVE => Message::Reserve {
            size_bytes: frame.number()?,
        },
        SEAL => Message::Seal,
        WELCOME => Message::Welcome(frame.json()?),
        DONE => Message::Done,
        DIGEST => Message::Digest(Digest(frame.array()?)),
        RESERVED => Message::Reserved {
            size_bytes: frame.number()?,
        },
        _ => return Err(invalid()),
    };
    (frame.left == 0).then_some(message).ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_beyond_the_limits_are_refused_before_they_are_read() {
        let huge_write = [&[REPAIR, 255, 255, 255, 255][..], &[0; 8]].concat();
        let huge_hash = [&[HASH, 0, 0, 0, 16][..], &[0; 8], &[255; 8]].concat();
        let frames = [
            &huge_write[..],
            &huge_hash,
            &[FLUSH, 0, 0, 0, 1, 0],
            &[JOIN, 0, 0, 0, 1, 0],
            &[0; 5],
        ];
        for mut frame in frames {
            assert_eq!(decode(&mut frame).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}

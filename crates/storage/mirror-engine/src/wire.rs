//! The messages between engines as bytes.
//!
//! A frame is one byte for its kind, four for the length of the rest, and the rest. Numbers are big-endian. The rare
//! messages are JSON, in which a later version can add fields. Anything else that changes needs a new [`WireVersion`], beside
//! the old one: an upgrade leaves running engines alone. Version 2 only adds the messages of promises, stamps and
//! thin volumes.

use std::io::{self, Read};
use std::ops::Range;

use bytes::Bytes;
use revoada_mirror::{
    CopyId, Digest, Extent, ImageId, ImageWrite, Message, PromiseRequest, STAMPS_PER_MESSAGE_MAX, StampRun, VolumeId,
};
use serde::de::DeserializeOwned;

use crate::buffers::{Buffer, TRANSFER_BYTES_MAX};

/// A version of the protocol. The writer offers only the one of its volume, and every engine accepts all that it knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WireVersion {
    /// The version of 0.8.0.
    First,
    WithPromises,
}

impl WireVersion {
    pub const ALL: [Self; 2] = [Self::First, Self::WithPromises];

    /// Returns the name that TLS negotiates (ALPN, RFC 7301).
    pub fn name(self) -> &'static [u8] {
        match self {
            Self::First => b"revoada-mirror/1",
            Self::WithPromises => b"revoada-mirror/2",
        }
    }
}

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
const RELEASE: u8 = 13;
const STAMP: u8 = 14;
const LIST_STAMPS: u8 = 15;
const ASK: u8 = 16;
const WRITE_HOLE: u8 = 17;
const REPAIR_HOLE: u8 = 18;
const PROBE: u8 = 19;
const WELCOME: u8 = 64;
const DONE: u8 = 65;
const DIGEST: u8 = 66;
const RESERVED: u8 = 67;
const STAMPS: u8 = 68;
const PROMISE: u8 = 69;
const ROOM: u8 = 70;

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
        Message::Write { sequence, write } if write.is_hole() => (
            WRITE_HOLE,
            numbers(&[*sequence, write.offset, write.extent().length]),
            &[],
        ),
        Message::Repair(write) if write.is_hole() => {
            (REPAIR_HOLE, numbers(&[write.offset, write.extent().length]), &[])
        }
        Message::Probe(extent) => (PROBE, numbers(&[extent.offset, extent.length]), &[]),
        Message::Room { room_bytes } => (ROOM, numbers(&[*room_bytes]), &[]),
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
        Message::Release => (RELEASE, Vec::new(), &[]),
        Message::Stamp(runs) => {
            let fields = runs
                .iter()
                .flat_map(|run| [run.chunks.start, run.chunks.end, run.stamp]);
            (STAMP, numbers(&fields.collect::<Vec<_>>()), &[])
        }
        Message::ListStamps(chunks) => (LIST_STAMPS, numbers(&[chunks.start, chunks.end]), &[]),
        Message::Stamps(stamps) => (STAMPS, numbers(stamps), &[]),
        Message::Ask(ask) => {
            let fields = [
                ask.volume.0,
                ask.writer.0,
                ask.to.0,
                ask.epoch,
                ask.duration_ms,
                ask.sent_ms,
            ];
            (ASK, numbers(&fields), &[])
        }
        Message::Promise { image, sent_ms } => (PROMISE, numbers(&[image.0, *sent_ms]), &[]),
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
        Ok(ImageWrite::of_data(self.number()?, self.rest(TRANSFER_BYTES_MAX)?))
    }

    fn extent(&mut self, length_max: u64) -> io::Result<Extent> {
        let (offset, length) = (self.number()?, self.number()?);
        let is_valid = (1..=length_max).contains(&length);
        is_valid.then_some(Extent { offset, length }).ok_or_else(invalid)
    }

    fn chunks(&mut self, count_max: u64) -> io::Result<Range<u64>> {
        let chunks = self.number()?..self.number()?;
        let is_valid = !chunks.is_empty() && chunks.end - chunks.start <= count_max;
        is_valid.then_some(chunks).ok_or_else(invalid)
    }

    fn stamp_run(&mut self) -> io::Result<StampRun> {
        let (chunks, stamp) = (self.chunks(u64::MAX)?, self.number()?);
        (stamp != 0).then_some(StampRun { chunks, stamp }).ok_or_else(invalid)
    }

    /// Reads the rest as a list of stamps, or of their runs.
    fn list<T>(&mut self, item: fn(&mut Self) -> io::Result<T>) -> io::Result<Vec<T>> {
        let items = std::iter::from_fn(|| (self.left > 0).then(|| item(self)));
        items.take(STAMPS_PER_MESSAGE_MAX).collect()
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
        HASH => Message::Hash(frame.extent(TRANSFER_BYTES_MAX as u64)?),
        WRITE_HOLE => Message::Write {
            sequence: frame.number()?,
            write: ImageWrite::of_hole(frame.extent(u64::MAX)?),
        },
        REPAIR_HOLE => Message::Repair(ImageWrite::of_hole(frame.extent(u64::MAX)?)),
        PROBE => Message::Probe(frame.extent(u64::MAX)?),
        ROOM => Message::Room {
            room_bytes: frame.number()?,
        },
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
        RELEASE => Message::Release,
        STAMP => Message::Stamp(frame.list(Frame::stamp_run)?),
        LIST_STAMPS => Message::ListStamps(frame.chunks(STAMPS_PER_MESSAGE_MAX as u64)?),
        STAMPS => Message::Stamps(frame.list(Frame::number)?),
        ASK => Message::Ask(PromiseRequest {
            volume: VolumeId(frame.number()?),
            writer: CopyId(frame.number()?),
            to: CopyId(frame.number()?),
            epoch: frame.number()?,
            duration_ms: frame.number()?,
            sent_ms: frame.number()?,
        }),
        PROMISE => Message::Promise {
            image: ImageId(frame.number()?),
            sent_ms: frame.number()?,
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
        let huge_list = [&[LIST_STAMPS, 0, 0, 0, 16][..], &[0; 8], &[255; 8]].concat();
        let many_stamps = [&[STAMPS, 255, 255, 255, 248][..], &vec![0; 8 * STAMPS_PER_MESSAGE_MAX]].concat();
        let frames = [
            &huge_write[..],
            &huge_hash,
            &huge_list,
            &many_stamps,
            &[FLUSH, 0, 0, 0, 1, 0],
            &[JOIN, 0, 0, 0, 1, 0],
            &[0; 5],
        ];
        for mut frame in frames {
            assert_eq!(decode(&mut frame).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}

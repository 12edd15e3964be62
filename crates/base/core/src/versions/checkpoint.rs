//! The encoding of the trails in a checkpoint: flat and little-endian, as that of the keyspace.
//!
//! ```text
//! section  next serial (8), number of authors (4), each a blob, number of trails (8), each in the order of keys
//! trail    key (blob), stamp, number of earlier versions (1), each: stamp, serial (8), content (blob; empty for none)
//! stamp    revision (8), fingerprint (8), time (8), author (4), action (1)
//! blob     length (4), bytes
//! ```

use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;

use super::{EarlierVersion, VersionAction, VersionStamp, VersionTrail, VersionTrails};
use crate::keyspace::KeyspaceView;
use crate::limits::{RESOURCE_VERSIONS_MAX, VALUE_BYTES_MAX};

/// Bytes that are buffered before each write.
const BUFFER_BYTES: usize = 64 * 1024;

impl VersionTrails {
    /// Writes the section. Equal trails write equal bytes. It does not flush `to`.
    pub(crate) fn write_checkpoint(&self, to: &mut dyn Write) -> io::Result<()> {
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, to);
        out.write_all(&self.order.next_serial.to_le_bytes())?;
        out.write_all(&(self.authors.names.len() as u32).to_le_bytes())?;
        for name in &self.authors.names {
            write_blob(&mut out, name.as_bytes())?;
        }
        out.write_all(&(self.trails.len() as u64).to_le_bytes())?;
        for (key, trail) in self.trails.iter() {
            write_blob(&mut out, key)?;
            write_stamp(&mut out, &trail.last)?;
            out.write_all(&[trail.earlier().len() as u8])?;
            for version in trail.earlier() {
                write_stamp(&mut out, &version.stamp)?;
                out.write_all(&version.serial.to_le_bytes())?;
                write_blob(&mut out, version.content.as_deref().unwrap_or_default())?;
            }
        }
        out.into_inner().map(drop).map_err(io::IntoInnerError::into_error)
    }

    /// Reads the section, and not a byte more. The trails share their keys with `keyspace`.
    pub(crate) fn read_checkpoint(from: &mut dyn Read, keyspace: &KeyspaceView) -> io::Result<Self> {
        let mut read = Self::default();
        read.order.next_serial = u64::from_le_bytes(read_array(from)?);
        for _ in 0..u32::from_le_bytes(read_array(from)?) {
            let name = String::from_utf8(read_blob(from)?).map_err(|_| damaged("an author is not UTF-8"))?;
            Arc::make_mut(&mut read.authors).add(name.into());
        }
        for _ in 0..u64::from_le_bytes(read_array(from)?) {
            let key = keyspace.shared_key(&read_blob(from)?);
            let last = read_stamp(from)?;
            let count = usize::from(u8::from_le_bytes(read_array(from)?));
            if count >= RESOURCE_VERSIONS_MAX {
                return Err(damaged("a resource has too many versions"));
            }
            let mut earlier: Vec<EarlierVersion> = Vec::with_capacity(count);
            for _ in 0..count {
                let (stamp, serial) = (read_stamp(from)?, u64::from_le_bytes(read_array(from)?));
                let is_in_order = earlier.last().is_none_or(|before| before.serial < serial);
                if !is_in_order || serial >= read.order.next_serial || read.order.keys.contains_key(&serial) {
                    return Err(damaged("they are out of order"));
                }
                let content = read_blob(from)?;
                let content = (!content.is_empty()).then(|| content.into());
                let version = EarlierVersion { stamp, serial, content };
                read.order.count(&key, &version);
                earlier.push(version);
            }
            let earlier = (count > 0).then(|| Arc::new(earlier));
            if read.trails.insert(key, VersionTrail { last, earlier }).is_some() {
                return Err(damaged("a resource appears twice"));
            }
        }
        Ok(read)
    }
}

fn damaged(what: &str) -> io::Error {
    let message = format!("the versions of resources are damaged: {what}");
    io::Error::new(io::ErrorKind::InvalidData, message)
}

fn write_blob(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    out.write_all(&(bytes.len() as u32).to_le_bytes())?;
    out.write_all(bytes)
}

fn write_stamp(out: &mut impl Write, stamp: &VersionStamp) -> io::Result<()> {
    for number in [stamp.revision, stamp.fingerprint, stamp.time_ms] {
        out.write_all(&number.to_le_bytes())?;
    }
    out.write_all(&stamp.author.to_le_bytes())?;
    out.write_all(&[match stamp.action {
        VersionAction::Created => 0,
        VersionAction::Updated => 1,
        VersionAction::Deleted => 2,
    }])
}

fn read_array<const BYTES: usize>(from: &mut dyn Read) -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_blob(from: &mut dyn Read) -> io::Result<Vec<u8>> {
    let length = u32::from_le_bytes(read_array(from)?) as usize;
    if length > VALUE_BYTES_MAX {
        return Err(damaged("one is too long"));
    }
    let mut bytes = vec![0; length];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_stamp(from: &mut dyn Read) -> io::Result<VersionStamp> {
    Ok(VersionStamp {
        revision: u64::from_le_bytes(read_array(from)?),
        fingerprint: u64::from_le_bytes(read_array(from)?),
        time_ms: u64::from_le_bytes(read_array(from)?),
        author: u32::from_le_bytes(read_array(from)?),
        action: match read_array(from)? {
            [0] => VersionAction::Created,
            [1] => VersionAction::Updated,
            [2] => VersionAction::Deleted,
            [_] => return Err(damaged("an action is unknown")),
        },
    })
}

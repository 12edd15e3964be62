//! Reads the programs in a file of a release. A command checks them in this way before a node unpacks them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use flate2::read::MultiGzDecoder;

use crate::architecture::{HEADER_BYTES, ReleaseArchitecture};
use crate::upstream::ReleasePart;

/// The most bytes that a file may have, and that an archive may unpack to.
pub(crate) const FILE_BYTES_MAX: u64 = 2 << 30;

/// A file of a release cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ContentsError {
    /// It cannot be read, or is no archive, or its programs cannot be written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The archive lacks this program.
    #[error("the archive has no program {0}")]
    Lacks(&'static str),
    /// It has a program for another processor.
    #[error("{program} is a program for another architecture than {architecture}")]
    OtherArchitecture {
        /// The program.
        program: String,
        /// The architecture of the release.
        architecture: ReleaseArchitecture,
    },
}

/// Passes each program in the file at `path` to `take`, with its name. Paths and links in an archive are never used.
pub(crate) fn each_program(
    part: ReleasePart,
    path: &Path,
    architecture: ReleaseArchitecture,
    take: &mut dyn FnMut(&str, &mut dyn Read) -> io::Result<()>,
) -> Result<(), ContentsError> {
    let mut checked = |program: &str, bytes: &mut dyn Read| {
        let mut header = Vec::new();
        (&mut *bytes).take(HEADER_BYTES as u64).read_to_end(&mut header)?;
        if architecture.excludes(&header) {
            let program = program.to_owned();
            return Err(ContentsError::OtherArchitecture { program, architecture });
        }
        Ok(take(program, &mut header.as_slice().chain(bytes))?)
    };
    let mut file = File::open(path)?;
    if !part.is_archive() {
        let name = match part.needed() {
            [only] => only,
            _ => last_name(path).unwrap_or_default(),
        };
        return checked(name, &mut file);
    }
    let mut missing = part.needed().to_vec();
    for entry in tar::Archive::new(MultiGzDecoder::new(file).take(FILE_BYTES_MAX)).entries()? {
        let mut entry = entry?;
        let name = last_name(&entry.path()?).unwrap_or_default().to_owned();
        // Other Pod networks use the other plugins.
        let is_plugin = part == ReleasePart::CniPlugins && entry.header().mode()? & 0o100 != 0 && !name.is_empty();
        if entry.header().entry_type().is_file() && (is_plugin || part.needed().contains(&name.as_str())) {
            checked(&name, &mut entry)?;
            missing.retain(|program| *program != name);
        }
    }
    missing
        .first()
        .map_or(Ok(()), |program| Err(ContentsError::Lacks(program)))
}

fn last_name(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()
}

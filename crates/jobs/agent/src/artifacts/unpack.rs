//! Writes a download, the entries of an archive, or a repository to an artifact's destination. Everything here blocks.
//!
//! All formats pass through one writer, which refuses what could reach beyond the destination. Rejected: the unpacking of the
//! `tar` crate, which resolves whole paths while another task may change them.

use std::cell::Cell;
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io::{self, BufReader, Read, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

use flate2::read::{DeflateDecoder, MultiGzDecoder};
use rawzip::CompressionMethod;
use rustix::fs::FileType;
use tokio_util::sync::CancellationToken;

use super::ArtifactError;
use super::limits::{
    ENTRIES_MAX, EXPANSION_MAX, LINK_BYTES_MAX, TAR_HEADER_BYTES_MAX, UNPACKED_BYTES_FREE, UNPACKED_BYTES_MAX,
};
use super::source::ArchiveKind;
use crate::confined::ConfinedFolder;

/// The mode of a file whose source has none.
const DEFAULT_MODE: u32 = 0o644;

/// The contents of an entry.
enum ArchiveItem<'a> {
    Folder,
    File {
        mode: u32,
        contents: &'a mut dyn Read,
    },
    Link(&'a Path),
    /// A second name of an earlier file, which becomes a copy.
    HardLink(&'a Path),
    Special,
}

/// The writer of one artifact.
pub(super) struct ArtifactWriter {
    pub folder: ConfinedFolder,
    /// The name of the only file, in the mode `file`.
    pub single: Option<PathBuf>,
    /// The part of the source that is wanted.
    pub part: PathBuf,
    /// The number of bytes that it may still write.
    pub room_bytes: u64,
    /// Number of entries that it has seen.
    pub seen: usize,
    /// Number of those that were wanted.
    pub written: usize,
    /// The task no longer waits for it.
    pub abandoned: CancellationToken,
}

/// Returns the size to which a download may expand.
pub(super) fn room_for(download_bytes: u64) -> u64 {
    download_bytes
        .saturating_mul(EXPANSION_MAX)
        .clamp(UNPACKED_BYTES_FREE, UNPACKED_BYTES_MAX)
}

/// Returns a name without `.`, unless it is absolute or has `..`.
pub(super) fn plain_name(name: &Path) -> Result<PathBuf, ArtifactError> {
    let parts = name.components().filter(|part| *part != Component::CurDir);
    match parts.clone().find(|part| !matches!(part, Component::Normal(_))) {
        None => Ok(parts.collect()),
        Some(Component::ParentDir) => Err(ArtifactError::refused(format!("the entry {name:?} contains '..'"))),
        Some(_) => Err(ArtifactError::refused(format!(
            "the entry {name:?} has an absolute name"
        ))),
    }
}

/// Returns true if a link below `depth` real folders stays inside. A `..` after a name is refused, since that name may be or
/// become a link itself.
fn stays_inside(target: &Path, depth: usize) -> bool {
    let parts = || target.components().filter(|part| *part != Component::CurDir);
    let ups = parts().take_while(|part| *part == Component::ParentDir).count();
    ups <= depth && parts().skip(ups).all(|part| matches!(part, Component::Normal(_)))
}

/// A reader that fails once its allowance is used up.
struct MeteredReader<'a> {
    inner: &'a mut dyn Read,
    allowance: &'a Cell<u64>,
}

impl Read for MeteredReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        let left = self.allowance.get().checked_sub(count as u64);
        self.allowance
            .set(left.ok_or_else(|| io::Error::other("an archive header is too long"))?);
        Ok(count)
    }
}

impl ArtifactWriter {
    /// Writes a download with this name.
    pub fn download(&mut self, mut file: File, name: &str, kind: Option<ArchiveKind>) -> Result<(), ArtifactError> {
        match kind {
            None => self.plain_file(name, &mut file),
            Some(ArchiveKind::Gzip) => {
                self.plain_file(name.strip_suffix(".gz").unwrap_or(name), &mut MultiGzDecoder::new(file))
            }
            Some(ArchiveKind::Tar) => self.tar(&mut BufReader::new(file)),
            Some(ArchiveKind::TarGzip) => self.tar(&mut MultiGzDecoder::new(file)),
            Some(ArchiveKind::Zip) => self.zip(file),
        }?;
        self.finish()
    }

    /// Copies a folder that no task reaches.
    pub fn tree(&mut self, root: &Path) -> Result<(), ArtifactError> {
        let mut folders = vec![PathBuf::new()];
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(root.join(&folder))? {
                let entry = entry?;
                let (name, metadata) = (folder.join(entry.file_name()), entry.metadata()?);
                if metadata.is_dir() {
                    self.add(&name, ArchiveItem::Folder)?;
                    folders.push(name);
                } else if metadata.is_symlink() {
                    self.add(&name, ArchiveItem::Link(&std::fs::read_link(entry.path())?))?;
                } else {
                    let mode = if metadata.permissions().mode() & 0o100 == 0 {
                        DEFAULT_MODE
                    } else {
                        0o755
                    };
                    self.add(
                        &name,
                        ArchiveItem::File {
                            mode,
                            contents: &mut File::open(entry.path())?,
                        },
                    )?;
                }
            }
        }
        self.finish()
    }

    fn finish(&self) -> Result<(), ArtifactError> {
        match self.written {
            0 if self.part.as_os_str().is_empty() => Err(ArtifactError::refused("the archive is empty")),
            0 => Err(ArtifactError::refused(format!("subdir {:?} not found", self.part))),
            _ => Ok(()),
        }
    }

    fn plain_file(&mut self, name: &str, contents: &mut dyn Read) -> Result<(), ArtifactError> {
        if name.is_empty() && self.single.is_none() {
            return Err(ArtifactError::refused(
                "the URL names no file; set mode = \"file\", or the option filename",
            ));
        }
        self.add(
            name.as_ref(),
            ArchiveItem::File {
                mode: DEFAULT_MODE,
                contents,
            },
        )
    }

    fn tar(&mut self, inner: &mut dyn Read) -> Result<(), ArtifactError> {
        let allowance = &Cell::new(TAR_HEADER_BYTES_MAX);
        let mut archive = tar::Archive::new(MeteredReader { inner, allowance });
        for entry in archive.entries()? {
            let mut entry = entry?;
            allowance.set(u64::MAX);
            let (name, kind) = (entry.path()?.into_owned(), entry.header().entry_type());
            let target = entry.link_name()?.unwrap_or_default().into_owned();
            match kind {
                tar::EntryType::XGlobalHeader => self.count_entry(),
                tar::EntryType::Directory => self.add(&name, ArchiveItem::Folder),
                tar::EntryType::Symlink => self.add(&name, ArchiveItem::Link(&target)),
                tar::EntryType::Link => self.add(&name, ArchiveItem::HardLink(&target)),
                tar::EntryType::Regular | tar::EntryType::Continuous | tar::EntryType::GNUSparse => {
                    let mode = entry.header().mode()?;
                    self.add(
                        &name,
                        ArchiveItem::File {
                            mode,
                            contents: &mut entry,
                        },
                    )
                }
                _ => self.add(&name, ArchiveItem::Special),
            }?;
            self.copy(&mut entry, None)?;
            allowance.set(TAR_HEADER_BYTES_MAX);
        }
        Ok(())
    }

    fn zip(&mut self, file: File) -> Result<(), ArtifactError> {
        let damaged = |error: rawzip::Error| ArtifactError::failed(format!("the zip file is not valid: {error}"));
        let mut buffer = vec![0; rawzip::RECOMMENDED_BUFFER_SIZE];
        let archive = rawzip::ZipArchive::from_file(file, &mut buffer).map_err(damaged)?;
        let mut records = archive.entries(&mut buffer);
        while let Some(record) = records.next_entry().map_err(damaged)? {
            let name = PathBuf::from(OsStr::from_bytes(record.file_path().as_ref()));
            let entry = archive.get_entry(record.wayfinder()).map_err(damaged)?;
            let expanded: Box<dyn Read> = match record.compression_method() {
                CompressionMethod::STORE => Box::new(entry.reader()),
                CompressionMethod::DEFLATE => Box::new(DeflateDecoder::new(entry.reader())),
                _ => {
                    return Err(ArtifactError::refused(format!(
                        "the entry {name:?} uses a compression method other than deflate"
                    )));
                }
            };
            let (contents, mode) = (&mut entry.verifying_reader(expanded), record.mode().value());
            let mut target = Vec::new();
            let item = match FileType::from_raw_mode(mode) {
                _ if record.is_dir() => ArchiveItem::Folder,
                FileType::Directory => ArchiveItem::Folder,
                FileType::Symlink => {
                    contents.take(LINK_BYTES_MAX).read_to_end(&mut target)?;
                    ArchiveItem::Link(OsStr::from_bytes(&target).as_ref())
                }
                FileType::RegularFile | FileType::Unknown => ArchiveItem::File { mode, contents },
                _ => ArchiveItem::Special,
            };
            self.add(&name, item)?;
        }
        Ok(())
    }

    fn count_entry(&mut self) -> Result<(), ArtifactError> {
        self.seen += 1;
        let too_many = || ArtifactError::refused(format!("it has more than {ENTRIES_MAX} entries"));
        (self.seen <= ENTRIES_MAX).then_some(()).ok_or_else(too_many)
    }

    /// Returns the path that an entry gets; none outside the wanted part. A `*` in that stands for any one name.
    fn path_of(&self, name: &Path) -> Result<Option<PathBuf>, ArtifactError> {
        let name = plain_name(name)?;
        let mut parts = name.iter();
        let is_wanted = self
            .part
            .iter()
            .all(|wanted| parts.next().is_some_and(|part| wanted == part || wanted == "*"));
        Ok(is_wanted.then(|| parts.collect()))
    }

    fn add(&mut self, name: &Path, item: ArchiveItem<'_>) -> Result<(), ArtifactError> {
        self.count_entry()?;
        let refused = |reason: &str| Err(ArtifactError::refused(format!("the entry {name:?} {reason}")));
        let Some(mut path) = self.path_of(name)? else {
            return Ok(());
        };
        match (&self.single, &item) {
            (None, _) => {}
            (Some(_), ArchiveItem::Folder) => return Ok(()),
            (Some(single), ArchiveItem::File { .. }) if self.written == 0 => path.clone_from(single),
            (Some(_), _) => return refused("is an extra file: mode \"file\" expects a single file"),
        }
        self.written += 1;
        match item {
            ArchiveItem::Special => refused("is a device, a FIFO or a socket"),
            ArchiveItem::Folder => Ok(self.folder.make_folder(&path).map(drop)?),
            ArchiveItem::File { mode, .. } if mode & 0o6000 != 0 => refused("has the setuid or setgid bit"),
            ArchiveItem::File { mode, contents } => self.write(&path, mode, contents),
            ArchiveItem::Link(target) => {
                let entry = self.folder.place(&path)?;
                if !stays_inside(target, entry.path.iter().count().saturating_sub(1)) {
                    return refused(&format!("is a link to {target:?}, which escapes the destination"));
                }
                Ok(entry.link_to(target)?)
            }
            ArchiveItem::HardLink(target) => {
                let Ok(Some(original)) = self.path_of(target) else {
                    return refused(&format!("is a link to {target:?}, which escapes the destination"));
                };
                let mut original = self.folder.find(&original)?.read()?;
                self.write(&path, original.metadata()?.permissions().mode(), &mut original)
            }
        }
    }

    fn write(&mut self, path: &Path, mode: u32, contents: &mut dyn Read) -> Result<(), ArtifactError> {
        let entry = self.folder.place(path)?;
        let file = entry.create()?;
        self.copy(contents, Some(&file)).inspect_err(|_| drop(entry.remove()))?;
        let mode = Some(mode & 0o755).filter(|mode| *mode != 0).unwrap_or(DEFAULT_MODE);
        Ok(file.set_permissions(Permissions::from_mode(mode))?)
    }

    /// Reads contents to their end, and counts them even if no file gets them.
    fn copy(&mut self, contents: &mut dyn Read, file: Option<&File>) -> Result<(), ArtifactError> {
        let mut buffer = [0; 32 << 10];
        while !self.abandoned.is_cancelled() {
            let count = contents.read(&mut buffer)?;
            if count == 0 {
                return Ok(());
            }
            self.room_bytes = self.room_bytes.checked_sub(count as u64).ok_or_else(|| {
                let gib = UNPACKED_BYTES_MAX >> 30;
                ArtifactError::refused(format!(
                    "it expands to more than {EXPANSION_MAX} times its size, or to more than {gib} GiB"
                ))
            })?;
            file.map_or(Ok(()), |mut file| file.write_all(&buffer[..count]))?;
        }
        Err(ArtifactError::failed("the task was stopped"))
    }
}

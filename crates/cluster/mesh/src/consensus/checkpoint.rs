//! Checkpoints: the state machine on disk, as one file with the applied index and the state that belongs to it
//! (invariant 7).
//!
//! Applying an entry writes nothing: the log covers all entries since the newest checkpoint, and is cut only behind
//! one. Rejected: a store that is written at every apply. It costs a second copy of each write and a second engine to
//! keep consistent, and adds nothing to the log's guarantees.
//!
//! Layout: eight bytes of magic, a little-endian u32 of format, a little-endian u32 and that many bytes of CBOR (cluster
//! and [`SnapshotMeta`]), the state, 32 bytes of BLAKE3 over all before.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use revoada_attest::Digest;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::machine::ReplicatedState;
use serde::{Deserialize, Serialize};

use super::paced_writer::PacedFileWriter;
use super::types::SnapshotMeta;
use crate::failpoints::{self, Failpoint};
use crate::files::{NodeFileSystem, OpenFile, SequentialFile};

const MAGIC: &[u8; 8] = b"RVCHKPNT";
/// The format that this program writes. Format 1 has the same layout.
const FORMAT: u32 = 2;
const DIGEST_BYTES: u64 = 32;
const HEADER_BYTES_MAX: u32 = 1 << 20;

/// A checkpoint cannot be written, read or received.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointFileError {
    /// The file system returned an error.
    #[error("cannot {verb} the checkpoint {}", path.display())]
    Io {
        /// The failed action, as a verb.
        verb: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// The file is no checkpoint, or truncated, or corrupt.
    #[error("{} is damaged: {what}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Description of the damage.
        what: String,
    },
    /// A newer version of revoada wrote the file.
    #[error("{} has checkpoint format {found}, and this version of revoada reads up to {FORMAT}: use a newer version", path.display())]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// The file belongs to another cluster.
    #[error("{} belongs to cluster {}, not to {}", path.display(), found.short(), expected.short())]
    OtherCluster {
        /// The file.
        path: PathBuf,
        /// The digest of this cluster.
        expected: Digest,
        /// The digest of the file's cluster.
        found: Digest,
    },
}

#[derive(Serialize, Deserialize)]
struct CheckpointHeader {
    cluster: Digest,
    meta: SnapshotMeta,
}

/// A complete, synced checkpoint file. A file that was replaced by a newer one, or received and never installed, is
/// removed when its last clone is dropped, so that a running transfer can finish reading it.
#[derive(Debug, Clone)]
pub struct CheckpointFile(Arc<OnDisk>);

#[derive(Debug)]
struct OnDisk {
    files: Arc<dyn NodeFileSystem>,
    path: PathBuf,
    /// The file is removed with the last clone.
    passing: AtomicBool,
}

impl CheckpointFile {
    fn new(files: Arc<dyn NodeFileSystem>, path: PathBuf, passing: bool) -> Self {
        Self(Arc::new(OnDisk {
            files,
            path,
            passing: passing.into(),
        }))
    }

    /// The path of the file.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Opens the file for reading. Blocks.
    pub fn open(&self) -> io::Result<Box<dyn OpenFile>> {
        self.0.files.open(&self.0.path, false)
    }
}

impl Drop for OnDisk {
    fn drop(&mut self) {
        if self.passing.load(Ordering::Relaxed)
            && let Err(error) = self.files.remove_gradually(&self.path)
        {
            // Harmless: the next start removes it.
            tracing::debug!(path = %self.path.display(), %error, "cannot remove an old checkpoint");
        }
    }
}

/// A checkpoint on the disk.
#[derive(Debug, Clone)]
pub struct StoredCheckpoint {
    /// The last entry and the membership that it contains.
    pub meta: SnapshotMeta,
    /// Its file.
    pub file: CheckpointFile,
}

/// A checkpoint that was read and verified.
#[derive(Debug)]
pub struct LoadedCheckpoint {
    /// The last entry and the membership that it contains.
    pub meta: SnapshotMeta,
    /// The state after that entry.
    pub state: ReplicatedState,
}

/// A folder of checkpoints that was just opened.
pub struct OpenedCheckpoints {
    /// The folder.
    pub checkpoints: CheckpointFolder,
    /// Its newest checkpoint, if it has one.
    pub loaded: Option<LoadedCheckpoint>,
}

/// The folder of a node's checkpoints: the current one, and perhaps one that is being written or received.
pub struct CheckpointFolder {
    files: Arc<dyn NodeFileSystem>,
    folder: PathBuf,
    cluster_file: Arc<ClusterFile>,
    cluster: Digest,
    current: Mutex<Option<StoredCheckpoint>>,
    /// Held while a file is put in place, so that the highest number is the newest state.
    placing: Mutex<()>,
    next: AtomicU64,
}

impl CheckpointFolder {
    /// Opens the folder, removes unfinished files, and reads the newest checkpoint, if there is one.
    ///
    /// If the newest checkpoint is damaged this returns an error and keeps the file: the log may have been cut behind
    /// it, so a start without it would lose acknowledged writes.
    pub fn open(
        files: Arc<dyn NodeFileSystem>,
        folder: &Path,
        cluster_file: Arc<ClusterFile>,
    ) -> Result<OpenedCheckpoints, CheckpointFileError> {
        let failed = |verb, path: &Path| {
            let path = path.to_owned();
            move |source| CheckpointFileError::Io { verb, path, source }
        };
        files
            .make_folder(folder)
            .map_err(failed("create the folder of", folder))?;
        let mut whole = Vec::new();
        for name in files.names(folder).map_err(failed("list", folder))? {
            let path = folder.join(name);
            let number = path
                .file_name()
                .and_then(|name| name.to_str()?.strip_suffix(".checkpoint")?.parse::<u64>().ok());
            match number {
                Some(number) => whole.push((number, path)),
                None if path.extension().is_some_and(|extension| extension == "part") => {
                    files.remove(&path).map_err(failed("remove the unfinished", &path))?;
                }
                None => {}
            }
        }
        whole.sort();
        let checkpoints = Self {
            files,
            folder: folder.to_owned(),
            cluster: cluster_file.digest(),
            cluster_file,
            current: Mutex::new(None),
            placing: Mutex::new(()),
            next: AtomicU64::new(whole.last().map_or(1, |(number, _)| number + 1)),
        };
        let Some((_, newest)) = whole.pop() else {
            return Ok(OpenedCheckpoints {
                checkpoints,
                loaded: None,
            });
        };
        let loaded = checkpoints.read(&newest)?;
        for (_, older) in whole {
            checkpoints
                .files
                .remove(&older)
                .map_err(failed("remove the older", &older))?;
        }
        *checkpoints.current.lock() = Some(StoredCheckpoint {
            meta: loaded.meta.clone(),
            file: checkpoints.file(newest, false),
        });
        Ok(OpenedCheckpoints {
            checkpoints,
            loaded: Some(loaded),
        })
    }

    /// Returns the current checkpoint.
    pub fn current(&self) -> Option<StoredCheckpoint> {
        self.current.lock().clone()
    }

    /// Writes `state` as of `meta`, syncs the file and renames it into place. Drops the state while writing. Blocks, so
    /// do not call it on the runtime.
    pub fn write(&self, meta: SnapshotMeta, state: ReplicatedState) -> Result<CheckpointFile, CheckpointFileError> {
        failpoints::hit(Failpoint::BeforeCheckpoint);
        let part = self.part();
        let failed = |source| CheckpointFileError::Io {
            verb: "write",
            path: part.clone(),
            source,
        };
        let written = (|| {
            let mut out = HashingIo {
                inner: BufWriter::with_capacity(1 << 18, PacedFileWriter::new(self.files.create(&part)?)),
                hasher: blake3::Hasher::new(),
            };
            out.write_all(MAGIC)?;
            out.write_all(&FORMAT.to_le_bytes())?;
            let header = cbor4ii::serde::to_vec(
                Vec::new(),
                &CheckpointHeader {
                    cluster: self.cluster,
                    meta: meta.clone(),
                },
            )
            .map_err(io::Error::other)?;
            out.write_all(&u32::try_from(header.len()).map_err(io::Error::other)?.to_le_bytes())?;
            out.write_all(&header)?;
            state.write_checkpoint(&mut out)?;
            let digest = out.hasher.finalize();
            out.inner.write_all(digest.as_bytes())?;
            let out = out.inner.into_inner().map_err(io::IntoInnerError::into_error)?;
            failpoints::hit(Failpoint::BeforeCheckpointSync);
            out.file().sync()
        })();
        if let Err(error) = written {
            // Report the first error; if the part stays, the next start removes it.
            drop(self.files.remove(&part));
            return Err(failed(error));
        }
        self.place(meta, self.file(part, true))
    }

    /// Makes a received checkpoint the current one; its state must have been read from `file`. Blocks.
    pub fn adopt(&self, meta: SnapshotMeta, file: CheckpointFile) -> Result<(), CheckpointFileError> {
        self.place(meta, file).map(drop)
    }

    /// Reads and verifies a checkpoint. Blocks.
    pub fn read(&self, path: &Path) -> Result<LoadedCheckpoint, CheckpointFileError> {
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::UnexpectedEof => CheckpointFileError::Damaged {
                path: path.to_owned(),
                what: "it is truncated".to_owned(),
            },
            io::ErrorKind::InvalidData => CheckpointFileError::Damaged {
                path: path.to_owned(),
                what: source.to_string(),
            },
            _ => CheckpointFileError::Io {
                verb: "read",
                path: path.to_owned(),
                source,
            },
        };
        let damaged = |what: &str| CheckpointFileError::Damaged {
            path: path.to_owned(),
            what: what.to_owned(),
        };
        let file = self.files.open(path, false).map_err(failed)?;
        let bytes = file.len().map_err(failed)?;
        let body_bytes = bytes
            .checked_sub(DIGEST_BYTES)
            .ok_or_else(|| damaged("it is truncated"))?;
        let mut input = HashingIo {
            inner: BufReader::with_capacity(1 << 18, SequentialFile::new(file)),
            hasher: blake3::Hasher::new(),
        };
        let mut body = (&mut input).take(body_bytes);
        let mut magic = [0; 8];
        body.read_exact(&mut magic).map_err(failed)?;
        if &magic != MAGIC {
            return Err(damaged("it is not a checkpoint"));
        }
        let format = read_u32(&mut body).map_err(failed)?;
        if format > FORMAT {
            return Err(CheckpointFileError::NewerFormat {
                path: path.to_owned(),
                found: format,
            });
        }
        let header_bytes = read_u32(&mut body).map_err(failed)?;
        if header_bytes > HEADER_BYTES_MAX {
            return Err(damaged("its header is too long"));
        }
        let mut header = vec![0; header_bytes as usize];
        body.read_exact(&mut header).map_err(failed)?;
        let header: CheckpointHeader =
            cbor4ii::serde::from_slice(&header).map_err(|_| damaged("its header cannot be read"))?;
        if header.cluster != self.cluster {
            return Err(CheckpointFileError::OtherCluster {
                path: path.to_owned(),
                expected: self.cluster,
                found: header.cluster,
            });
        }
        let state = ReplicatedState::read_checkpoint(&self.cluster_file, &mut body).map_err(failed)?;
        if body.limit() != 0 {
            return Err(damaged("it has extra bytes at its end"));
        }
        let computed = input.hasher.finalize();
        let mut stored = [0; DIGEST_BYTES as usize];
        input.inner.read_exact(&mut stored).map_err(failed)?;
        if computed.as_bytes() != &stored {
            return Err(damaged("its digest does not match its content"));
        }
        Ok(LoadedCheckpoint {
            meta: header.meta,
            state,
        })
    }

    /// Starts to receive a checkpoint of `bytes` bytes from another node. Blocks briefly.
    pub fn receive(self: &Arc<Self>, bytes: u64) -> Result<IncomingCheckpoint, CheckpointFileError> {
        let path = self.part();
        let file = self.files.create(&path).map_err(|source| CheckpointFileError::Io {
            verb: "create",
            path: path.clone(),
            source,
        })?;
        Ok(IncomingCheckpoint {
            file: SequentialFile::new(file),
            left: bytes,
            part: self.file(path, true),
        })
    }

    fn file(&self, path: PathBuf, passing: bool) -> CheckpointFile {
        CheckpointFile::new(self.files.clone(), path, passing)
    }

    fn part(&self) -> PathBuf {
        self.folder
            .join(format!("{:020}.part", self.next.fetch_add(1, Ordering::Relaxed)))
    }

    /// Puts a complete and synced part in place, unless the current checkpoint is at least as new. Otherwise a slowly
    /// written checkpoint could replace a newer one that was installed meanwhile, and the next start would read it
    /// without the log that it needs.
    fn place(&self, meta: SnapshotMeta, part: CheckpointFile) -> Result<CheckpointFile, CheckpointFileError> {
        let _placing = self.placing.lock();
        if self
            .current()
            .is_some_and(|current| current.meta.last_log_id >= meta.last_log_id)
        {
            return Ok(part);
        }
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let path = self.folder.join(format!("{number:020}.checkpoint"));
        let failed = |source| CheckpointFileError::Io {
            verb: "put in place",
            path: path.clone(),
            source,
        };
        failpoints::hit(Failpoint::BeforeCheckpointName);
        self.files.rename(part.path(), &path).map_err(failed)?;
        failpoints::hit(Failpoint::AfterCheckpointName);
        part.0.passing.store(false, Ordering::Relaxed);
        self.files.sync_folder(&self.folder).map_err(failed)?;
        let file = self.file(path, false);
        let old = self.current.lock().replace(StoredCheckpoint {
            meta,
            file: file.clone(),
        });
        if let Some(old) = old {
            old.file.0.passing.store(true, Ordering::Relaxed);
        }
        failpoints::hit(Failpoint::AfterCheckpoint);
        Ok(file)
    }
}

/// A checkpoint that is being received. Until it is installed it is a part, which the next start removes.
pub struct IncomingCheckpoint {
    file: SequentialFile,
    left: u64,
    part: CheckpointFile,
}

impl IncomingCheckpoint {
    /// Appends a piece; returns an error for more bytes than were announced. Blocks.
    pub fn write(&mut self, piece: &[u8]) -> Result<(), CheckpointFileError> {
        self.left = self
            .left
            .checked_sub(piece.len() as u64)
            .ok_or_else(|| CheckpointFileError::Damaged {
                path: self.part.path().to_owned(),
                what: "received more bytes than announced".to_owned(),
            })?;
        self.file.write_all(piece).map_err(|source| CheckpointFileError::Io {
            verb: "write",
            path: self.part.path().to_owned(),
            source,
        })
    }

    /// Syncs the received file and verifies its digest. A failed installation would stop the node, so a truncated or
    /// corrupt file must never reach it. Blocks.
    pub fn finish(self) -> Result<CheckpointFile, CheckpointFileError> {
        let path = self.part.path();
        if self.left > 0 {
            return Err(CheckpointFileError::Damaged {
                path: path.to_owned(),
                what: format!("{} bytes of it were not received", self.left),
            });
        }
        self.file.file().sync().map_err(|source| CheckpointFileError::Io {
            verb: "sync",
            path: path.to_owned(),
            source,
        })?;
        check_digest(&self.part)?;
        Ok(self.part)
    }
}

/// Verifies that the last 32 bytes of a file are the digest of everything before them.
fn check_digest(file: &CheckpointFile) -> Result<(), CheckpointFileError> {
    let path = file.path();
    let failed = |source| CheckpointFileError::Io {
        verb: "read",
        path: path.to_owned(),
        source,
    };
    let damaged = |what: &str| CheckpointFileError::Damaged {
        path: path.to_owned(),
        what: what.to_owned(),
    };
    let file = file.open().map_err(failed)?;
    let bytes = file.len().map_err(failed)?;
    let body_bytes = bytes
        .checked_sub(DIGEST_BYTES)
        .ok_or_else(|| damaged("it is truncated"))?;
    let mut file = SequentialFile::new(file);
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader((&mut file).take(body_bytes)).map_err(failed)?;
    let mut stored = [0; DIGEST_BYTES as usize];
    file.read_exact(&mut stored).map_err(failed)?;
    if hasher.finalize().as_bytes() != &stored {
        return Err(damaged("its digest does not match its content"));
    }
    Ok(())
}

struct HashingIo<T> {
    inner: T,
    hasher: blake3::Hasher,
}

impl<T: Write> Write for HashingIo<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.hasher.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<T: Read> Read for HashingIo<T> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(bytes)?;
        self.hasher.update(&bytes[..read]);
        Ok(read)
    }
}

fn read_u32(input: &mut impl Read) -> io::Result<u32> {
    let mut bytes = [0; 4];
    input.read_exact(&mut bytes)?;
    Ok(u32::from_le_bytes(bytes))
}

//! The unpacked programs on a node.
//!
//! ```text
//! bin/           Kubernetes, kubectl, CoreDNS, containerd and runc
//! cni/           the CNI plugins
//! pause.tar      the sandbox image, if the release has it
//! release.json   the release that these files are of
//! staged/        the files of the next release, until all have arrived
//! ```
//!
//! A program is replaced by a rename, and only if its part has changed: its node restarts what has a new file.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use revoada_system::durable_file::{self, FileReaders};
use serde::{Deserialize, Serialize};

use crate::checksums::FileDigests;
use crate::contents::{ContentsError, each_program};
use crate::model::{KubernetesRelease, ReleaseFile};
use crate::sandbox::SANDBOX_ARCHIVE;
use crate::upstream::ReleasePart;

const RECORD: &str = "release.json";
const STAGED: &str = "staged";

/// The folder of a node's programs. All of its methods block.
#[derive(Debug, Clone)]
pub struct ProgramFolder(PathBuf);

#[derive(Serialize, Deserialize)]
struct InstalledRelease {
    release: KubernetesRelease,
    /// The parts whose programs were being replaced, and may be of any release.
    unfinished: BTreeSet<ReleasePart>,
}

/// A release cannot be installed.
#[derive(Debug, thiserror::Error)]
pub enum ProgramFolderError {
    /// The folder cannot be changed.
    #[error("cannot write into {}", folder.display())]
    Write {
        /// The folder.
        folder: PathBuf,
        /// The file system's error.
        source: io::Error,
    },
    /// A file is not the recorded one.
    #[error("{name} arrived with the SHA-256 {found}, and the cluster has recorded {recorded}")]
    WrongChecksum {
        /// The file.
        name: String,
        /// Its digest.
        found: String,
        /// The recorded digest.
        recorded: String,
    },
    /// A file cannot be unpacked.
    #[error("cannot unpack {name}")]
    Contents {
        /// The file.
        name: String,
        /// The reason.
        source: ContentsError,
    },
}

impl ProgramFolder {
    /// Returns the one in the folder `kubernetes` of a node.
    pub fn of(kubernetes_folder: &Path) -> Self {
        Self(kubernetes_folder.join("programs"))
    }

    /// Returns the folder of all programs but the CNI plugins.
    pub fn bin(&self) -> PathBuf {
        self.0.join("bin")
    }

    /// Returns the folder of the CNI plugins.
    pub fn cni(&self) -> PathBuf {
        self.0.join("cni")
    }

    /// Returns the path of the sandbox image.
    pub fn sandbox_archive(&self) -> PathBuf {
        self.0.join(SANDBOX_ARCHIVE)
    }

    fn folder_of(&self, part: ReleasePart) -> PathBuf {
        match part {
            ReleasePart::CniPlugins => self.cni(),
            ReleasePart::SandboxImage => self.0.clone(),
            _ => self.bin(),
        }
    }

    fn record(&self) -> Option<InstalledRelease> {
        serde_json::from_slice(&fs::read(self.0.join(RECORD)).ok()?).ok()
    }

    fn write_record(&self, release: KubernetesRelease, unfinished: BTreeSet<ReleasePart>) -> io::Result<()> {
        let bytes = serde_json::to_vec(&InstalledRelease { release, unfinished })?;
        durable_file::write(&self.0.join(RECORD), &bytes, FileReaders::Everyone)
    }

    /// Returns the release that was installed last.
    pub fn installed(&self) -> Option<KubernetesRelease> {
        self.record().map(|record| record.release)
    }

    /// Returns the parts of a release that are not installed, or of which a program was deleted.
    pub fn lacks(&self, release: &KubernetesRelease) -> BTreeSet<ReleasePart> {
        let record = self.record();
        let has = |part: &ReleasePart| {
            record.as_ref().is_some_and(|record| {
                record.release.parts.get(part) == release.parts.get(part)
                    && !record.unfinished.contains(part)
                    && part
                        .needed()
                        .iter()
                        .all(|name| self.folder_of(*part).join(name).exists())
            })
        };
        release.parts.keys().copied().filter(|part| !has(part)).collect()
    }

    /// Begins to install a validated release, and deletes what an earlier attempt has left.
    pub fn stage(&self, release: KubernetesRelease) -> Result<StagedPrograms, ProgramFolderError> {
        let staged = self.0.join(STAGED);
        let emptied = match fs::remove_dir_all(&staged) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => durable_file::create_folder(&staged.join("received"), FileReaders::Everyone),
        };
        emptied.map_err(|source| self.unwritten(source))?;
        Ok(StagedPrograms {
            folder: self.clone(),
            release,
            programs: Vec::new(),
        })
    }

    fn unwritten(&self, source: io::Error) -> ProgramFolderError {
        let folder = self.0.clone();
        ProgramFolderError::Write { folder, source }
    }
}

/// The programs of a release that have arrived. Dropping it deletes them.
#[derive(Debug)]
pub struct StagedPrograms {
    folder: ProgramFolder,
    release: KubernetesRelease,
    programs: Vec<StagedProgram>,
}

#[derive(Debug)]
struct StagedProgram {
    part: ReleasePart,
    name: String,
    path: PathBuf,
}

impl StagedPrograms {
    /// Returns the path at which [`Self::unpack`] expects a file.
    pub fn path_of(&self, file: &ReleaseFile) -> PathBuf {
        self.folder.0.join(STAGED).join("received").join(&file.name)
    }

    /// Verifies a file that has arrived, and unpacks it.
    pub fn unpack(&mut self, part: ReleasePart, file: &ReleaseFile) -> Result<(), ProgramFolderError> {
        let (received, name) = (self.path_of(file), file.name.clone());
        let digests = FileDigests::of(&received).map_err(|source| self.folder.unwritten(source))?;
        if digests.sha256 != file.sha256 {
            let (found, recorded) = (digests.sha256, file.sha256.clone());
            return Err(ProgramFolderError::WrongChecksum { name, found, recorded });
        }
        let mode = if part == ReleasePart::SandboxImage {
            0o644
        } else {
            0o755
        };
        let unpacked = each_program(part, &received, self.release.architecture, &mut |name, bytes| {
            let path = self.folder.0.join(STAGED).join(self.programs.len().to_string());
            let mut output = OpenOptions::new().write(true).create_new(true).mode(mode).open(&path)?;
            io::copy(bytes, &mut output)?;
            let name = name.to_owned();
            self.programs.push(StagedProgram { part, name, path });
            output.sync_all()
        });
        unpacked.map_err(|source| ProgramFolderError::Contents { name, source })?;
        fs::remove_file(received).map_err(|source| self.folder.unwritten(source))
    }

    /// Replaces the node's programs with the unpacked ones.
    pub fn commit(self) -> Result<(), ProgramFolderError> {
        self.replace().map_err(|source| self.folder.unwritten(source))
    }

    fn replace(&self) -> io::Result<()> {
        let folder = &self.folder;
        let parts: BTreeSet<_> = self.programs.iter().map(|program| program.part).collect();
        if let Some(former) = folder.record() {
            folder.write_record(former.release, &former.unfinished | &parts)?;
        }
        for part in &parts {
            durable_file::create_folder(&folder.folder_of(*part), FileReaders::Everyone)?;
        }
        for program in &self.programs {
            fs::rename(&program.path, folder.folder_of(program.part).join(&program.name))?;
        }
        for part in parts {
            durable_file::sync_folder(&folder.folder_of(part))?;
        }
        folder.write_record(self.release.clone(), BTreeSet::new())
    }
}

impl Drop for StagedPrograms {
    fn drop(&mut self) {
        // The next attempt deletes what is left.
        drop(fs::remove_dir_all(self.folder.0.join(STAGED)));
    }
}

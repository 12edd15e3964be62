//! Verifies a folder with the makers' files and checksum files, and makes a release of it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::architecture::ReleaseArchitecture;
use crate::checksums::{CHECKSUM_BYTES_MAX, FileDigests, published_digest};
use crate::contents::{ContentsError, each_program};
use crate::model::{InvalidRelease, KubernetesRelease, ReleaseFile, StoredPart};
use crate::sandbox::{self, SANDBOX_ARCHIVE, SANDBOX_IMAGE};
use crate::upstream::{PartVersions, ReleasePart};
use crate::version::PartVersion;

/// The time that a program has to print its version.
const VERSION_WAIT_MAX: Duration = Duration::from_secs(30);
const VERSION_POLL: Duration = Duration::from_millis(10);

/// What to make of a folder.
pub struct FolderRequest<'a> {
    /// The architecture of the cluster.
    pub architecture: ReleaseArchitecture,
    /// The versions that the folder must have.
    pub versions: &'a PartVersions,
    /// The name of a sandbox image that containerd pulls.
    pub sandbox_image: Option<&'a str>,
    /// The release whose parts stay if the folder lacks them.
    pub current: Option<&'a KubernetesRelease>,
    /// A folder for temporary copies of programs, which are run to learn their versions. None for a download, whose
    /// versions are known.
    pub scratch: Option<&'a Path>,
}

/// A folder does not have a usable release.
#[derive(Debug, thiserror::Error)]
pub enum ReleaseFolderError {
    /// The folder or a file cannot be read.
    #[error("cannot read {}", path.display())]
    Unreadable {
        /// Its path.
        path: PathBuf,
        /// The file system's error.
        source: io::Error,
    },
    /// These files are missing.
    #[error("{} lacks {}", folder.display(), names.join(", "))]
    Missing {
        /// The folder.
        folder: PathBuf,
        /// The files.
        names: Vec<String>,
    },
    /// The folder has a file for another architecture only.
    #[error("{name} is for another architecture than {architecture}")]
    OtherArchitecture {
        /// The file.
        name: String,
        /// The architecture of the cluster.
        architecture: ReleaseArchitecture,
    },
    /// The folder has several versions of a part.
    #[error("the folder has several versions of the part {0}")]
    Ambiguous(ReleasePart),
    /// A checksum file does not list its file.
    #[error("{checksums} has no SHA-256 checksum of {name}")]
    NoChecksum {
        /// The checksum file.
        checksums: String,
        /// The file.
        name: String,
    },
    /// A file is not the published one.
    #[error("{name} has a wrong checksum: its SHA-256 is {found}, and {checksums} has {published}")]
    WrongChecksum {
        /// The file.
        name: String,
        /// Its digest.
        found: String,
        /// The checksum file.
        checksums: String,
        /// The digest in that.
        published: String,
    },
    /// A file does not have the programs of its part.
    #[error("cannot use {name}")]
    Contents {
        /// The file.
        name: String,
        /// The reason.
        source: ContentsError,
    },
    /// A program has another version than was asked for, or than the others have.
    #[error("{name} has the version {found}, not {expected}")]
    OtherVersion {
        /// The program.
        name: String,
        /// Its version.
        found: PartVersion,
        /// The other version.
        expected: PartVersion,
    },
    /// The programs of Kubernetes do not run here.
    #[error("kube-apiserver does not print its version on this machine")]
    UnknownVersion,
    /// The archive of the sandbox image has no named image.
    #[error("{SANDBOX_ARCHIVE} has no image with a name")]
    UnnamedImage,
    /// The files do not make a release.
    #[error(transparent)]
    Invalid(#[from] InvalidRelease),
}

impl ReleaseFolderError {
    /// Returns the next step, unless the message has it.
    pub fn remedy(&self) -> Option<String> {
        let save = format!("`docker save -o {SANDBOX_ARCHIVE} {SANDBOX_IMAGE}` writes {SANDBOX_ARCHIVE}");
        let again = "`revoada kubernetes download FOLDER` gets the files, on a machine with internet access";
        match self {
            Self::Missing { names, .. } if *names == [SANDBOX_ARCHIVE] => Some(format!(
                "{save}; or pass --sandbox-image with an image that the nodes can pull"
            )),
            Self::UnnamedImage => Some(save),
            Self::OtherArchitecture { name, architecture } if name == SANDBOX_ARCHIVE => Some(format!(
                "run `docker pull --platform linux/{architecture} {SANDBOX_IMAGE}`; then {save}"
            )),
            Self::OtherArchitecture { architecture, .. }
            | Self::Contents {
                source: ContentsError::OtherArchitecture { architecture, .. },
                ..
            } => Some(format!(
                "`revoada kubernetes download FOLDER --architecture {architecture}` gets the right files"
            )),
            Self::Ambiguous(part) => Some(format!("select one with {}", part.option())),
            Self::UnknownVersion => Some(format!("pass it with {}", ReleasePart::Kubernetes.option())),
            Self::Unreadable { .. } | Self::Invalid(_) => None,
            _ => Some(again.to_owned()),
        }
    }
}

/// Verifies the files in a folder, and returns their release. Blocks for seconds.
pub fn read_folder(folder: &Path, request: &FolderRequest<'_>) -> Result<KubernetesRelease, ReleaseFolderError> {
    let names = fs::read_dir(folder).map_err(unreadable(folder))?.flatten();
    let names = names.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    let reader = FolderReader { folder, names, request };
    let mut release = request.current.cloned().unwrap_or_else(|| KubernetesRelease {
        architecture: request.architecture,
        sandbox_image: SANDBOX_IMAGE.to_owned(),
        parts: BTreeMap::new(),
    });
    for (part, version) in reader.select()? {
        release.parts.insert(part, reader.read(part, version)?);
    }
    if let Some(name) = request.sandbox_image {
        release.parts.remove(&ReleasePart::SandboxImage);
        name.clone_into(&mut release.sandbox_image);
    } else if reader.has(SANDBOX_ARCHIVE) {
        let path = folder.join(SANDBOX_ARCHIVE);
        let image = sandbox::image_in(&path).map_err(unreadable(&path))?;
        if !image.architectures.is_empty() && !image.architectures.contains(&request.architecture.to_string()) {
            return Err(ReleaseFolderError::OtherArchitecture {
                name: SANDBOX_ARCHIVE.to_owned(),
                architecture: request.architecture,
            });
        }
        release.sandbox_image = image.name.ok_or(ReleaseFolderError::UnnamedImage)?;
    }
    release.validate()?;
    Ok(release)
}

fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> ReleaseFolderError {
    let path = path.to_owned();
    |source| ReleaseFolderError::Unreadable { path, source }
}

struct FolderReader<'a> {
    folder: &'a Path,
    /// The names of all files in it.
    names: Vec<String>,
    request: &'a FolderRequest<'a>,
}

impl FolderReader<'_> {
    fn has(&self, name: &str) -> bool {
        self.names.iter().any(|other| other == name)
    }

    fn file_names(&self, part: ReleasePart, version: Option<PartVersion>) -> Vec<String> {
        let version = version.map_or_else(|| "VERSION".to_owned(), String::from);
        part.file_names(&version, self.request.architecture)
    }

    /// Returns the parts to read, with the versions that the request or the names of their files give.
    fn select(&self) -> Result<Vec<(ReleasePart, Option<PartVersion>)>, ReleaseFolderError> {
        let (request, mut selected, mut missing) = (self.request, Vec::new(), Vec::new());
        // A folder that somebody brings is for nodes that cannot pull.
        let needs_image = request.scratch.is_some() || self.has(SANDBOX_ARCHIVE);
        let image = (needs_image && request.sandbox_image.is_none()).then_some(ReleasePart::SandboxImage);
        for part in ReleasePart::PINNED.map(|(part, _)| part).into_iter().chain(image) {
            let named = request.versions.get(&part).copied();
            let version = match (named, &self.archives(part, request.architecture)[..]) {
                (None, [_, _, ..]) => return Err(ReleaseFolderError::Ambiguous(part)),
                (named, found) => named.or(found.first().copied()),
            };
            let mut names = self.file_names(part, version);
            if !names.iter().any(|name| self.has(name)) {
                self.refuse_other_architectures(part)?;
                if request.current.is_some() && named.is_none() {
                    continue;
                }
            }
            let checksums: Vec<_> = names.iter().filter_map(|name| part.checksum_name(name)).collect();
            names.extend(checksums);
            missing.extend(names.into_iter().filter(|name| !self.has(name)));
            selected.push((part, version));
        }
        if selected.is_empty() && request.scratch.is_some() && request.sandbox_image.is_none() {
            missing.push("the files of a release".to_owned());
        }
        match missing.is_empty() {
            true => Ok(selected),
            false => Err(ReleaseFolderError::Missing {
                folder: self.folder.to_owned(),
                names: missing,
            }),
        }
    }

    /// Returns the versions of a part's archives in the folder.
    fn archives(&self, part: ReleasePart, architecture: ReleaseArchitecture) -> Vec<PartVersion> {
        let pattern = part.file_names("\0", architecture).concat();
        let Some((prefix, suffix)) = pattern.split_once('\0') else {
            return Vec::new();
        };
        let version = |name: &String| name.strip_prefix(prefix)?.strip_suffix(suffix)?.parse().ok();
        self.names.iter().filter_map(version).collect()
    }

    fn refuse_other_architectures(&self, part: ReleasePart) -> Result<(), ReleaseFolderError> {
        let architecture = self.request.architecture;
        for other in ReleaseArchitecture::ALL
            .into_iter()
            .filter(|other| *other != architecture)
        {
            let version = self.archives(part, other).pop().map(String::from).unwrap_or_default();
            if let Some(name) = part.file_names(&version, other).into_iter().find(|name| self.has(name)) {
                return Err(ReleaseFolderError::OtherArchitecture { name, architecture });
            }
        }
        Ok(())
    }

    fn read(&self, part: ReleasePart, mut version: Option<PartVersion>) -> Result<StoredPart, ReleaseFolderError> {
        let mut files = Vec::new();
        for name in self.file_names(part, version) {
            let (path, file) = (self.folder.join(&name), self.verify(part, &name)?);
            if let Err(source) = each_program(part, &path, self.request.architecture, &mut |_, _| Ok(())) {
                return Err(ReleaseFolderError::Contents { name, source });
            }
            // kubectl has no `--version`.
            let prints = matches!(part, ReleasePart::Kubernetes | ReleasePart::Runc) && name != "kubectl";
            let scratch = self.request.scratch.filter(|_| prints);
            match (scratch.and_then(|scratch| printed_version(&path, scratch)), version) {
                (Some(found), Some(expected)) if found != expected => {
                    return Err(ReleaseFolderError::OtherVersion { name, found, expected });
                }
                (None, None) if part == ReleasePart::Kubernetes => return Err(ReleaseFolderError::UnknownVersion),
                (found, _) => version = version.or(found),
            }
            files.push(file);
        }
        Ok(StoredPart { version, files })
    }

    /// Compares a file with its published checksum.
    fn verify(&self, part: ReleasePart, name: &str) -> Result<ReleaseFile, ReleaseFolderError> {
        let path = self.folder.join(name);
        let digests = FileDigests::of(&path).map_err(unreadable(&path))?;
        let name = name.to_owned();
        if let Some(checksums) = part.checksum_name(&name) {
            let path = self.folder.join(&checksums);
            let Some(published) = published_digest(&read_text(&path).map_err(unreadable(&path))?, &name) else {
                return Err(ReleaseFolderError::NoChecksum { checksums, name });
            };
            if published != digests.sha256 {
                return Err(ReleaseFolderError::WrongChecksum {
                    name,
                    found: digests.sha256,
                    checksums,
                    published,
                });
            }
        }
        Ok(ReleaseFile {
            name,
            sha256: digests.sha256,
            address: digests.blake3,
            size_bytes: digests.size_bytes,
        })
    }
}

fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(CHECKSUM_BYTES_MAX as u64)
        .read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Runs a copy of a verified program with `--version`: a downloaded file is not executable.
fn printed_version(program: &Path, scratch: &Path) -> Option<PartVersion> {
    let folder = tempfile::tempdir_in(scratch).ok()?;
    let (copy, output) = (folder.path().join(program.file_name()?), folder.path().join("output"));
    fs::copy(program, &copy).ok()?;
    fs::set_permissions(&copy, fs::Permissions::from_mode(0o700)).ok()?;
    let mut command = Command::new(&copy);
    command
        .arg("--version")
        .env_clear()
        .stdin(Stdio::null())
        .stderr(Stdio::null());
    command.stdout(File::create(&output).ok()?);
    let deadline = Instant::now() + VERSION_WAIT_MAX;
    let mut child = loop {
        match command.spawn() {
            // A process that another thread has forked has the copy open until it starts its own program.
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy && Instant::now() < deadline => {
                std::thread::sleep(VERSION_POLL);
            }
            spawned => break spawned.ok()?,
        }
    };
    while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
        std::thread::sleep(VERSION_POLL);
    }
    // It has usually exited.
    drop(child.kill());
    child.wait().ok()?;
    PartVersion::in_output(&read_text(&output).ok()?)
}

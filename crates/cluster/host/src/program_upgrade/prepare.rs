//! Fetches the program of a rollout, verifies its signature, and only then asks it whether it can run this node.
//!
//! Rejected: the leader's word for the signature. Anyone who writes the record could then run anything on every machine.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use revoada_content::BlobInfo;
use revoada_core::error::ErrorChain;
use revoada_core::feature_level::version_order;
use revoada_net::backoff::Backoff;
use revoada_node::VERSION;
use revoada_system::durable_file::{DurableFile, FileReaders};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::timeout;

use super::choice::ProgramFolder;
use super::follower::RolloutSource;
use super::limits::{FETCH_ATTEMPTS, FETCH_STALL_MAX, PROBE_BYTES_MAX, PROBE_WAIT_MAX, REPORT_PAUSE_MAX};
use super::model::{ProgramDescription, SignedRelease};
use super::signature::verify_release;

/// Runs work that blocks on another thread.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// The preparation of one node for one rollout.
pub(super) struct ProgramPreparation {
    pub source: Arc<dyn RolloutSource>,
    pub folder: ProgramFolder,
    pub config: &'static Path,
    pub release: SignedRelease,
    pub feature_level: u32,
}

impl ProgramPreparation {
    /// Returns the version of the program, or the reason why this node does not take it.
    pub async fn run(&self) -> Result<String, String> {
        let failed = |action: &str, error: io::Error| format!("cannot {action}: {}", ErrorChain(&error));
        let fetched = self.fetch_with_retries().await;
        let file = fetched.map_err(|error| failed("fetch the program", error))?;
        let keys = self.source.release_keys().await;
        let signature = self.release.signature.clone();
        // The file gets its name, and becomes executable, only if it is signed.
        let verified = blocking(move || {
            verify_release(file.temporary_path(), &signature, &keys).map_err(io::Error::other)?;
            check_processor(file.temporary_path())?;
            // Containers of jobs run it as other users.
            fs::set_permissions(file.temporary_path(), Permissions::from_mode(0o755))?;
            file.commit()
        });
        verified.await.map_err(|error| failed("accept the program", error))?;
        let path = self.folder.program(self.release.program.address);
        let described = timeout(PROBE_WAIT_MAX, probe(&path, self.config)).await;
        let late = || format!("the program did not respond within {} s", PROBE_WAIT_MAX.as_secs());
        let program = described.map_err(|_| late())?;
        let program = program.map_err(|error| failed("run the program", error))?;
        check_version(&program, VERSION, self.feature_level, self.release.allow_older)?;
        let (folder, address) = (self.folder.clone(), self.release.program.address);
        let stored = blocking(move || folder.describe(address, &program).map(|()| program.version)).await;
        stored.map_err(|error| failed("write into the node's folder", error))
    }

    async fn fetch_with_retries(&self) -> io::Result<DurableFile> {
        let mut backoff = Backoff::new(Duration::from_secs(1), REPORT_PAUSE_MAX);
        for _ in 1..FETCH_ATTEMPTS {
            match self.fetch(self.release.program).await {
                Err(error) if error.kind() != io::ErrorKind::StorageFull => {
                    tracing::info!(%error, "cannot fetch the new program yet");
                }
                fetched => return fetched,
            }
            backoff.wait().await;
        }
        self.fetch(self.release.program).await
    }

    async fn fetch(&self, blob: BlobInfo) -> io::Result<DurableFile> {
        let folder = self.folder.clone();
        let mut file = blocking(move || {
            folder.make_room(blob.address)?;
            DurableFile::create(&folder.program(blob.address), FileReaders::Owner)
        })
        .await?;
        let stream = timeout(FETCH_STALL_MAX, self.source.read(blob)).await?;
        let mut stream = stream.map_err(io::Error::other)?;
        let mut left = blob.size_bytes;
        while let Some(bytes) = timeout(FETCH_STALL_MAX, stream.next()).await? {
            let bytes = bytes.map_err(io::Error::other)?;
            left = left
                .checked_sub(bytes.len() as u64)
                .ok_or(io::ErrorKind::FileTooLarge)?;
            file = blocking(move || file.write_all(&bytes).map(|()| file)).await?;
        }
        match left {
            0 => Ok(file),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// Lets a program read this node's configuration, and describe itself.
pub(super) async fn probe(program: &Path, config: &Path) -> io::Result<ProgramDescription> {
    let mut child = tokio::process::Command::new(program)
        .args(["node", "--check", "-o", "json", "--config"])
        .arg(config)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(explain_spawn_error)?;
    let (stdout, stderr) = (beginning(child.stdout.take()), beginning(child.stderr.take()));
    let (stdout, stderr, status) = tokio::try_join!(stdout, stderr, child.wait())?;
    if !status.success() {
        let why = match error_line(&stderr).as_str() {
            "" => format!("`revoada node --check` failed with {status}"),
            text => format!("`revoada node --check` failed with {status}: {text}"),
        };
        return Err(io::Error::other(why));
    }
    serde_json::from_slice(&stdout).map_err(|_| io::Error::other("it does not describe itself as a version of revoada"))
}

async fn beginning(output: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(output) = output {
        output.take(PROBE_BYTES_MAX).read_to_end(&mut bytes).await?;
    }
    Ok(bytes)
}

/// Returns a program's error output on one line, in words if it is an error of revoada in JSON.
fn error_line(stderr: &[u8]) -> String {
    let json: serde_json::Value = serde_json::from_slice(stderr).unwrap_or_default();
    let causes = json["error"]["causes"].as_array().into_iter().flatten();
    let parts = [&json["error"]["message"]].into_iter().chain(causes);
    let parts: Vec<&str> = parts.filter_map(serde_json::Value::as_str).collect();
    let text = match parts.is_empty() {
        true => String::from_utf8_lossy(stderr).into_owned(),
        false => parts.join(": "),
    };
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Refuses a program for another processor, which an emulator on the machine might run all the same.
fn check_processor(program: &Path) -> io::Result<()> {
    // `e_machine` of elf(5).
    let processor = |path: &Path| {
        let mut header = [0; 20];
        File::open(path)
            .and_then(|mut file| file.read_exact(&mut header))
            .ok()?;
        let machine = u16::from_le_bytes([header[18], header[19]]);
        header.starts_with(b"\x7fELF").then_some(machine)
    };
    match (processor(program), processor(Path::new("/proc/self/exe"))) {
        (Some(its), Some(own)) if its != own => Err(io::Error::other(format!(
            "it is built for {}, and this machine has {}: use the right file, or upgrade by hand if the nodes have \
             mixed processors",
            processor_name(its),
            processor_name(own)
        ))),
        _ => Ok(()),
    }
}

const fn processor_name(machine: u16) -> &'static str {
    match machine {
        62 => "x86-64",
        183 => "ARM64",
        _ => "another processor",
    }
}

/// Names the usual reasons why the kernel does not start a file that is executable.
fn explain_spawn_error(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::PermissionDenied => io::Error::other(format!(
            "{error}: the node's folder must not be mounted noexec, or be in NoExecPaths= of its systemd unit"
        )),
        _ if error.raw_os_error() == Some(rustix::io::Errno::NOEXEC.raw_os_error()) => {
            io::Error::other(format!("{error}: pass the program itself, not an archive or a package"))
        }
        _ => error,
    }
}

fn check_version(program: &ProgramDescription, running: &str, level: u32, allow_older: bool) -> Result<(), String> {
    let ProgramDescription { version, feature_level } = program;
    if *feature_level < level {
        return Err(format!(
            "{version} supports feature levels up to {feature_level}, and the cluster has {level}: use a newer version"
        ));
    }
    if version_order(version) < version_order(running) && !allow_older {
        return Err(format!(
            "{version} is older than {running}, which the node runs: pass --allow-older if this is intended"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_check_that_fails_silently_reports_only_its_status() {
        let error = probe(Path::new("false"), Path::new("node.yaml"))
            .await
            .map(drop)
            .unwrap_err();
        assert_eq!(error.to_string(), "`revoada node --check` failed with exit status: 1");
    }

    #[test]
    fn an_older_version_needs_the_flag_and_a_lower_level_is_always_refused() {
        let check = |version: &str, feature_level, allow_older| {
            let version = version.to_owned();
            check_version(&ProgramDescription { version, feature_level }, "0.9.1", 8, allow_older)
        };
        assert_eq!(check("0.10.0", 9, false), Ok(()));
        assert_eq!(check("0.9.1", 8, false), Ok(()));
        assert!(check("0.9.0", 8, false).unwrap_err().contains("--allow-older"));
        assert!(check("0.9.1-rc1", 8, false).unwrap_err().contains("--allow-older"));
        assert_eq!(check("0.9.0", 8, true), Ok(()));
        assert!(check("0.8.0", 7, true).unwrap_err().contains("the cluster has 8"));
    }

    #[test]
    fn a_program_for_another_processor_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x02\0\x16\0").unwrap();
        let error = check_processor(file.path()).unwrap_err();
        assert!(error.to_string().contains("built for another processor"), "{error}");
        assert!(error.to_string().contains("by hand"), "{error}");
        check_processor(Path::new("/proc/self/exe")).unwrap();
    }

    #[test]
    fn a_program_that_may_not_start_is_explained() {
        let explained = |kind: io::ErrorKind| explain_spawn_error(kind.into()).to_string();
        assert!(explained(io::ErrorKind::PermissionDenied).contains("noexec"));
        assert!(!explained(io::ErrorKind::NotFound).contains("noexec"));
    }

    #[test]
    fn the_error_of_a_program_is_quoted_in_words() {
        let json = br#"{"error":{"kind":"invalid","message":"no","causes":["unknown field"]}}"#;
        assert_eq!(error_line(json), "no: unknown field");
        assert_eq!(error_line(b"not\nfound\n"), "not found");
    }
}

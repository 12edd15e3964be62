//! Binaries of upstream's components: finds them in the declared folder or on the search path, and accepts only
//! versions that may run together.
//!
//! A cluster starts with the declared version. When newer binaries appear in the folders, the components are replaced
//! one after the other. The version that all API servers have reached then counts for the whole cluster, and limits the
//! versions of all components by upstream's skew policy (<https://kubernetes.io/releases/version-skew-policy/>).

use std::collections::BTreeMap;
use std::fmt;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use revoada_core::declaration::{DeclarationFinding, FabricFace, FaceSpec, FindingCode};
use revoada_core::payloads::{KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER, payloads};
use revoada_supervise::FoundBinary;
use revoada_system::file_stamp::FileStamp;
use revoada_system::search_path::{find_program, is_program};
use rustix::process::{Pid, Signal, kill_process_group};

const PATH: &str = "face.programs";

/// A minor version of Kubernetes 1. The rules for versions are about these only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KubernetesMinorVersion(u32);

impl KubernetesMinorVersion {
    /// The first version whose `--authorization-config` is stable.
    pub const WITH_AUTHORIZATION_CONFIG: Self = Self(32);

    /// Reads the minor version of `1.36` or `1.36.3`.
    pub fn of(version: &str) -> Option<Self> {
        let minor = version.strip_prefix("1.")?.split(['.', '-', '+']).next()?;
        minor.parse().ok().map(Self)
    }

    /// Returns the number after `1.`.
    pub const fn number(self) -> u32 {
        self.0
    }
}

impl fmt::Display for KubernetesMinorVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1.{}", self.0)
    }
}

/// Finds binaries, and decides which of them may run.
pub(super) struct KubernetesBinaries {
    folder: Option<PathBuf>,
    /// The node fills that folder itself.
    is_managed: bool,
    /// The declared version, with which the cluster has started.
    declared: KubernetesMinorVersion,
    /// The version that all its API servers have reached.
    reached: Mutex<KubernetesMinorVersion>,
    /// Time for which a binary may take to print its version.
    version_time_max: Duration,
    /// Output of the binaries that were asked for their version.
    known: Mutex<BTreeMap<PathBuf, VersionOutput>>,
}

/// The cached output of a binary that was asked for its version.
#[derive(Clone)]
struct VersionOutput {
    text: String,
    /// The stamp of its file then.
    stamp: FileStamp,
    /// The time from which a binary that did not answer is asked again.
    expires: Option<Instant>,
}

/// The result of [`look_for_programs`].
#[derive(Debug, Default)]
pub struct ProgramLookup {
    /// An error for each binary that is missing or has the wrong version.
    pub findings: Vec<DeclarationFinding>,
    /// The folder of the binaries, if all of them are in the same one.
    pub folder: Option<PathBuf>,
}

/// Looks for the binaries that an API needs. Asks each for its version, which takes a moment.
pub fn look_for_programs(face: &FaceSpec) -> ProgramLookup {
    // The nodes of a cluster with `managedPrograms` get the binaries from it.
    let Some(programs) = KubernetesBinaries::of(face).filter(|_| !face.has_managed_programs()) else {
        return ProgramLookup::default();
    };
    let mut findings = Vec::new();
    let mut folders = Vec::new();
    for payload in payloads(face.kind()) {
        // A new cluster starts with the declared version.
        let begins = |version: &str| {
            let found = KubernetesMinorVersion::of(version);
            (found != Some(programs.declared)).then(|| format!("{} is declared", programs.declared))
        };
        match programs.find_if(payload.program, begins) {
            Ok(found) => folders.extend(found.file.parent().map(Path::to_owned)),
            Err(finding) => findings.push(finding),
        }
    }
    folders.dedup();
    let folder = (folders.len() == 1).then(|| folders.remove(0));
    ProgramLookup { findings, folder }
}

/// Returns the version of the API server on the search path, in the form of a declaration; none if there is no API
/// server.
pub fn version_found() -> Option<String> {
    let programs = KubernetesBinaries::of(&FabricFace::kubernetes().spec)?;
    let found = programs.find_any(KUBE_APISERVER)?;
    KubernetesMinorVersion::of(&found.version).map(|version| version.to_string())
}

impl KubernetesBinaries {
    /// Creates it for a declared API; none if that needs no binaries.
    pub fn of(face: &FaceSpec) -> Option<Self> {
        match face {
            FaceSpec::Kubernetes { version, programs, .. } => Some(Self {
                folder: programs.as_ref().map(PathBuf::from),
                is_managed: false,
                declared: KubernetesMinorVersion::of(version)?,
                reached: Mutex::new(KubernetesMinorVersion::of(version)?),
                version_time_max: SILENT_AFTER,
                known: Mutex::default(),
            }),
            _ => None,
        }
    }

    /// Makes it look in the folder that the node fills itself, if there is one.
    pub fn or_managed_in(self, folder: Option<PathBuf>) -> Self {
        Self {
            is_managed: folder.is_some(),
            folder: folder.or(self.folder),
            ..self
        }
    }

    /// The version that all API servers of the cluster have reached.
    pub fn reached(&self) -> KubernetesMinorVersion {
        *self.reached.lock()
    }

    /// Sets the version that all API servers have reached. It is never below the declared one.
    pub fn reach(&self, version: KubernetesMinorVersion) {
        *self.reached.lock() = version.max(self.declared);
    }

    /// Finds a binary that may run in the cluster now. Blocks while the binary prints its version, for which it is
    /// asked only once.
    pub fn find(&self, name: &str) -> Result<FoundBinary, DeclarationFinding> {
        let reached = self.reached();
        self.find_if(name, |version| match KubernetesMinorVersion::of(version) {
            Some(found) => version_skew(name, found, reached),
            None => Some("that is not a Kubernetes 1.x version".to_owned()),
        })
    }

    /// Finds a binary of any version, if it prints one. Blocks in the same way.
    pub fn find_any(&self, name: &str) -> Option<FoundBinary> {
        let file = self.file(name)?;
        let version = self.version_at(&file);
        (!version.is_empty()).then_some(FoundBinary { file, version })
    }

    /// Returns true if the binary exists, whatever its version.
    pub fn has(&self, name: &str) -> bool {
        self.file(name).is_some()
    }

    /// Returns the version of the binary in this file; empty if it prints none. Blocks in the same way.
    pub fn version_at(&self, file: &Path) -> String {
        version_in(&self.version_output(file)).to_owned()
    }

    /// Records that a binary was copied, so that the copy is not asked for its version.
    pub fn copied(&self, from: &Path, to: &Path) {
        let mut known = self.known.lock();
        let output = known.get(from).cloned();
        if let Some((output, stamp)) = output.zip(FileStamp::of(to).ok()) {
            known.insert(to.to_owned(), VersionOutput { stamp, ..output });
        }
    }

    fn file(&self, name: &str) -> Option<PathBuf> {
        match &self.folder {
            Some(folder) => Some(folder.join(name)).filter(|file| is_program(file)),
            None => find_program(name, &std::env::var_os("PATH")?),
        }
    }

    /// Finds a binary, unless `against` returns an objection to its version.
    fn find_if(&self, name: &str, against: impl Fn(&str) -> Option<String>) -> Result<FoundBinary, DeclarationFinding> {
        let Some(file) = self.file(name) else {
            let place = match &self.folder {
                Some(folder) => format!("in {}", folder.display()),
                None => "on the search path".to_owned(),
            };
            return Err(DeclarationFinding::new(
                FindingCode::ProgramMissing,
                PATH,
                format!("{name} {} is not {place}", self.reached()),
                match self.is_managed {
                    true => "the node gets it from the cluster: see kubernetes-release in `revoada status`",
                    false => {
                        "declare the folder of Kubernetes' binaries as face.programs, or add it to the search path of \
                         the nodes"
                    }
                },
            ));
        };
        let output = self.version_output(&file);
        if output == SILENT {
            return Err(DeclarationFinding::new(
                FindingCode::ProgramVersion,
                PATH,
                format!(
                    "{} is too slow: it has not printed its version within {} s",
                    file.display(),
                    self.version_time_max.as_secs()
                ),
                "check the load and the disk of the machine; a running node asks again by itself",
            ));
        }
        let version = version_in(&output);
        if let Some(why) = against(version) {
            let found = format!("{} reports {output:?}, and {why}", file.display());
            let remedy = match self.is_managed {
                true => "the upgrade continues by itself: see `revoada kubernetes status`",
                false => "provide the other version, or for a new cluster declare this one as face.version",
            };
            return Err(DeclarationFinding::new(
                FindingCode::ProgramVersion,
                PATH,
                found,
                remedy,
            ));
        }
        let version = version.to_owned();
        Ok(FoundBinary { file, version })
    }

    /// Returns the version output of a binary, which is cached until its file changes.
    fn version_output(&self, file: &Path) -> String {
        self.version_output_at(file, Instant::now())
    }

    fn version_output_at(&self, file: &Path, now: Instant) -> String {
        let stamp = FileStamp::of(file).ok();
        let known = self.known.lock().get(file).cloned();
        let is_current =
            |known: &VersionOutput| Some(known.stamp) == stamp && known.expires.is_none_or(|expires| now < expires);
        if let Some(known) = known.filter(is_current) {
            return known.text;
        }
        let text = version_of(file, self.version_time_max);
        // A file that is still being written prints nothing, and is asked again.
        let counts = !version_in(&text).is_empty() || text == SILENT;
        if let Some(stamp) = stamp.filter(|_| counts) {
            let output = VersionOutput {
                text: text.clone(),
                stamp,
                expires: (text == SILENT).then(|| now + self.version_time_max + SILENT_FOR),
            };
            self.known.lock().insert(file.to_owned(), output);
        }
        text
    }
}

/// Returns the version in the output of a binary; empty if there is none.
fn version_in(output: &str) -> &str {
    let version = ["Kubernetes v", "CoreDNS-"]
        .iter()
        .find_map(|name| output.strip_prefix(name));
    version
        .and_then(|version| version.split_whitespace().next())
        .unwrap_or_default()
}

/// Returns the reason why a component of this version may not run while the API servers have reached `reached`; none if
/// it may.
fn version_skew(name: &str, found: KubernetesMinorVersion, reached: KubernetesMinorVersion) -> Option<String> {
    let KubernetesMinorVersion(servers) = reached;
    match name {
        KUBE_APISERVER if found < reached => Some(format!(
            "the cluster's API servers have already reached {reached}: upstream does not support a downgrade"
        )),
        KUBE_APISERVER if found.0 > servers + 1 => Some(format!(
            "the cluster's API servers have reached {reached}: upstream does not support skipping {}",
            KubernetesMinorVersion(servers + 1)
        )),
        KUBE_APISERVER => None,
        _ if found > reached => Some(format!(
            "not all API servers of the cluster have reached {found} yet: upgrade them first"
        )),
        KUBE_CONTROLLER_MANAGER | KUBE_SCHEDULER if found.0 + 1 < servers => Some(format!(
            "the cluster's API servers run {reached}, and Kubernetes allows it to be at most one minor version older"
        )),
        _ if found.0 + 3 < servers => Some(format!(
            "the cluster's API servers run {reached}, and Kubernetes allows it to be at most three minor versions older"
        )),
        _ => None,
    }
}

/// Stands for the output of a binary that does not answer.
const SILENT: &str = "no output in time";
/// Time limit of the question. A small machine first has to read over 100 MB of the binary from its disk.
const SILENT_AFTER: Duration = Duration::from_secs(30);
/// Time after which such a binary is asked again: a busy machine or a cold disk can have delayed it.
const SILENT_FOR: Duration = Duration::from_secs(30);

/// Asks a binary for its version. Returns its output, or the error. Blocks for `limit` at most.
fn version_of(file: &Path, limit: Duration) -> String {
    let asked = Command::new(file)
        .arg("--version")
        .env_clear()
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        // Its children are in the same group, because they would keep the pipe open.
        .process_group(0)
        .spawn();
    let asked = match asked {
        Ok(asked) => asked,
        Err(error) => return error.to_string(),
    };
    let group = Pid::from_child(&asked);
    let (sender, receiver) = mpsc::channel();
    let waits = thread::spawn(move || sender.send(asked.wait_with_output()));
    let output = receiver.recv_timeout(limit);
    if output.is_err() {
        // It may have exited at this moment.
        let _ = kill_process_group(group, Signal::KILL);
    }
    // Nothing in it panics, and its output was received above, or came too late.
    let _ = waits.join();
    match output {
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => SILENT.to_owned(),
    }
}

/// Creates a binary that prints this as its version. It is copied by another process, because a file that this one has
/// written can be busy while it forks.
#[cfg(test)]
pub(super) fn put_program(folder: &Path, name: &str, prints: &str) {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    let text = format!("#!/bin/sh\necho '{prints}'\n");
    let part = folder.join("part");
    fs::write(&part, text).unwrap();
    fs::set_permissions(&part, fs::Permissions::from_mode(0o755)).unwrap();
    let copied = Command::new("cp").arg("-p").arg(&part).arg(folder.join(name)).status();
    assert!(copied.unwrap().success());
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::put_program as put;
    use super::*;

    fn programs(folder: &Path) -> KubernetesBinaries {
        KubernetesBinaries {
            version_time_max: Duration::from_secs(5),
            ..KubernetesBinaries::of(&FaceSpec::kubernetes_by("1.36", folder.display().to_string())).unwrap()
        }
    }

    #[test]
    fn a_version_is_parsed_to_its_minor_version() {
        let minor = Some(KubernetesMinorVersion(36));
        assert_eq!(
            ["1.36", "1.36.3", "1.36.0-rc.1+k3s1"].map(KubernetesMinorVersion::of),
            [minor; 3]
        );
        assert_eq!(
            ["0.0.0-master+$Format:%H$", "", "2.1"].map(KubernetesMinorVersion::of),
            [None; 3]
        );
    }

    #[test]
    fn component_versions_follow_the_upstream_skew_policy() {
        const KUBELET: &str = "kubelet";
        let fits =
            |name, found: u32| version_skew(name, KubernetesMinorVersion(found), KubernetesMinorVersion(36)).is_none();
        let of = |name| (30..40).filter(|found| fits(name, *found)).collect::<Vec<_>>();
        assert_eq!(of(KUBE_APISERVER), [36, 37]);
        assert_eq!(of(KUBE_CONTROLLER_MANAGER), [35, 36]);
        assert_eq!(of(KUBE_SCHEDULER), [35, 36]);
        assert_eq!(of(KUBELET), [33, 34, 35, 36]);
        let passed_over = version_skew(KUBE_APISERVER, KubernetesMinorVersion(38), KubernetesMinorVersion(36)).unwrap();
        assert!(passed_over.ends_with("skipping 1.37"), "{passed_over}");
    }

    #[test]
    fn a_binary_that_hangs_on_the_version_query_is_reported_and_killed_with_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let programs = programs(dir.path());
        let (pids, survived) = (dir.path().join("pids"), dir.path().join("survived"));
        // The query waits for all processes that hold its pipe, so only the file shows that one was not killed.
        let script = format!(
            "'; trap '' TERM; (sleep 30; echo >{}) & echo $$ $! >>{}; wait; echo '",
            survived.display(),
            pids.display()
        );
        put(dir.path(), "kube-scheduler", &script);
        for _ in 0..2 {
            let silent = programs.find("kube-scheduler").unwrap_err();
            assert_eq!(silent.code, FindingCode::ProgramVersion);
            let expected = "is too slow: it has not printed its version within 5 s";
            assert!(silent.message.ends_with(expected), "{silent}");
            assert!(!silent.to_string().contains("other version"), "{silent}");
        }
        assert!(!survived.exists(), "the binary's child ran to its end");
        let pids = fs::read_to_string(pids).unwrap();
        assert_eq!(pids.split_whitespace().count(), 2, "{pids}");
        let deadline = Instant::now() + Duration::from_secs(10);
        for pid in pids.split_whitespace() {
            // An orphan stays a zombie until init reaps it.
            while fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z ")) {
                assert!(Instant::now() < deadline, "process {pid} is still running");
                thread::sleep(Duration::from_millis(1));
            }
        }
    }

    #[test]
    fn a_binary_that_did_not_answer_is_asked_again_later() {
        let dir = tempfile::tempdir().unwrap();
        let programs = programs(dir.path());
        let (file, busy) = (dir.path().join("kube-scheduler"), dir.path().join("busy"));
        fs::write(&busy, "").unwrap();
        let script = format!("'; [ -e {} ] && sleep 100; echo 'Kubernetes v1.36.1", busy.display());
        put(dir.path(), "kube-scheduler", &script);
        let start = Instant::now();
        assert_eq!(programs.version_output_at(&file, start), SILENT);
        fs::remove_file(&busy).unwrap();
        assert_eq!(programs.version_output_at(&file, start), SILENT);
        assert_eq!(
            programs.version_output_at(&file, start + programs.version_time_max + SILENT_FOR),
            "Kubernetes v1.36.1"
        );
    }

    #[test]
    fn a_program_that_is_missing_or_of_another_version_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let programs = programs(dir.path());
        let missing = programs.find("kube-scheduler").unwrap_err();
        assert_eq!(missing.code, FindingCode::ProgramMissing);
        assert!(missing.message.contains("kube-scheduler 1.36"), "{missing}");
        put(dir.path(), "kube-scheduler", "Kubernetes v1.34.1");
        let older = programs.find("kube-scheduler").unwrap_err();
        assert_eq!(older.code, FindingCode::ProgramVersion);
        assert!(
            older.message.contains("v1.34.1") && older.message.contains("1.36"),
            "{older}"
        );
        put(dir.path(), "kube-apiserver", "Kubernetes v1.36.9");
        let found = programs.find("kube-apiserver").unwrap();
        assert_eq!(found.file, dir.path().join("kube-apiserver"));
        assert_eq!(found.version, "1.36.9");
        // The next one has the same length, and is given the same time, as reproducible packages do.
        let time = fs::metadata(&found.file).unwrap().modified().unwrap();
        put(dir.path(), "next", "Kubernetes v1.36.8");
        let next = dir.path().join("next");
        fs::File::open(&next).unwrap().set_modified(time).unwrap();
        fs::rename(next, &found.file).unwrap();
        assert_eq!(programs.find("kube-apiserver").unwrap().version, "1.36.8");
    }
}

//! The node's own containerd, in a cluster with `managedPrograms`.
//!
//! It shares no socket, folder or program with the containerd of the machine or of its Docker. Containers keep running while
//! it restarts.
//!
//! ```text
//! FOLDER/kubernetes/etc/containerd/config.toml   its configuration, which the node writes
//! FOLDER/kubernetes/etc/containerd/conf.d/       the operator's additions
//! FOLDER/kubernetes/etc/containerd/certs.d/      the mirrors, which the node's registry writes
//! FOLDER/kubernetes/etc/containerd/proxies       the digest of its proxy variables
//! FOLDER/kubernetes/containerd/                  images and containers
//! ```

use std::fs;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use revoada_kubernetes_release::{PartVersion, ProgramFolder, ReleasePart};
use revoada_supervise::{ComponentLaunch, ComponentLifetime, ComponentProbe, FoundBinary, SupervisedComponent};
use serde_json::Value;

use super::release::ManagedPrograms;
use super::{KubernetesHost, files};

/// The name of the component.
pub(super) const CONTAINERD: &str = "containerd";
/// The folder of what ends with a boot.
pub(super) const STATE: &str = "/run/revoada-containerd";
/// Its socket.
pub(super) const SOCKET: &str = "/run/revoada-containerd/containerd.sock";
/// The folder of its configuration, in that of the node's Kubernetes.
const SETTINGS: &str = "etc/containerd";
/// The file in [`SETTINGS`] whose change restarts it with other proxy variables. Without a proxy it is empty, and adds nothing
/// to the fingerprint.
const PROXIES: &str = "proxies";
/// The file in [`STATE`] with the digest of the sandbox image that was imported last.
const IMPORTED: &str = "sandbox-image";
/// The file in [`STATE`] with the folder of the node that has started containerd last.
const OWNER: &str = "owner";
/// The last minor version whose kubelet has the flag `--containerd`.
const CADVISOR_FLAG_UNTIL: u32 = 36;

/// Returns the programs of a node that runs its own containerd. One whose configuration names another runtime does not.
pub(super) fn programs(host: &KubernetesHost) -> Option<Arc<ManagedPrograms>> {
    let is_own = host.place.runtime.as_deref() == Some(Path::new(SOCKET));
    host.managed.clone().filter(|_| is_own)
}

/// Starts or adopts it, on a node that runs its own.
pub(super) fn start(host: &KubernetesHost) -> Option<SupervisedComponent> {
    let (managed, folder) = (programs(host)?, host.folder.clone());
    let settings = folder.join(SETTINGS);
    let proxies = host.proxies.digest().unwrap_or_default();
    let find = move || {
        let prepared = prepare(&managed, &folder, &proxies);
        prepared.map_err(|error| format!("cannot configure it in {}: {error}", folder.display()))
    };
    Some(SupervisedComponent::start(ComponentLaunch {
        name: CONTAINERD,
        find: Arc::new(find),
        arguments: vec![format!("--config={}", settings.join("config.toml").display())],
        reads: vec![
            settings.join("config.toml"),
            settings.join("conf.d"),
            settings.join(PROXIES),
        ],
        folder: host.folder.clone(),
        log: host.folder.join(format!("{CONTAINERD}.log")),
        environment: host.proxies.variables(),
        probe: ComponentProbe::Grpc(SOCKET.into()),
        see: host.see(CONTAINERD),
        address_from: None,
        address: None,
        lifetime: ComponentLifetime::OfMachine,
        clock_ms: host.clock_ms.clone(),
    }))
}

/// Writes its configuration, and returns its binary. Blocks for a moment.
fn prepare(managed: &ManagedPrograms, folder: &Path, proxies: &str) -> io::Result<FoundBinary> {
    let (release, settings) = (managed.installed()?, folder.join(SETTINGS));
    fs::create_dir_all(settings.join("conf.d"))?;
    claim(folder)?;
    // The kubelet takes its cgroup driver from the runtime.
    let has_systemd = Path::new("/run/systemd/system").is_dir();
    let text = configuration(folder, &managed.folder, &release.sandbox_image, has_systemd);
    for (name, text) in [("config.toml", text.as_str()), (PROXIES, proxies)] {
        let file = settings.join(name);
        if !fs::read_to_string(&file).is_ok_and(|there| there == text) {
            files::put(&file, text)?;
        }
    }
    Ok(FoundBinary {
        file: managed.folder.bin().join(CONTAINERD),
        version: release
            .version(ReleasePart::Containerd)
            .map(String::from)
            .unwrap_or_default(),
    })
}

/// Returns true if the node with this folder has started the machine's containerd.
pub(super) fn is_owner(folder: &Path) -> bool {
    let owner = fs::read_to_string(Path::new(STATE).join(OWNER));
    let real = |folder: &Path| fs::canonicalize(folder).ok();
    owner.is_ok_and(|owner| real(Path::new(&owner)).is_some_and(|owner| Some(owner) == real(folder)))
}

/// Refuses to take the socket from another node on this machine, as a second containerd would do.
fn claim(folder: &Path) -> io::Result<()> {
    if is_owner(folder) {
        return Ok(());
    }
    if UnixStream::connect(SOCKET).is_ok() {
        return Err(io::Error::other(
            "another node of this machine runs containerd: run only one node on a machine",
        ));
    }
    fs::create_dir_all(STATE)?;
    files::put(&Path::new(STATE).join(OWNER), &folder.to_string_lossy())
}

/// Renders its configuration. Other Pod networks put their plugins into `/opt/cni/bin`. The OOM score is that of upstream's unit.
fn configuration(folder: &Path, programs: &ProgramFolder, sandbox_image: &str, has_systemd: bool) -> String {
    // A string of JSON is one of TOML too.
    let quoted = |path: &Path| Value::from(path.to_string_lossy());
    let settings = folder.join(SETTINGS);
    let [root, imports, mirrors, plugins, shim, runc] = [
        folder.join(CONTAINERD),
        settings.join("conf.d/*.toml"),
        settings.join("certs.d"),
        programs.cni(),
        programs.bin().join("containerd-shim-runc-v2"),
        programs.bin().join("runc"),
    ]
    .map(|path| quoted(&path));
    let sandbox_image = Value::from(sandbox_image);
    format!(
        r#"# Written by revoada. Put your own settings into conf.d/NAME.toml.
version = 3
root = {root}
state = "{STATE}"
imports = [{imports}]
oom_score = -999
disabled_plugins = ["io.containerd.internal.v1.opt"]

[grpc]
address = "{SOCKET}"

[plugins."io.containerd.nri.v1.nri"]
socket_path = "{STATE}/nri.sock"

[plugins."io.containerd.cri.v1.images".pinned_images]
sandbox = {sandbox_image}

[plugins."io.containerd.cri.v1.images".registry]
config_path = {mirrors}

[plugins."io.containerd.cri.v1.runtime".cni]
bin_dirs = [{plugins}, "/opt/cni/bin"]

[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
runtime_path = {shim}

[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc.options]
BinaryName = {runc}
Root = "{STATE}/runc"
SystemdCgroup = {has_systemd}
"#
    )
}

/// Returns the flag without which a kubelet's metrics lack the names of containers, as long as kubelets have it.
pub(super) fn kubelet_flag(host: &KubernetesHost) -> Option<String> {
    let version: PartVersion = programs(host)?.folder.installed()?.version(ReleasePart::Kubernetes)?;
    (version.minor <= CADVISOR_FLAG_UNTIL).then(|| format!("--containerd={SOCKET}"))
}

/// Gives a running containerd the sandbox image of the release, if that has one: once after each boot, and after a change.
/// Blocks for a moment.
pub(super) fn import_sandbox(managed: &ManagedPrograms) -> io::Result<()> {
    let (release, marker) = (managed.installed()?, Path::new(STATE).join(IMPORTED));
    let image = release.parts.get(&ReleasePart::SandboxImage);
    let Some(image) = image.and_then(|image| image.files.first()) else {
        return Ok(());
    };
    if fs::read_to_string(&marker).is_ok_and(|imported| imported == image.sha256) {
        return Ok(());
    }
    let imported = Command::new(managed.folder.bin().join("ctr"))
        .args([
            "--address",
            SOCKET,
            "--timeout=1m",
            "--namespace=k8s.io",
            "images",
            "import",
        ])
        // The kubelet never deletes an image with this label.
        .arg("--label=io.cri-containerd.pinned=pinned")
        .arg(managed.folder.sandbox_archive())
        .env_clear()
        .stdin(Stdio::null())
        .output()?;
    if !imported.status.success() {
        return Err(io::Error::other(
            String::from_utf8_lossy(&imported.stderr).trim().to_owned(),
        ));
    }
    files::put(&marker, &image.sha256)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_quotes_the_folder_and_names_nothing_of_the_machines_containerd() {
        let folder = Path::new("/data/a\"b");
        let text = configuration(folder, &ProgramFolder::of(folder), "pause:1", true);
        assert!(text.contains(r#"root = "/data/a\"b/containerd""#), "{text}");
        for shared in ["\"/run/containerd", "\"/var/lib/containerd", "\"/etc/containerd"] {
            assert!(!text.contains(shared), "{text}");
        }
    }
}

//! The files by which podman and containerd know the cluster's registry.
//!
//! Each begins with a line that marks it as ours, and a file without that line is never changed or deleted. Rejected: editing
//! the engines' main configuration, which belongs to the machine's operator and to their packages.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use revoada_core::declaration::UpstreamRegistry;
use revoada_system::durable_file::{self, FileReaders};

const MARK: &str = "# Written by revoada. Delete this line to keep your changes.\n";
/// The folder with containerd's settings for each registry, from the root.
const CONTAINERD_HOSTS: &str = "etc/containerd/certs.d";
const CONTAINERD_CONFIG: &str = "etc/containerd/config.toml";
const HOSTS_FILE: &str = "hosts.toml";

/// A file in the configuration of an engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineFile {
    /// Its path.
    pub path: PathBuf,
    text: String,
}

impl EngineFile {
    /// Returns the file that lets podman use the registry without TLS. `folder` is `/etc/containers`, or that of a user.
    pub fn for_podman(folder: &Path, port: u16) -> Self {
        Self {
            path: folder.join(format!("registries.conf.d/revoada-{port}.conf")),
            text: format!("{MARK}[[registry]]\nlocation = \"localhost:{port}\"\ninsecure = true\n"),
        }
    }

    /// Returns the same for containerd, on the machine whose `/` is `root`.
    pub fn for_containerd(root: &Path, port: u16) -> Self {
        let url = format!("http://localhost:{port}");
        Self {
            path: root
                .join(CONTAINERD_HOSTS)
                .join(format!("localhost:{port}/{HOSTS_FILE}")),
            text: format!(
                "{MARK}server = \"{url}\"\n\n[host.\"{url}\"]\ncapabilities = [\"pull\", \"resolve\", \"push\"]\n"
            ),
        }
    }

    /// Returns the file that makes containerd ask the mirror first, and `upstream` itself after a failure.
    fn for_mirror(root: &Path, port: u16, upstream: &UpstreamRegistry) -> Self {
        let (scheme, authority) = (if upstream.has_tls { "https" } else { "http" }, upstream.authority());
        Self {
            path: root.join(CONTAINERD_HOSTS).join(&upstream.name).join(HOSTS_FILE),
            text: format!(
                "{MARK}server = \"{scheme}://{authority}\"\n\n[host.\"http://localhost:{port}\"]\n\
                 capabilities = [\"pull\", \"resolve\"]\n"
            ),
        }
    }

    /// Writes it. Returns false if a file of somebody else is in its place.
    ///
    /// # Errors
    /// It cannot be read or written.
    pub fn write(&self) -> io::Result<bool> {
        match fs::read(&self.path) {
            Ok(there) if there == self.text.as_bytes() => return Ok(true),
            Ok(there) if !there.starts_with(MARK.as_bytes()) => return Ok(false),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        durable_file::create_folder(durable_file::folder_of(&self.path), FileReaders::Everyone)?;
        durable_file::write(&self.path, self.text.as_bytes(), FileReaders::Everyone).map(|()| true)
    }

    /// Deletes it, unless it is missing or that of somebody else.
    ///
    /// # Errors
    /// It cannot be deleted.
    pub fn delete(&self) -> io::Result<()> {
        delete_own(&self.path)
    }
}

fn delete_own(path: &Path) -> io::Result<()> {
    if fs::read(path).is_ok_and(|there| there.starts_with(MARK.as_bytes())) {
        fs::remove_file(path)?;
        if path.ends_with(HOSTS_FILE) {
            // One with certificates stays.
            drop(fs::remove_dir(durable_file::folder_of(path)));
        }
    }
    Ok(())
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// Deletes all of our files on the machine whose `/` is `root`, also those that a node has written.
///
/// # Errors
/// One cannot be deleted.
pub fn delete_all(root: &Path) -> io::Result<()> {
    let hosts = entries(&root.join(CONTAINERD_HOSTS)).map(|folder| folder.join(HOSTS_FILE));
    let mut all = entries(&root.join("etc/containers/registries.conf.d")).chain(hosts);
    all.try_for_each(|path| delete_own(&path))
}

/// Makes containerd's files those for the registry and for the mirrors of `upstreams`. Returns the paths at which files of
/// somebody else stay.
///
/// # Errors
/// A file cannot be written or deleted.
pub fn keep_for_containerd(root: &Path, port: u16, upstreams: &[UpstreamRegistry]) -> io::Result<Vec<PathBuf>> {
    let mirrors = upstreams
        .iter()
        .map(|upstream| EngineFile::for_mirror(root, port, upstream));
    let wanted: Vec<_> = mirrors.chain([EngineFile::for_containerd(root, port)]).collect();
    for path in entries(&root.join(CONTAINERD_HOSTS)).map(|folder| folder.join(HOSTS_FILE)) {
        if !wanted.iter().any(|file| file.path == path) {
            delete_own(&path)?;
        }
    }
    let mut foreign = Vec::new();
    for file in wanted {
        if !file.write()? {
            foreign.push(file.path);
        }
    }
    Ok(foreign)
}

/// Returns the advice for a machine whose containerd may not read these files. Some versions have no default for the folder,
/// and some take a list of folders for one name.
pub fn containerd_advice(root: &Path) -> Option<String> {
    let config = fs::read_to_string(root.join(CONTAINERD_CONFIG));
    let is_installed = ["usr/bin", "usr/local/bin"]
        .iter()
        .any(|folder| root.join(folder).join("containerd").exists());
    let names_folder = |line: &str| {
        let (key, value) = line
            .split('#')
            .next()
            .unwrap_or_default()
            .split_once('=')
            .unwrap_or_default();
        key.trim() == "config_path" && value.trim().trim_matches(['"', '\'', '/']) == CONTAINERD_HOSTS
    };
    let is_set = config.as_ref().is_ok_and(|config| config.lines().any(names_folder));
    ((is_installed || config.is_ok()) && !is_set).then(|| {
        format!(
            "containerd may ignore /{CONTAINERD_HOSTS}: set config_path = \"/{CONTAINERD_HOSTS}\" in the section `registry` of \
             /{CONTAINERD_CONFIG}, and restart it"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_follow_the_declared_upstreams_and_those_of_others_stay() {
        let root = tempfile::tempdir().unwrap();
        let hosts = |name: &str| root.path().join(CONTAINERD_HOSTS).join(name).join(HOSTS_FILE);
        fs::create_dir_all(hosts("quay.io").parent().unwrap()).unwrap();
        fs::write(hosts("quay.io"), "mine").unwrap();
        let upstreams =
            ["docker.io", "quay.io", "http://r.lan:5000"].map(|text| UpstreamRegistry::parse(text).unwrap());
        assert_eq!(
            keep_for_containerd(root.path(), 5555, &upstreams).unwrap(),
            [hosts("quay.io")]
        );
        let expected = "server = \"https://registry-1.docker.io\"\n\n[host.\"http://localhost:5555\"]\n\
                        capabilities = [\"pull\", \"resolve\"]\n";
        assert_eq!(
            fs::read_to_string(hosts("docker.io")).unwrap(),
            format!("{MARK}{expected}")
        );
        keep_for_containerd(root.path(), 5555, &upstreams[2..]).unwrap();
        assert!(!hosts("docker.io").exists() && hosts("r.lan:5000").exists() && hosts("localhost:5555").exists());
        delete_all(root.path()).unwrap();
        let left: Vec<_> = entries(&root.path().join(CONTAINERD_HOSTS)).collect();
        assert_eq!(left, [hosts("quay.io").parent().unwrap()]);
        assert_eq!(fs::read(hosts("quay.io")).unwrap(), b"mine");
    }

    #[test]
    fn containerd_needs_advice_unless_its_configuration_names_the_folder() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(containerd_advice(root.path()), None);
        fs::create_dir_all(root.path().join("etc/containerd")).unwrap();
        for (config, is_advised) in [
            ("config_path = ''", true),
            ("# config_path = \"/etc/containerd/certs.d\"", true),
            ("  config_path = '/etc/containerd/certs.d' # ours", false),
        ] {
            fs::write(root.path().join(CONTAINERD_CONFIG), config).unwrap();
            assert_eq!(containerd_advice(root.path()).is_some(), is_advised, "{config}");
        }
    }
}

//! Decides which relative folders of a project are volumes.
//!
//! With Docker Compose, `./data` and `./data/in` are one piece of data, so here they are one volume. A volume that exists
//! keeps its folder whatever the file says today, because a service must not start without the data that it had.

use std::fmt;

use super::ComposeCluster;

/// A path relative to the folder of a Compose file, without `.`, and with `..` only at its start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelativePath(Vec<String>);

impl RelativePath {
    pub fn new(path: &str) -> Self {
        let mut names: Vec<String> = Vec::new();
        for name in path.split('/').filter(|name| !matches!(*name, "" | ".")) {
            if name == ".." && names.last().is_some_and(|last| last != "..") {
                names.pop();
            } else {
                names.push(name.to_owned());
            }
        }
        Self(names)
    }

    /// Returns the way from here down to `inner`; none if that is not this path or inside it.
    fn way_to(&self, inner: &Self) -> Option<String> {
        let rest = inner.0.strip_prefix(&*self.0)?;
        rest.iter().all(|name| name != "..").then(|| rest.join("/"))
    }

    /// Returns itself and the folders above it, nearest first.
    fn ancestors(&self) -> impl Iterator<Item = Self> {
        let all = (0..=self.0.len()).rev().map(|length| Self(self.0[..length].to_vec()));
        all.take_while(|outer| outer.way_to(self).is_some())
    }
}

impl fmt::Display for RelativePath {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.first().map(String::as_str) {
            None => out.write_str("."),
            Some("..") => out.write_str(&self.0.join("/")),
            Some(_) => write!(out, "./{}", self.0.join("/")),
        }
    }
}

/// Returns the name of a volume that stands for a path. Different paths have different names.
pub fn volume_of_path(project: &str, owner: &str, path: &str) -> String {
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    let digest = blake3::hash(format!("{owner}:{}", parts.join("/")).as_bytes()).to_hex();
    let last = parts.last().copied().unwrap_or_default();
    let last: String = last.chars().filter(char::is_ascii_alphanumeric).take(24).collect();
    format!("{project}_{last}_{}", &digest[..8])
}

/// The place of a relative folder in a volume.
pub struct FolderVolume {
    /// The name of the volume.
    pub name: String,
    /// The path of the folder that the volume stands for.
    pub root: String,
    /// The folder inside the volume; empty for all of it.
    pub subpath: String,
    /// An earlier `apply` has made the volume.
    pub exists: bool,
}

/// The mounts of relative folders in all services of a project.
pub struct RelativeFolders<'a> {
    project: &'a str,
    cluster: &'a ComposeCluster,
    /// Each path, and whether a service writes it.
    mounts: Vec<(RelativePath, bool)>,
}

impl<'a> RelativeFolders<'a> {
    pub const fn new(project: &'a str, cluster: &'a ComposeCluster) -> Self {
        let mounts = Vec::new();
        Self {
            project,
            cluster,
            mounts,
        }
    }

    /// Adds a mount. All of them have to be known before the first question.
    pub fn add(&mut self, source: &str, is_written: bool) {
        self.mounts.push((RelativePath::new(source), is_written));
    }

    /// Returns the outermost mounted folder around a path, if the mounts in there overlap and one of them writes.
    fn shared_root(&self, path: &RelativePath) -> Option<RelativePath> {
        let is_mounted = |outer: &RelativePath| self.mounts.iter().any(|(mounted, _)| mounted == outer);
        let root = path.ancestors().filter(is_mounted).last()?;
        let inside = || self.mounts.iter().filter(|(inner, _)| root.way_to(inner).is_some());
        (inside().count() > 1 && inside().any(|(_, is_written)| *is_written)).then(|| root.clone())
    }

    fn volume_at(&self, root: &str, subpath: String) -> FolderVolume {
        let name = volume_of_path(self.project, "", root);
        let exists = self.cluster.volumes.contains(&name);
        FolderVolume {
            name,
            root: root.to_owned(),
            subpath,
            exists,
        }
    }

    /// Returns true if a mounted folder overlaps with another mount, and one of them writes.
    pub fn is_shared(&self, source: &str) -> bool {
        self.shared_root(&RelativePath::new(source)).is_some()
    }

    /// Returns the volume of a mounted folder; none if the service gets a copy of it, which it cannot if it `needs_volume`.
    pub fn volume_of(&self, source: &str, needs_volume: bool) -> Option<FolderVolume> {
        // A volume may be named after a spelling such as `./a/../b`.
        let (path, own) = (RelativePath::new(source), self.volume_at(source, String::new()));
        let shared_root = self.shared_root(&path);
        if own.exists {
            return Some(own);
        }
        let inside = |root: RelativePath| self.volume_at(&root.to_string(), root.way_to(&path).unwrap_or_default());
        let existing = path.ancestors().map(inside).find(|volume| volume.exists);
        existing.or_else(|| shared_root.or_else(|| needs_volume.then(|| path.clone())).map(inside))
    }

    /// Returns a warning if a folder does not get the files that Docker Compose would share with it.
    pub fn separation(&self, source: &str, volume: Option<&FolderVolume>) -> Option<String> {
        let path = RelativePath::new(source);
        let root = self.shared_root(&path)?;
        let (own, outer) = (&volume?.name, self.volume_of(&root.to_string(), false)?.name);
        (*own != outer).then(|| {
            format!(
                "{source} keeps its own volume {own}, and is separate from the volume {outer} of {root}; to join them, \
                 copy its files there, and then delete the job and {own}"
            )
        })
    }
}

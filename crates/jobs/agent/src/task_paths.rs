//! The places in an allocation's folder that the paths in a job file mean.

use std::path::{Path, PathBuf};

use crate::task::TaskContext;

impl TaskContext {
    /// Returns a path of the job file, with `${…}` replaced, relative to the allocation's folder. As in Nomad, any other
    /// absolute path begins at the task's folder. The result may have `..`: open it by a `ConfinedFolder`.
    pub fn path_in_allocation(&self, path: &str) -> PathBuf {
        let path = PathBuf::from(self.interpolate(path));
        if let Ok(inside) = path.strip_prefix(&self.of.folder) {
            return inside.to_owned();
        }
        let relative = path.strip_prefix("/").unwrap_or(&path);
        let has_own_root = self.env.get("NOMAD_ALLOC_DIR").is_some_and(|folder| folder == "/alloc");
        if has_own_root && relative.starts_with("alloc") {
            return relative.to_owned();
        }
        Path::new(&self.spec.name).join(relative)
    }
}

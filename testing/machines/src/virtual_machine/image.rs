//! The kernel and the disk from which virtual machines boot.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::{Debian, MachineOutput, cache};

/// A Debian with its own kernel, systemd, udev, AppArmor and an SSH server.
pub struct MachineImage {
    /// The name of its folder in the cache, which has to change with its content.
    pub name: &'static str,
    /// The Debian that it extends.
    pub debian: Debian,
    /// The release of Debian whose kernel it has.
    pub kernel_release: &'static str,
    /// The further packages.
    pub packages: &'static [&'static str],
}

impl MachineImage {
    /// Returns its folder. That is made once, which takes a few minutes and a mirror of Debian.
    pub fn folder(&self) -> Result<PathBuf> {
        let folder = cache()?.join(format!("virtual-{}", self.name));
        if folder.is_dir() {
            return Ok(folder);
        }
        let debian = self.debian.folder()?;
        eprintln!("making the image of a virtual machine in {}", folder.display());
        let unfinished = tempfile::tempdir_in(cache()?).context("cannot create a folder in the cache")?;
        let mut script = Command::new("bash");
        script.args(["-c", include_str!("image.sh"), "image.sh"]).arg(debian);
        script.args([self.debian.release, self.kernel_release]);
        script.arg(unfinished.path()).args(self.packages);
        MachineOutput::of(&mut script, "")?.of_success("making the image")?;
        fs::rename(unfinished.keep(), &folder).with_context(|| format!("cannot create {}", folder.display()))?;
        Ok(folder)
    }
}

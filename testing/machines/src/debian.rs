//! The files of a Debian, from which machines boot.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::{MachineOutput, cache};

/// A Debian with nothing but its essential packages and a few more.
pub struct Debian {
    /// The name of its folder in the cache, which has to change with its packages.
    pub name: &'static str,
    /// The release, such as `bookworm`.
    pub release: &'static str,
    /// The further packages, separated by commas.
    pub packages: &'static str,
}

impl Debian {
    /// One that can only boot.
    pub const BARE: Self = Self {
        name: "debian",
        release: "bookworm",
        packages: "systemd-sysv",
    };

    /// Returns its folder. That is made once, which takes a few minutes and a mirror of Debian.
    pub fn folder(&self) -> Result<PathBuf> {
        let cache = cache()?;
        let folder = cache.join(format!("{}-{}", self.name, self.release));
        if folder.is_dir() {
            return Ok(folder);
        }
        fs::create_dir_all(&cache).with_context(|| format!("cannot create {}", cache.display()))?;
        let unfinished = cache.join(format!("{}-{}", self.name, std::process::id()));
        eprintln!("bootstrapping Debian in {}", folder.display());
        let mut bootstrap = Command::new("debootstrap");
        bootstrap.args([
            "--variant=minbase",
            &format!("--include={}", self.packages),
            self.release,
        ]);
        let output = MachineOutput::of(bootstrap.arg(&unfinished), "")?;
        if !output.is_success {
            let _ = fs::remove_dir_all(&unfinished);
            bail!(
                "debootstrap failed: {}",
                output.printed.lines().last().unwrap_or_default()
            );
        }
        fs::rename(&unfinished, &folder).with_context(|| format!("cannot create {}", folder.display()))?;
        Ok(folder)
    }
}

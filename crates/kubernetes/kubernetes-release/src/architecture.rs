//! The processor architectures for which all parts of a release are published.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Number of the first bytes of a program that name its architecture.
pub(crate) const HEADER_BYTES: usize = 20;

/// A processor architecture, by its name in Go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReleaseArchitecture {
    /// x86-64.
    Amd64,
    /// 64-bit ARM.
    Arm64,
}

/// The name of another architecture.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("revoada installs Kubernetes on amd64 and arm64, not on {0}")]
pub struct UnsupportedArchitecture(pub String);

impl ReleaseArchitecture {
    pub(crate) const ALL: [Self; 2] = [Self::Amd64, Self::Arm64];

    /// Returns that of this machine's kernel, which is what runs the programs.
    pub fn of_this_machine() -> Result<Self, UnsupportedArchitecture> {
        rustix::system::uname().machine().to_string_lossy().parse()
    }

    /// Returns the reason why this machine cannot run its programs, with the remedy; none if it can.
    pub fn obstacle_here(self) -> Option<String> {
        let here = match Self::of_this_machine() {
            Ok(here) if here == self => return None,
            Ok(here) => here.to_string(),
            Err(UnsupportedArchitecture(here)) => here,
        };
        Some(format!(
            "this machine is {here}, and the cluster's Kubernetes is for {self}, so it runs no Pods and no control \
             plane: remove it with `revoada leave`, and join an {self} machine"
        ))
    }

    /// Returns true if these first bytes of a file are those of a program for another architecture (elf(5), `e_machine`).
    pub(crate) fn excludes(self, header: &[u8]) -> bool {
        let machine: u16 = match self {
            Self::Amd64 => 62,
            Self::Arm64 => 183,
        };
        header.starts_with(b"\x7fELF") && header.get(HEADER_BYTES - 2..HEADER_BYTES) != Some(&machine.to_le_bytes())
    }
}

impl FromStr for ReleaseArchitecture {
    type Err = UnsupportedArchitecture;

    fn from_str(name: &str) -> Result<Self, UnsupportedArchitecture> {
        match name {
            "amd64" | "x86_64" => Ok(Self::Amd64),
            "arm64" | "aarch64" => Ok(Self::Arm64),
            other => Err(UnsupportedArchitecture(other.to_owned())),
        }
    }
}

impl fmt::Display for ReleaseArchitecture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        })
    }
}

//! The processor of virtual machines: KVM or emulation, and the speed of their clocks.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};

use super::{MachineImage, QEMU};
use crate::MachineOutput;

/// Time limit for a kernel to boot and switch off again under KVM, in seconds.
const KVM_TRIAL_LIMIT_S: &str = "10";

/// The way in which the virtual machines of one test run. They share it, so that their dates agree.
#[derive(Debug, Clone, Copy)]
pub enum Processor {
    /// At the host's speed.
    Kvm,
    /// In software, many times slower.
    Emulated {
        /// The factor by which the machines' clocks run slower than the host's. That stretches every timeout in them.
        slowdown: u32,
        /// The time at which their dates were the host's.
        since: SystemTime,
    },
}

impl Processor {
    /// Returns KVM if the kernel of `image` boots under it, and otherwise emulation with this slowdown.
    ///
    /// A device `/dev/kvm` proves nothing: in some clouds, only a special kernel boots under it.
    pub fn choose(image: &MachineImage, slowdown: u32) -> Result<Self> {
        Ok(match boots_under_kvm(&image.folder()?)? {
            true => Self::Kvm,
            false => Self::Emulated {
                slowdown,
                since: SystemTime::now(),
            },
        })
    }

    /// The arguments of QEMU.
    pub(super) fn arguments(self) -> [&'static str; 4] {
        match self {
            Self::Kvm => ["-accel", "kvm", "-cpu", "host"],
            // In Debian 12's QEMU 7.2, `cmpxchg16b` can corrupt the flags. An interrupt right after it then panics the kernel.
            Self::Emulated { .. } => ["-accel", "tcg", "-cpu", "Westmere,vendor=GenuineIntel,+rdrand,-cx16"],
        }
    }

    /// The words for the command line of a kernel that boots now.
    pub(super) fn kernel_words(self) -> Result<String> {
        let Self::Emulated { slowdown, since } = self else {
            return Ok(String::new());
        };
        // With random addresses, QEMU translates a program again at each start.
        let mut words = "norandmaps mitigations=off no_timer_check tsc=reliable clocksource=tsc".to_owned();
        // The emulated time stamp counter is the host's. A kernel that takes it for faster than it is has a slow clock.
        words += &format!(" tsc_early_khz={:.0}", host_mhz()? * 1000.0 * f64::from(slowdown));
        if slowdown > 1 {
            let date = since.duration_since(UNIX_EPOCH)? + since.elapsed()? / slowdown;
            words += &format!(" systemd.clock_usec={}", date.as_micros());
        }
        Ok(words)
    }
}

fn boots_under_kvm(image: &Path) -> Result<bool> {
    let mut trial = Command::new("timeout");
    trial.args(["--signal=KILL", KVM_TRIAL_LIMIT_S, QEMU]);
    trial.args(Processor::Kvm.arguments());
    trial.args(["-machine", "q35", "-m", "256", "-nodefaults", "-display", "none"]);
    trial.args(["-kernel", "kernel", "-initrd", "initrd"]);
    trial.args(["-append", "rdinit=/bin/busybox -- poweroff -f"]);
    Ok(MachineOutput::of(trial.current_dir(image), "")?.is_success)
}

fn host_mhz() -> Result<f64> {
    let processors = fs::read_to_string("/proc/cpuinfo").context("cannot read /proc/cpuinfo")?;
    let line = processors.lines().find(|line| line.starts_with("cpu MHz"));
    let mhz = line.and_then(|line| line.split_once(':')?.1.trim().parse().ok());
    mhz.context("/proc/cpuinfo names no frequency")
}

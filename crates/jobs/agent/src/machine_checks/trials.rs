//! The list of trials. Another one needs only an entry here.

use std::process::Stdio;

use futures::future::BoxFuture;
use revoada_core::error::ErrorChain;
use revoada_holder::rules_trial;
use revoada_mirror_engine::{CopyEngine, EngineError};
use revoada_scheduler::{MachineCheck, MachineCheckState};

use crate::settings::{AgentRole, AgentSettings};

/// A check that holds for a boot and a program once it has passed.
pub(super) struct MachineTrial {
    /// The name of its check.
    pub name: &'static str,
    /// Returns the reason why a node does not run it.
    pub skipped: fn(&AgentSettings) -> Option<&'static str>,
    /// Runs it. It must leave nothing behind, also if it is dropped or the node is killed.
    pub run: fn(&AgentSettings) -> BoxFuture<'_, MachineCheck>,
}

pub(super) static TRIALS: [MachineTrial; 3] = [
    MachineTrial {
        name: MachineCheck::MODULES,
        skipped: |settings| (settings.role == AgentRole::Volumes).then_some("Kubernetes has its own network"),
        run: |settings| Box::pin(set_rules(settings)),
    },
    MachineTrial {
        name: MachineCheck::MOUNT,
        skipped: without_mirrors,
        run: |settings| Box::pin(mount_volume(settings)),
    },
    MachineTrial {
        name: MachineCheck::FREEZER,
        skipped: without_mirrors,
        run: |_| Box::pin(freeze_group()),
    },
];

fn without_mirrors(settings: &AgentSettings) -> Option<&'static str> {
    match settings.mirror_key {
        None => Some("an untrusted node holds no copies of mirrored volumes"),
        Some(_) if !rustix::process::geteuid().is_root() => Some("mirrored volumes need a node that runs as root"),
        Some(_) => None,
    }
}

async fn freeze_group() -> MachineCheck {
    const REMEDY: &str = "mount /sys/fs/cgroup writable, with cgroup v2 or the freezer of v1; until then, a service with a \
                          mirrored volume needs half a minute to fail over from here";
    let name = MachineCheck::FREEZER;
    match revoada_system::task::blocking(crate::mirrors::guard::run_trial).await {
        Ok(()) => MachineCheck::new(name, MachineCheckState::Passed, "containers can be frozen"),
        Err(error) => MachineCheck::failed(name, format!("cannot freeze a cgroup: {error}"), REMEDY),
    }
}

async fn set_rules(settings: &AgentSettings) -> MachineCheck {
    const REMEDY: &str = "run `modprobe -a nf_tables nft_chain_nat nft_nat nft_ct nft_numgen nft_reject_inet`; if the \
                          kernel was upgraded since the boot, reboot";
    let name = MachineCheck::MODULES;
    let mut helper = tokio::process::Command::new(&settings.program);
    helper.args(["task", "rules-trial"]).env_clear().current_dir("/");
    let output = match helper.stdin(Stdio::null()).kill_on_drop(true).output().await {
        Ok(output) => output,
        Err(error) => {
            let detail = format!("cannot run {}: {error}", settings.program.display());
            return MachineCheck::failed(name, detail, "install revoada again, and restart the node");
        }
    };
    let message = String::from_utf8_lossy(output.stderr.trim_ascii());
    match output.status.code() {
        Some(0) => MachineCheck::new(
            name,
            MachineCheckState::Passed,
            "nftables accepts the rules of containers",
        ),
        Some(code) if code == i32::from(rules_trial::NOT_PERMITTED) => {
            MachineCheck::new(name, MachineCheckState::Skipped, message)
        }
        Some(_) => MachineCheck::failed(name, message, REMEDY),
        None => MachineCheck::failed(name, format!("the trial ended with {}", output.status), REMEDY),
    }
}

async fn mount_volume(settings: &AgentSettings) -> MachineCheck {
    const REMEDY: &str = "`dmesg` may show the cause; the kernel needs the modules fuse, loop and ext4, and a node in a \
                          container needs the right to mount";
    let name = MachineCheck::MOUNT;
    match CopyEngine::new(&settings.program, &settings.folder).run_trial().await {
        Ok(()) => MachineCheck::new(name, MachineCheckState::Passed, "a mirrored volume can be mounted"),
        Err(EngineError::Unsupported { need, remedy }) => {
            MachineCheck::failed(name, format!("mirrored volumes need {need}"), remedy)
        }
        Err(error) => MachineCheck::failed(name, ErrorChain(&error).to_string(), REMEDY),
    }
}

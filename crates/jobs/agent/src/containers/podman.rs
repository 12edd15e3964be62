//! Gives a container of podman the defaults that it would have under Docker.
//!
//! A job runs on whichever engine its node has, and most files were written for Docker. Rejected: leaving each engine its own
//! defaults, with which a job works on one node and fails on the next.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path};
use std::sync::Arc;

use super::arguments::EngineFlags;
use super::engine::{CHANGE_TIME, EngineClient};
use super::images::PresentImage;
use super::options::ContainerOptions;
use super::{blocking, host_gateway, invalid, mounts, task_files, unwritable};
use crate::driver::TaskSetupError;
use crate::task::TaskContext;

/// The default capabilities of Docker that podman lacks, apart from `MKNOD`, which the drivers drop.
const CAPABILITIES: [&str; 2] = ["AUDIT_WRITE", "NET_RAW"];
/// The shared memory of a container.
const SHARED_MEMORY: &str = "/dev/shm";
/// The most missing folders of a working directory that are created.
const MISSING_FOLDERS_MAX: usize = 16;

/// Adds the flags for Docker's defaults to those of a task.
pub(super) async fn add_defaults(
    engine: &Arc<EngineClient>,
    task: &TaskContext,
    image: &PresentImage,
    flags: &mut EngineFlags,
) -> Result<(), TaskSetupError> {
    let options = ContainerOptions(&task.spec.config);
    let user = flags.values("user").last().unwrap_or(&image.user);
    let is_root = matches!(user.split(':').next(), Some("" | "0" | "root"));
    // podman gives an added capability to any user, and Docker gives its defaults only to root.
    if is_root && !options.flag("privileged").map_err(invalid)? {
        let dropped: Vec<String> = flags.values("cap-drop").map(str::to_uppercase).collect();
        for name in CAPABILITIES {
            if !dropped
                .iter()
                .any(|other| [name, "ALL"].contains(&other.trim_start_matches("CAP_")))
            {
                flags.set("cap-add", name);
            }
        }
    }
    if engine.limits("pids") && flags.values("pids-limit").next().is_none() {
        flags.set("pids-limit", "-1");
    }
    let is_foreign =
        |network: &str| network == "host" || network.starts_with("container:") || network.starts_with("ns:");
    if !flags.values("network").any(is_foreign) {
        allow_low_ports(flags);
        if !is_root {
            allow_ping(engine, flags);
        }
    }
    if options.flag("readonly_rootfs").map_err(invalid)? {
        keep_shared_memory_writable(engine, task, flags).await?;
    }
    host_gateway::resolve(engine, task, flags).await
}

fn set_sysctl(flags: &mut EngineFlags, name: &str, value: &str) {
    if !flags.values("sysctl").any(|given| given.starts_with(name)) {
        flags.set("sysctl", &format!("{name}={value}"));
    }
}

/// Lets every user listen on every port of a new network.
pub(crate) fn allow_low_ports(flags: &mut EngineFlags) {
    set_sysctl(flags, "net.ipv4.ip_unprivileged_port_start", "0");
}

/// Lets every group send echo requests in a new network. The kernel refuses that range in a user namespace.
pub(crate) fn allow_ping(engine: &EngineClient, flags: &mut EngineFlags) {
    let maps_users = ["userns", "uidmap", "gidmap"].map(|flag| flags.values(flag).next().is_some());
    if !engine.is_rootless && !maps_users.contains(&true) {
        set_sysctl(flags, "net.ipv4.ping_group_range", "0 2147483647");
    }
}

/// Mounts the shared memory explicitly. podman 5 makes its own mount read-only along with `/tmp` and `/run`.
async fn keep_shared_memory_writable(
    engine: &EngineClient,
    task: &TaskContext,
    flags: &mut EngineFlags,
) -> Result<(), TaskSetupError> {
    let targets = mounts::targets(task).map_err(invalid)?;
    let mode = flags.values("ipc").last().unwrap_or_default().to_owned();
    if mode == "none"
        || targets
            .iter()
            .any(|target| Path::new(SHARED_MEMORY).starts_with(target))
    {
        return Ok(());
    }
    let source = match mode.strip_prefix("container:") {
        Some(owner) => {
            let question = ["container", "inspect", "--format={{.StaticDir}}", "--", owner];
            let folder = engine.ask(&question).await;
            Path::new(&folder.map_err(|error| error.during("find the group's shared memory"))?).join("shm")
        }
        None if mode == "host" => SHARED_MEMORY.into(),
        None => {
            let size = flags.values("shm-size").last().unwrap_or("64m").to_lowercase();
            // The kernel takes `64m`, and the engines also `64mb`.
            let size = size.trim_end_matches(['b', 'i']);
            if !size.chars().all(|c| c.is_ascii_alphanumeric()) {
                return Err(invalid(format!(
                    "shm_size is {size:?}; use a whole number, such as 128m"
                )));
            }
            flags.0.retain(|flag| !flag.starts_with("--shm-size="));
            flags.set(
                "tmpfs",
                &format!("{SHARED_MEMORY}:rw,nosuid,nodev,noexec,mode=1777,size={size}"),
            );
            return Ok(());
        }
    };
    mounts::add_own(&source, SHARED_MEMORY, false, flags).map_err(invalid)
}

/// Creates the working directory in a container that has not started, if its image lacks it.
///
/// podman has no flag for that. A copy of an empty folder creates a missing folder, and leaves one that exists as it is.
pub(super) async fn create_working_directory(
    engine: &EngineClient,
    task: &TaskContext,
    image: &PresentImage,
    container: &str,
) -> Result<(), TaskSetupError> {
    let options = ContainerOptions(&task.spec.config);
    let given = options.text("working_dir").map_err(invalid)?;
    let Some(directory) = given.or(options.text("work_dir").map_err(invalid)?) else {
        return Ok(());
    };
    let directory = Path::new(&directory);
    let mut mounted = mounts::targets(task).map_err(invalid)?;
    mounted.extend(image.data_folders.iter().map(Into::into));
    // Inside a mount, the container's runtime creates it.
    if !directory.is_absolute()
        || directory.components().any(|step| step == Component::ParentDir)
        || mounted.iter().any(|target| directory.starts_with(target))
    {
        return Ok(());
    }
    let empty = task_files(task).join("empty");
    let source = format!("{}/.", empty.display());
    blocking(move || {
        let made = std::fs::create_dir_all(&empty);
        made.and_then(|()| std::fs::set_permissions(&empty, Permissions::from_mode(0o755)))
            .map_err(unwritable)
    })
    .await?;
    // If no copy succeeds, the start of the container fails with podman's reason.
    let folders = directory.ancestors().filter(|folder| folder.parent().is_some());
    let targets = folders.map(|folder| format!("{container}:{}", folder.display()));
    let copy = |target: String| engine.command(&["cp", "--archive=false", &source, &target]);
    let copies: Vec<_> = targets.take(MISSING_FOLDERS_MAX).map(copy).collect();
    for (index, command) in copies.iter().enumerate() {
        match engine.call(command, CHANGE_TIME).await {
            Err(error) if error.is_timeout => return Err(error.during("create the working directory")),
            // Its parent may be missing too.
            Err(_) => {}
            Ok(_) => {
                for below in copies[..index].iter().rev() {
                    drop(engine.call(below, CHANGE_TIME).await);
                }
                break;
            }
        }
    }
    Ok(())
}

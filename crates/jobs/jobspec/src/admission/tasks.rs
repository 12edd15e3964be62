//! Validates a task, with its templates and artifacts.
//!
//! Paths are checked as they are written, for an early message. The node checks them again with `${…}` and links resolved.

use std::collections::BTreeSet;

use revoada_scheduler::{JobSpec, TaskArtifact, TaskGroup, TaskSpec, TaskTemplate};
use serde_json::Value;

use super::validate::{check_placement, check_restart, refuse_block};
use super::{JobFindings, drivers, escapes, is_zero, items};

/// The longest name of a task. The names of its log files begin with it.
const TASK_NAME_BYTES_MAX: usize = 200;

const SIGNALS: &str = "ABRT ALRM BUS CHLD CONT FPE HUP ILL INT IO IOT KILL PIPE PROF PWR QUIT SEGV STOP SYS TERM TRAP TSTP \
                       TTIN TTOU URG USR1 USR2 VTALRM WINCH XCPU XFSZ";

pub(super) fn check_task(task: &TaskSpec, fields: &Value, group: &TaskGroup, job: &JobSpec, found: &mut JobFindings) {
    check_name(&task.name, found);
    drivers::check_driver(task, found);
    check_unsupported(task, fields, found);
    check_resources(task, group, found);
    check_restart(&task.restart_policy, found);
    check_placement(&task.constraints, &task.affinities, &[], job, found);
    if !(matches!(&*task.driver, "docker" | "podman") && is_engine_signal(&task.kill_signal)) {
        check_signal(&task.kill_signal, found);
    }
    for (name, value) in &task.env {
        found.require(
            !name.is_empty() && !name.contains(['=', '\0']) && !value.contains('\0'),
            format_args!("Environment variable {name:?} has an invalid name or a null character"),
        );
    }
    if let Some(hook) = task.lifecycle.as_ref().map(|lifecycle| lifecycle.hook.as_str()) {
        found.require(
            matches!(hook, "prestart" | "poststart" | "poststop"),
            format_args!("Lifecycle validation failed: invalid hook: {hook}"),
        );
    }
    if let Some(payload) = &task.dispatch_payload {
        found.require(
            !escapes(&format!("local/{}", payload.file)),
            format_args!("Dispatch Payload validation failed: destination escapes allocation directory"),
        );
    }
    for (at, mount) in (1..).zip(&task.volume_mounts) {
        let volume = &mount.volume;
        found.require(
            group.volumes.contains_key(volume),
            format_args!("Volume Mount ({at}) references undefined volume {volume:?}"),
        );
        found.require(
            !mount.destination.is_empty() && !mount.destination.split('/').any(|part| part == ".."),
            format_args!("Volume Mount ({at}) must have a destination without \"..\""),
        );
    }
    for (at, artifact) in (1..).zip(&task.artifacts) {
        found.within(format_args!("Artifact {at} validation failed: "), &mut |found| {
            check_artifact(artifact, found)
        });
    }
    let mut destinations = BTreeSet::new();
    for (at, template) in (1..).zip(&task.templates) {
        found.within(format_args!("Template {at} validation failed: "), &mut |found| {
            check_template(template, found)
        });
        found.require(
            destinations.insert(&template.dest_path),
            format_args!("Template {at} has same destination as another"),
        );
    }
}

/// Checks a task's name, which is the name of its folder beside `alloc`.
fn check_name(name: &str, found: &mut JobFindings) {
    found.require(
        !name.contains(['/', '\\']),
        format_args!("Task name cannot include slashes"),
    );
    found.require(
        !name.contains(char::is_control),
        format_args!("Task name cannot include null or control characters"),
    );
    found.require(
        !matches!(name, "." | ".." | "alloc"),
        format_args!("Task name cannot be {name:?}"),
    );
    found.require(
        name.len() <= TASK_NAME_BYTES_MAX,
        format_args!("Task name is longer than {TASK_NAME_BYTES_MAX} bytes"),
    );
}

fn check_unsupported(task: &TaskSpec, fields: &Value, found: &mut JobFindings) {
    refuse_block(fields, "Vault", "vault", found);
    refuse_block(fields, "CSIPluginConfig", "csi_plugin (CSI)", found);
    refuse_block(&fields["Resources"], "Devices", "device", found);
    found.require(
        is_zero(&fields["Kind"]),
        format_args!("kind needs connect, which is not supported by revoada"),
    );
    let name = &task.name;
    let any = |list: &str, has: &dyn Fn(&Value) -> bool| items(&fields[list]).iter().any(has);
    for (is_set, option) in [
        // The example of `nomad job init` has this block, and runs without a token.
        (!fields["Identity"].is_null(), "identity (a task gets no token)"),
        (!is_zero(&fields["ScalingPolicies"]), "scaling"),
        (!is_zero(&fields["Resources"]["IOPS"]), "iops"),
        (!is_zero(&fields["Resources"]["DiskMB"]), "disk"),
        (fields["RestartPolicy"]["RenderTemplates"] == true, "render_templates"),
        (
            any("Templates", &|template| !template["Wait"].is_null()),
            "a template's wait",
        ),
    ] {
        if is_set {
            found.warn(format_args!("Task {name:?}: {option} has no effect"));
        }
    }
    let has_special_bits = |perms: &str| u32::from_str_radix(perms, 8).is_ok_and(|mode| mode > 0o777);
    if task.templates.iter().any(|template| has_special_bits(&template.perms)) {
        found.warn(format_args!(
            "Task {name:?} cannot start: nodes refuse a template whose perms are above 777 (setuid, setgid or sticky)"
        ));
    }
    if !task.resources.networks.is_empty() {
        found.warn(format_args!(
            "Task {name:?}: task network resources have been deprecated as of Nomad 0.12.0. \
             Please configure networking via group network block."
        ));
    }
}

fn check_resources(task: &TaskSpec, group: &TaskGroup, found: &mut JobFindings) {
    let (resources, logs) = (&task.resources, &task.log_config);
    let (memory, most) = (resources.memory_mb, resources.memory_max_mb);
    match (resources.cpu_mhz, resources.cores) {
        (0, 0) => found.refuse(format_args!("minimum CPU value is 1; got 0")),
        (1.., 1..) => found.refuse(format_args!(
            "Task can only ask for 'cpu' or 'cores' resource, not both."
        )),
        _ => {}
    }
    found.require(memory >= 10, format_args!("minimum MemoryMB value is 10; got {memory}"));
    found.require(
        most <= 0 || most.unsigned_abs() >= memory,
        format_args!("MemoryMaxMB value ({most}) should be larger than MemoryMB value ({memory})"),
    );
    found.require(logs.max_files >= 1, format_args!("minimum number of files is 1; got 0"));
    found.require(
        logs.max_file_size_mb >= 1,
        format_args!("minimum file size is 1MB; got 0"),
    );
    let (needed, disk) = (
        u64::from(logs.max_files) * logs.max_file_size_mb,
        group.ephemeral_disk.size_mb,
    );
    found.require(
        logs.disabled || needed < disk,
        format_args!("log storage ({needed} MB) must be less than requested disk capacity ({disk} MB)"),
    );
}

/// Returns true for the further signals that container engines take: numbers, and those for real time.
fn is_engine_signal(signal: &str) -> bool {
    let name = signal.to_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    let is_number = |text: &str, most: u8| (1..=most).any(|number| number.to_string() == text);
    is_number(signal, 64)
        || matches!(name, "RTMIN" | "RTMAX")
        || name.strip_prefix("RTMIN+").is_some_and(|offset| is_number(offset, 15))
        || name.strip_prefix("RTMAX-").is_some_and(|offset| is_number(offset, 14))
}

fn check_signal(signal: &str, found: &mut JobFindings) {
    let name = signal.to_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    found.require(
        signal.is_empty() || SIGNALS.split(' ').any(|known| known == name),
        format_args!("invalid signal {signal:?}; use a name such as SIGTERM"),
    );
}

fn check_artifact(artifact: &TaskArtifact, found: &mut JobFindings) {
    found.require(
        !artifact.getter_source.is_empty(),
        format_args!("source must be specified"),
    );
    let mode = artifact.getter_mode.as_str();
    found.require(
        matches!(mode, "any" | "file" | "dir"),
        format_args!("invalid artifact mode {mode:?}; must be one of: any, file, dir"),
    );
    found.require(
        !escapes(&artifact.relative_dest),
        format_args!("destination escapes allocation directory"),
    );
    let Some(checksum) = artifact
        .getter_options
        .get("checksum")
        .filter(|checksum| !checksum.contains("${"))
    else {
        return;
    };
    let Some((kind, digest)) = checksum.trim().split_once(':') else {
        return found.refuse(format_args!(
            "checksum must be given as \"type:value\"; got {checksum:?}"
        ));
    };
    let digits = match kind {
        "md5" => 32,
        "sha1" => 40,
        "sha256" => 64,
        "sha512" => 128,
        _ => return found.refuse(format_args!("unsupported checksum type: {kind}")),
    };
    found.require(
        digest.len() == digits && digest.bytes().all(|digit| digit.is_ascii_hexdigit()),
        format_args!("invalid {kind} checksum: it must have {digits} hexadecimal digits"),
    );
}

fn check_template(template: &TaskTemplate, found: &mut JobFindings) {
    found.require(
        !template.source_path.is_empty() || !template.embedded_tmpl.is_empty(),
        format_args!("Must specify a source path or have an embedded template"),
    );
    found.require(
        !template.dest_path.is_empty(),
        format_args!("Must specify a destination for the template"),
    );
    found.require(
        !escapes(&template.dest_path),
        format_args!("destination escapes allocation directory"),
    );
    found.require(
        !escapes(&template.source_path),
        format_args!("source escapes allocation directory"),
    );
    match template.change_mode.as_str() {
        "noop" | "restart" => {}
        "signal" => {
            check_signal(&template.change_signal, found);
            found.require(
                !template.envvars,
                format_args!("cannot use signals with env var templates"),
            );
        }
        "script" => found.require(
            template
                .change_script
                .as_ref()
                .is_some_and(|script| !script.command.is_empty()),
            format_args!("must specify change script configuration value when change mode is script"),
        ),
        _ => found.refuse(format_args!(
            "Invalid change mode. Must be one of the following: noop, signal, script, restart"
        )),
    }
    let perms = &template.perms;
    found.require(
        u32::from_str_radix(perms, 8).is_ok_and(|mode| mode <= 0o7777),
        format_args!("Failed to parse {perms:?} as octal"),
    );
}

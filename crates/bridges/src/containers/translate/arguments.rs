//! Arguments of the container engine for a Pod's network and for each of its containers.
//!
//! The first container of a Pod only holds the network that the others join, so that each of them can end and start
//! again without a change of the address. Rejected: podman's own pods. Docker has none, and their parts cannot be units
//! that systemd starts in the order of init containers.

use revoada_core::declaration::ContainerRuntime;
use revoada_core::quantity::{thousandths, whole};
use revoada_core::resource::ResourceRef;

use super::environment::ContainerEnvironment;
use super::problems::ManifestProblems;
use super::setting::TranslationContext;
use super::spec::{ContainerPort, ContainerSpec, PodSpec, PullPolicy, SeccompKind, SeccompProfile};
use crate::containers::pause;

/// Label with the Pod that a container belongs to: `NAMESPACE/NAME`.
pub(crate) const POD_LABEL: &str = "io.revoada.pod";
/// Label with the name of a container in its Pod; the one that holds the network has none.
pub(crate) const CONTAINER_LABEL: &str = "io.revoada.container";
/// Label with the backend that owns a container, identified by its folder.
pub(crate) const OWNER_LABEL: &str = "io.revoada.owner";

/// Returns the engine's `run` command, up to the options that all containers have in common.
fn run(setting: &TranslationContext, name: &str, pod: &ResourceRef, pull: &str) -> Vec<String> {
    let mut arguments = vec!["run".to_owned(), format!("--name={name}"), "--detach".to_owned()];
    if setting.engine.runtime == ContainerRuntime::Podman {
        // The container stays in the unit's own cgroup, and conmon notifies systemd.
        arguments.extend(["--replace", "--sdnotify=conmon", "--cgroups=split"].map(str::to_owned));
    }
    arguments.push(format!("--pull={pull}"));
    arguments.push(format!("--label={OWNER_LABEL}={}", setting.owner()));
    arguments.push(format!("--label={POD_LABEL}={}/{}", pod.namespace, pod.name));
    arguments
}

/// Returns the arguments for the container that holds the network.
pub(super) fn infra(
    spec: &PodSpec,
    pod: &ResourceRef,
    name: &str,
    setting: &TranslationContext,
    findings: &mut ManifestProblems,
) -> Vec<String> {
    let mut arguments = run(setting, name, pod, "never");
    if spec.host_network {
        arguments.push("--network=host".to_owned());
        if spec.hostname.is_some() {
            let why = "with hostNetwork a Pod uses the host's name";
            findings.warnings.push(format!("spec.hostname has no effect: {why}"));
        }
    } else {
        arguments.extend(setting.network.iter().map(|network| format!("--network={network}")));
        arguments.push(format!("--hostname={}", host_name(spec, pod)));
    }
    for alias in &spec.host_aliases {
        let names = alias.hostnames.iter();
        arguments.extend(names.map(|name| format!("--add-host={name}:{}", alias.ip)));
    }
    let dns = &spec.dns_config;
    arguments.extend(dns.nameservers.iter().map(|server| format!("--dns={server}")));
    arguments.extend(dns.searches.iter().map(|domain| format!("--dns-search={domain}")));
    arguments.extend(dns.options.iter().map(|option| match &option.value {
        Some(value) => format!("--dns-option={}:{value}", option.name),
        None => format!("--dns-option={}", option.name),
    }));
    ports(spec, &mut arguments, findings);
    for (index, sysctl) in spec.security_context.sysctls.iter().enumerate() {
        let (field, is_shared) = if sysctl.name.starts_with("net.") {
            ("hostNetwork", spec.host_network)
        } else {
            ("hostIPC", spec.host_ipc)
        };
        if is_shared {
            let why = format_args!("would affect the host because {field} is set: set the sysctl on the host instead");
            findings.refuse(&format!("spec.securityContext.sysctls[{index}]"), why);
        }
        if !sysctl.value.is_empty() {
            arguments.push(format!("--sysctl={}={}", sysctl.name, sysctl.value));
        }
    }
    arguments.push(if spec.host_ipc { "--ipc=host" } else { "--ipc=shareable" }.to_owned());
    arguments.push(pause::IMAGE.to_owned());
    arguments
}

fn host_name<'a>(spec: &'a PodSpec, pod: &'a ResourceRef) -> &'a str {
    let name = spec.hostname.as_deref().unwrap_or(&pod.name);
    // Linux allows 64 bytes, Kubernetes 63.
    name.get(..63).unwrap_or(name).trim_end_matches(['-', '.'])
}

/// Publishes ports on the machine. Init containers share the network of the others, so a port may be listed twice.
fn ports(spec: &PodSpec, arguments: &mut Vec<String>, findings: &mut ManifestProblems) {
    let kinds = [
        ("initContainers", &spec.init_containers),
        ("containers", &spec.containers),
    ];
    for (kind, containers) in kinds {
        for (at, container) in containers.iter().enumerate() {
            for (index, port) in container.ports.iter().enumerate() {
                let path = format!("spec.{kind}[{at}].ports[{index}]");
                if let Some(published) = publish(port, &path, spec.host_network, findings)
                    && !arguments.contains(&published)
                {
                    arguments.push(published);
                }
            }
        }
    }
}

/// Returns the argument that publishes a port; none with the host's network, and without a host port.
fn publish(port: &ContainerPort, path: &str, host_network: bool, findings: &mut ManifestProblems) -> Option<String> {
    let container_port = port.container_port;
    if container_port == 0 {
        findings.refuse(&format!("{path}.containerPort"), "must be a number from 1 to 65535");
    }
    let protocol = match port.protocol.as_deref() {
        None | Some("TCP") => "tcp",
        Some("UDP") => "udp",
        Some("SCTP") => "sctp",
        Some(_) => {
            findings.refuse(&format!("{path}.protocol"), "must be TCP, UDP or SCTP");
            return None;
        }
    };
    let host_port = port.host_port.filter(|port| *port > 0)?;
    if host_network {
        if host_port != container_port {
            findings.refuse(
                &format!("{path}.hostPort"),
                "must match containerPort when hostNetwork is true",
            );
        }
        return None;
    }
    let address = match port.host_ip.as_deref() {
        None | Some("") => String::new(),
        Some(address) if address.contains(':') => format!("[{address}]:"),
        Some(address) => format!("{address}:"),
    };
    Some(format!("--publish={address}{host_port}:{container_port}/{protocol}"))
}

/// Names that identify a container and its Pod to the container engine.
#[derive(Clone, Copy)]
pub(super) struct ContainerIdentity<'a> {
    /// The Pod that the container belongs to.
    pub(super) pod: &'a ResourceRef,
    /// Name of the container in the engine.
    pub(super) name: &'a str,
    /// Name of the container that holds the Pod's network.
    pub(super) infra: &'a str,
}

/// Variables and mounts of a container, already translated.
pub(super) struct ContainerInputs<'a> {
    /// Arguments of the engine that set the variables and mounts.
    pub(super) arguments: Vec<String>,
    /// Variables for the expansion of `$(NAME)` in the command.
    pub(super) environment: &'a ContainerEnvironment,
}

/// Returns the arguments for a container of the Pod.
pub(super) fn container(
    spec: &PodSpec,
    container: &ContainerSpec,
    identity: ContainerIdentity<'_>,
    path: &str,
    inputs: ContainerInputs<'_>,
    setting: &TranslationContext,
    findings: &mut ManifestProblems,
) -> Vec<String> {
    let ContainerIdentity { pod, name, infra } = identity;
    let environment = inputs.environment;
    let mut arguments = run(setting, name, pod, pull(container));
    arguments.push(format!("--label={CONTAINER_LABEL}={}", container.name));
    arguments.push(format!("--network=container:{infra}"));
    if setting.engine.runtime == ContainerRuntime::Podman && !spec.host_network {
        // Docker does that by itself for containers that join a network.
        arguments.push(format!("--uts=container:{infra}"));
    }
    arguments.push(if spec.host_ipc {
        "--ipc=host".to_owned()
    } else {
        format!("--ipc=container:{infra}")
    });
    if spec.host_pid {
        arguments.push("--pid=host".to_owned());
    }
    arguments.extend(inputs.arguments);
    resources(container, path, setting, &mut arguments, findings);
    security(spec, container, path, setting, &mut arguments, findings);
    if container.stdin {
        arguments.push("--interactive".to_owned());
    }
    if container.tty {
        arguments.push("--tty".to_owned());
    }
    if let Some(folder) = &container.working_dir {
        arguments.push(format!("--workdir={folder}"));
    }
    if let Some(signal) = &container.lifecycle.stop_signal {
        arguments.push(format!("--stop-signal={signal}"));
    }
    let mut words = |words: &[String], field: &str| -> Vec<String> {
        let one =
            |(index, word): (usize, &String)| environment.argument(word, &format!("{path}.{field}[{index}]"), findings);
        words.iter().enumerate().map(one).collect()
    };
    let mut command = words(&container.command, "command").into_iter();
    let rest = words(&container.args, "args");
    if let Some(program) = command.next() {
        arguments.push(format!("--entrypoint={program}"));
    }
    if container.image.is_empty() || container.image.starts_with('-') {
        findings.refuse(&format!("{path}.image"), "must be an image name");
    }
    arguments.push(container.image.clone());
    arguments.extend(command);
    arguments.extend(rest);
    arguments
}

/// Returns the engine's pull policy; an image whose tag may move is pulled each time, as in Kubernetes. No registry has
/// those of `localhost`: they were built on this machine.
fn pull(container: &ContainerSpec) -> &'static str {
    if container.image.starts_with("localhost/") {
        return "never";
    }
    let last = container.image.rsplit('/').next().unwrap_or_default();
    let may_change = !last.contains('@') && last.split_once(':').is_none_or(|(_, tag)| tag == "latest");
    match container.image_pull_policy {
        Some(PullPolicy::Always) => "always",
        Some(PullPolicy::Never) => "never",
        None if may_change => "always",
        Some(PullPolicy::IfNotPresent) | None => "missing",
    }
}

fn resources(
    container: &ContainerSpec,
    path: &str,
    setting: &TranslationContext,
    arguments: &mut Vec<String>,
    findings: &mut ManifestProblems,
) {
    let kinds = [
        ("limits", &container.resources.limits),
        ("requests", &container.resources.requests),
    ];
    for (kind, quantities) in kinds {
        for (name, quantity) in quantities {
            let path = format!("{path}.resources.{kind}.{name}");
            let argument = match (&**name, kind) {
                ("memory", "limits") => whole(quantity).map(|bytes| format!("--memory={bytes}b")),
                ("memory", _) => whole(quantity).map(|bytes| format!("--memory-reservation={bytes}b")),
                ("cpu", "limits") => {
                    thousandths(quantity).map(|cpu| format!("--cpus={}.{:03}", cpu / 1_000, cpu % 1_000))
                }
                // A whole CPU is 1024 shares.
                ("cpu", _) => thousandths(quantity)
                    .map(|cpu| format!("--cpu-shares={}", (cpu.saturating_mul(1_024) / 1_000).max(2))),
                ("ephemeral-storage", _) => {
                    findings
                        .warnings
                        .push(format!("{path} has no effect: containers have no disk quotas"));
                    continue;
                }
                _ => {
                    findings.refuse(&path, "is not supported: the supported resources are memory and cpu");
                    continue;
                }
            };
            let Some(argument) = argument else {
                findings.refuse(&path, "is not a quantity, such as 500m or 64Mi");
                continue;
            };
            let is_kept = if name == "memory" {
                setting.host.limits_memory
            } else {
                setting.host.limits_cpu
            };
            if is_kept {
                arguments.push(argument);
            } else {
                let why = "the cgroup controller is not available on this machine";
                findings.warnings.push(format!("{path} has no effect: {why}"));
            }
        }
    }
}

fn security(
    spec: &PodSpec,
    container: &ContainerSpec,
    path: &str,
    setting: &TranslationContext,
    arguments: &mut Vec<String>,
    findings: &mut ManifestProblems,
) {
    let (pod, own) = (&spec.security_context, &container.security_context);
    let user = own.run_as_user.or(pod.run_as_user);
    let group = own.run_as_group.or(pod.run_as_group);
    match (user, group) {
        (Some(user), Some(group)) => arguments.push(format!("--user={user}:{group}")),
        (Some(user), None) => arguments.push(format!("--user={user}")),
        // The user is that of the image, which `ImageSettings` look at.
        (None, _) => {}
    }
    if own.run_as_non_root.unwrap_or(pod.run_as_non_root) && user == Some(0) {
        let why = "requires a runAsUser other than 0";
        findings.refuse(&format!("{path}.securityContext.runAsNonRoot"), why);
    }
    let groups = pod.supplemental_groups.iter().chain(&pod.fs_group);
    arguments.extend(groups.map(|group| format!("--group-add={group}")));
    if own.privileged {
        arguments.push("--privileged".to_owned());
    }
    if own.read_only_root_filesystem {
        arguments.push("--read-only".to_owned());
        if setting.engine.runtime == ContainerRuntime::Podman {
            arguments.push("--read-only-tmpfs=false".to_owned());
        }
    }
    if own.allow_privilege_escalation == Some(false) {
        arguments.push("--security-opt=no-new-privileges".to_owned());
    }
    let capabilities = [("add", &own.capabilities.add), ("drop", &own.capabilities.drop)];
    for (verb, names) in capabilities {
        arguments.extend(names.iter().map(|name| format!("--cap-{verb}={name}")));
    }
    let profile = own.seccomp_profile.as_ref().or(pod.seccomp_profile.as_ref());
    match profile {
        None
        | Some(SeccompProfile {
            kind: SeccompKind::RuntimeDefault,
            ..
        }) => {}
        Some(SeccompProfile {
            kind: SeccompKind::Unconfined,
            ..
        }) => arguments.push("--security-opt=seccomp=unconfined".to_owned()),
        Some(SeccompProfile {
            kind: SeccompKind::Localhost,
            localhost_profile,
        }) => match localhost_profile {
            Some(file) if file.starts_with('/') => arguments.push(format!("--security-opt=seccomp={file}")),
            _ => findings.refuse(
                &format!("{path}.securityContext.seccompProfile.localhostProfile"),
                "must be an absolute file path",
            ),
        },
    }
}

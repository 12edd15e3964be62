//! Translation of a Pod's manifest into units, commands and files: a pure function.
//!
//! The inputs are the manifest, the ConfigMaps and Secrets that exist, and the properties of the machine; the result is
//! a plan that leaves nothing to decide. All errors in a manifest are reported at once. Rejected: Kubernetes' own
//! types; of their thousand fields a hundred have an effect here, and the rest has to be looked up by name in any case.

mod arguments;
mod environment;
mod fields;
mod image;
mod names;
mod probes;
mod problems;
mod quoting;
pub(crate) mod setting;
mod sources;
mod spec;
#[cfg(test)]
mod tests;
mod units;
mod volumes;

use revoada_core::resource::{Resource, ResourceRef, content_digest};
use revoada_core::systemd_syntax::command_line;
use serde_json::{Value, json};

pub(crate) use self::arguments::{CONTAINER_LABEL, OWNER_LABEL, POD_LABEL};
use self::environment::{ContainerEnvironment, PodFields};
use self::image::ImageSettings;
pub(crate) use self::names::{container_name, pod_name, pod_name_of_unit, unit_of};
pub(crate) use self::probes::{ContainerProbe, ContainerProbes, ProbeAction};
pub(crate) use self::problems::ManifestProblems;
use self::setting::TranslationContext;
pub(crate) use self::sources::{PodSources, SourceKind, data_of, used_by};
use self::spec::{ContainerSpec, ExecAction, without_nulls};
pub(crate) use self::spec::{PodRestartPolicy, PodSpec};
use self::units::UnitPosition;
pub(crate) use self::units::{StopCommand, remove, said_by};
pub(crate) use self::volumes::{HostEntry, PlannedFile, PlannedFolder};
use self::volumes::{VolumeFolders, VolumePaths, VolumeRequirements};

/// Part of a Pod that a unit runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PodPart {
    /// The container that holds the network.
    Infra,
    /// An init container.
    Init,
    /// A main container.
    Main,
}

/// A unit of a Pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PlannedUnit {
    pub(crate) part: PodPart,
    /// Name of the container in the manifest; empty for the one that holds the network.
    pub(crate) container: String,
    /// Image in the manifest; empty for the one that holds the network.
    pub(crate) image: String,
    /// Name of the container in the engine, and of the unit without its suffix.
    pub(crate) name: String,
    /// Text of the unit, without the comments above it in its file.
    pub(crate) text: String,
    /// Digest of the container's inputs: it is restarted if and only if this changes.
    pub(crate) digest: String,
    pub(crate) checks: ContainerProbes,
}

/// Everything that a Pod needs to run.
#[derive(Default)]
pub(crate) struct PodPlan {
    /// Units: the network first, then init containers in their order, then main containers.
    pub(crate) units: Vec<PlannedUnit>,
    /// Files that are written before the units start.
    pub(crate) files: Vec<PlannedFile>,
    pub(crate) folders: Vec<PlannedFolder>,
    /// Host paths that volumes mount.
    pub(crate) host: Vec<HostEntry>,
    pub(crate) restart_policy: PodRestartPolicy,
    pub(crate) host_network: bool,
}

impl PodPlan {
    /// Returns true if a change from one plan to the other restarts, adds and removes no container.
    pub(crate) fn has_containers_of(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|plan| plan.units.iter().map(|unit| (&unit.name, &unit.digest)));
        own.eq(others)
    }
}

/// Returns the typed view of a Pod's `spec`.
///
/// # Errors
/// Returns the path of the first field with the wrong type, and the type that was expected.
pub(crate) fn spec_of(pod: &Resource) -> Result<PodSpec, String> {
    let spec = without_nulls(&pod.content["spec"]);
    if !spec.is_object() {
        return Err("spec is missing".to_owned());
    }
    let typed = serde_path_to_error::deserialize::<_, PodSpec>(&spec);
    typed.map_err(|error| format!("spec.{}: {}", error.path(), error.inner()))
}

/// The plan of a Pod, and the problems of its manifest.
pub(crate) struct TranslatedPod {
    /// The plan, which is valid only if nothing is refused and nothing is missing.
    pub plan: PodPlan,
    /// The errors and warnings.
    pub findings: ManifestProblems,
}

/// Plans a Pod, and reports errors and warnings.
///
/// `uid` is the Pod's UID, which its variables can refer to.
pub(crate) fn translate(
    pod: &Resource,
    uid: &str,
    sources: &PodSources,
    setting: &TranslationContext,
) -> TranslatedPod {
    let mut findings = ManifestProblems::default();
    fields::survey(&pod.content, &mut findings);
    let spec = match spec_of(pod) {
        Ok(spec) => spec,
        Err(wrong) => {
            findings.refused.push(wrong);
            return TranslatedPod {
                plan: PodPlan::default(),
                findings,
            };
        }
    };
    let translation = PodTranslation {
        pod,
        reference: &pod.reference,
        spec: &spec,
        setting,
        sources,
        uid,
        infra: pod_name(&pod.reference),
    };
    let plan = translation.plan(&mut findings);
    TranslatedPod { plan, findings }
}

struct PodTranslation<'a> {
    pod: &'a Resource,
    reference: &'a ResourceRef,
    spec: &'a PodSpec,
    setting: &'a TranslationContext,
    sources: &'a PodSources,
    uid: &'a str,
    infra: String,
}

impl PodTranslation<'_> {
    fn plan(&self, findings: &mut ManifestProblems) -> PodPlan {
        let spec = self.spec;
        self.check(findings);
        let places = VolumeFolders {
            given: self.setting.folders.run.join("pods").join(&self.infra),
            written: self.setting.folders.state.join("volumes").join(&self.infra),
        };
        let mut needs = VolumeRequirements::default();
        let volumes = VolumePaths::of(spec, &places, self.sources, &mut needs, findings);
        let inits = self.named(&spec.init_containers, "initContainers");
        let mains = self.named(&spec.containers, "containers");
        let units_of = |named: &[(String, String, &ContainerSpec)]| -> Vec<String> {
            named.iter().map(|(_, name, _)| unit_of(name)).collect()
        };
        let main_units = units_of(&mains);
        let init_units = units_of(&inits);
        let names: Vec<String> = inits.iter().chain(&mains).map(|(_, name, _)| name.clone()).collect();

        let first = init_units
            .first()
            .map_or_else(|| main_units.clone(), |first| vec![first.clone()]);
        let mut units = vec![self.infra_unit(first, &names, &places.given.join("started"), findings)];
        for (index, (path, name, container)) in inits.iter().enumerate() {
            let next = init_units
                .get(index + 1)
                .map_or_else(|| main_units.clone(), |next| vec![next.clone()]);
            units.push(self.unit(
                path,
                name,
                container,
                Some(next),
                &volumes,
                &places,
                &mut needs,
                findings,
            ));
        }
        for (path, name, container) in &mains {
            units.push(self.unit(path, name, container, None, &volumes, &places, &mut needs, findings));
        }
        PodPlan {
            units,
            files: needs.files,
            folders: needs.folders,
            host: needs.host,
            restart_policy: spec.restart_policy,
            host_network: spec.host_network,
        }
    }

    fn check(&self, findings: &mut ManifestProblems) {
        let spec = self.spec;
        if spec.containers.is_empty() {
            findings
                .refused
                .push("spec.containers is empty: a Pod requires at least one container".to_owned());
        }
        let all = self.named(&spec.init_containers, "initContainers");
        let all = all.into_iter().chain(self.named(&spec.containers, "containers"));
        let named = all.map(|(path, _, container)| (path, container.name.clone()));
        names::check(self.reference, named, findings);
        if let Some(node) = spec.node_name.as_deref().filter(|node| *node != self.setting.host.name) {
            let why = format_args!("is {node:?}, but this machine is {:?}", self.setting.host.name);
            findings.refuse("spec.nodeName", why);
        }
        match spec.dns_policy.as_deref() {
            // Without a cluster DNS all of them mean the machine's.
            None | Some("Default" | "ClusterFirst" | "ClusterFirstWithHostNet") => {}
            Some("None") if !spec.dns_config.nameservers.is_empty() => {}
            Some("None") => findings.refuse("spec.dnsConfig.nameservers", "is required when dnsPolicy is None"),
            Some(_) => findings.refuse(
                "spec.dnsPolicy",
                "must be Default, ClusterFirst, ClusterFirstWithHostNet or None",
            ),
        }
        for (index, container) in spec.init_containers.iter().enumerate() {
            let path = format!("spec.initContainers[{index}]");
            let has_probe = container.liveness_probe.is_some()
                || container.readiness_probe.is_some()
                || container.startup_probe.is_some();
            if has_probe {
                findings.refuse(&path, "has a probe, which is not allowed for init containers");
            }
        }
    }

    /// Returns the containers with their paths in the manifest and their names in the engine.
    fn named<'c>(&self, containers: &'c [ContainerSpec], field: &str) -> Vec<(String, String, &'c ContainerSpec)> {
        let one = |(index, container): (usize, &'c ContainerSpec)| {
            let name = container_name(self.reference, &container.name);
            (format!("spec.{field}[{index}]"), name, container)
        };
        containers.iter().enumerate().map(one).collect()
    }

    fn described(&self, what: &str) -> String {
        format!("Pod {}/{}, {what}", self.reference.namespace, self.reference.name)
    }

    fn infra_unit(
        &self,
        next: Vec<String>,
        names: &[String],
        remains: &std::path::Path,
        findings: &mut ManifestProblems,
    ) -> PlannedUnit {
        let run = arguments::infra(self.spec, self.reference, &self.infra, self.setting, findings);
        let standing = UnitPosition {
            infra: &self.infra,
            next,
            is_init: false,
        };
        let description = self.described("its network");
        let policy = self.spec.restart_policy;
        let digest = content_digest(&json!(run)).to_string();
        let text = units::infra_unit(self.setting, &description, &standing, run, names, remains, policy);
        PlannedUnit {
            part: PodPart::Infra,
            container: String::new(),
            image: String::new(),
            name: self.infra.clone(),
            text,
            digest,
            checks: ContainerProbes::default(),
        }
    }

    #[allow(clippy::too_many_arguments, reason = "all of a Pod meets in a container")]
    fn unit(
        &self,
        path: &str,
        name: &str,
        container: &ContainerSpec,
        next: Option<Vec<String>>,
        volumes: &VolumePaths,
        places: &VolumeFolders,
        needs: &mut VolumeRequirements,
        findings: &mut ManifestProblems,
    ) -> PlannedUnit {
        let fields = PodFields {
            pod: &self.pod.content,
            namespace: &self.reference.namespace,
            uid: self.uid,
            host: &self.setting.host,
            host_network: self.spec.host_network,
        };
        let before = &container.lifecycle.pre_stop;
        let is_one = |exec: &ExecAction| !exec.command.is_empty() && before.sleep.is_none();
        if !before.exec.as_ref().is_none_or(is_one) {
            let why = "must specify one of exec (with a command) or sleep";
            findings.refuse(&format!("{path}.lifecycle.preStop"), why);
        }
        let environment = ContainerEnvironment::of(container, path, &fields, self.sources, findings);
        let mut given = Vec::new();
        let mut extra = Vec::new();
        self.give_variables(&environment, name, places, needs, &mut given, &mut extra);
        let runtime = self.setting.engine.runtime;
        given.extend(volumes.mounts(container, path, runtime, findings));
        let digest = self.digest(container, &environment);
        let run = arguments::container(
            self.spec,
            container,
            arguments::ContainerIdentity {
                pod: self.reference,
                name,
                infra: &self.infra,
            },
            path,
            arguments::ContainerInputs {
                arguments: given,
                environment: &environment,
            },
            self.setting,
            findings,
        );
        let stop = |seconds: Option<u64>| {
            let seconds = seconds.or(self.spec.termination_grace_period_seconds);
            units::stop(self.setting, container, name, seconds)
        };
        let image = ImageSettings::of(self.spec, container, runtime, &places.given.join("nothing"));
        if let Some(path) = image.needs_folder()
            && needs.folders.iter().all(|known| known.path != path)
        {
            needs.folders.push(PlannedFolder {
                path: path.to_owned(),
                mode: 0o755,
                group: None,
                is_ours: true,
            });
        }
        let standing = UnitPosition {
            infra: &self.infra,
            is_init: next.is_some(),
            next: next.unwrap_or_default(),
        };
        let description = self.described(&format!("container {}", container.name));
        let policy = self.spec.restart_policy;
        let text = units::container_unit(
            self.setting,
            &description,
            &standing,
            name,
            units::ContainerUnitCommands {
                run,
                image,
                extra: &extra,
                policy,
                stop: &stop(None),
            },
        );
        PlannedUnit {
            part: if standing.is_init { PodPart::Init } else { PodPart::Main },
            container: container.name.clone(),
            image: container.image.clone(),
            name: name.to_owned(),
            text,
            digest,
            checks: ContainerProbes::of(container, path, stop, findings),
        }
    }

    /// Plans the files of the variables, and adds the options that refer to them: `given` for the engine, `extra` for
    /// the unit.
    fn give_variables(
        &self,
        environment: &ContainerEnvironment,
        name: &str,
        places: &VolumeFolders,
        needs: &mut VolumeRequirements,
        given: &mut Vec<String>,
        extra: &mut Vec<String>,
    ) {
        let folder = places.given.join("env");
        needs.folders.retain(|known| known.path != folder);
        needs.folders.push(PlannedFolder {
            path: folder.clone(),
            mode: 0o700,
            group: None,
            is_ours: false,
        });
        let mut file = |suffix: &str, text: String| {
            let path = folder.join(format!("{name}{suffix}"));
            needs.files.push(PlannedFile {
                path: path.clone(),
                mode: 0o400,
                user: None,
                group: None,
                content: text.into_bytes(),
            });
            path.to_string_lossy().into_owned()
        };
        let lines = environment.lines();
        if !lines.is_empty() {
            given.push(format!("--env-file={}", file("", lines)));
        }
        let blocks = environment.blocks();
        if !blocks.names.is_empty() {
            let path = file(".blocks", blocks.file);
            extra.push(format!("EnvironmentFile={}", path.replace('%', "%%")));
            given.extend(blocks.names.iter().map(|name| format!("--env={name}")));
        }
        let addresses: Vec<String> = environment.addresses().into_iter().map(str::to_owned).collect();
        if !addresses.is_empty() {
            // The network is up, and the address known, before this container starts.
            let path = folder.join(format!("{name}.address")).to_string_lossy().into_owned();
            let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
            let inspect = self
                .setting
                .engine
                .command(["inspect", "--format", format, &self.infra]);
            let text = format!(
                "address=$({}) && for name in {}; do echo \"$name=$address\"; done >{}",
                quoting::for_shell(&inspect),
                quoting::for_shell(&addresses),
                quoting::for_shell(std::slice::from_ref(&path)),
            );
            extra.push(format!("ExecStartPre={}", command_line(&quoting::script(text))));
            given.push(format!("--env-file={path}"));
        }
    }

    /// Returns the digest of a container's inputs: its part of the manifest without the probes, which run outside; the
    /// settings that it shares with others; and its variables.
    fn digest(&self, container: &ContainerSpec, environment: &ContainerEnvironment) -> String {
        let spec = &self.pod.content["spec"];
        let without = |value: &Value, fields: &[&str]| {
            let mut value = without_nulls(value);
            if let Value::Object(object) = &mut value {
                object.retain(|name, _| !fields.contains(&&**name));
            }
            value
        };
        let listed = ["containers", "initContainers"]
            .into_iter()
            .filter_map(|field| spec[field].as_array());
        let own = listed
            .flatten()
            .find(|one| one["name"].as_str() == Some(&container.name));
        let uses = |volume: &&Value| {
            let name = volume["name"].as_str();
            container.volume_mounts.iter().any(|mount| Some(&*mount.name) == name)
        };
        let volumes: Vec<&Value> = spec["volumes"].as_array().into_iter().flatten().filter(uses).collect();
        let parts = json!([
            without(spec, &["containers", "initContainers", "volumes"]),
            own.map(|own| without(own, &["livenessProbe", "readinessProbe", "startupProbe"])),
            volumes,
            environment.lines(),
            environment.blocks().file,
        ]);
        content_digest(&parts).to_string()
    }
}

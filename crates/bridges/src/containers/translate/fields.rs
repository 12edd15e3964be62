//! Table of the fields of a Pod, and how each is treated.
//!
//! Every field of a manifest is looked up by its path. Unsupported fields are refused with a remedy, fields without
//! effect on a single machine pass with a warning, and unknown fields are refused too: a typing error in `readOnly`
//! must not become a writable mount. Rejected: `deny_unknown_fields` on the typed view. It names neither the path nor a
//! remedy, and it stops at the first error.

use serde_json::Value;

use super::problems::ManifestProblems;

/// Treatment of a field.
#[derive(Debug, Clone, Copy)]
enum FieldTreatment {
    /// The field is translated.
    Used,
    /// Its contents are not looked up: their names are the user's, or Kubernetes writes them. `translate` checks them
    /// where it reads them.
    Free,
    /// The field has no effect, for this reason.
    Harmless(&'static str),
    /// The field is not supported; the text names the alternative.
    Refused(&'static str),
}

use FieldTreatment::{Free, Harmless, Refused, Used};

const ONE_MACHINE: &str = "Pods run on a single machine, without a scheduler";
const NO_ACCOUNTS: &str = "there are no service accounts, and no token is mounted";
const MESSAGES: &str = "a container reports only its exit code; its last output is in its log";
const NO_OTHERS: &str = "no controller acts on this field";
const ENGINE_SECURITY: &str = "set it in the container engine's configuration";
const ONLY_SIMPLE_VOLUMES: &str = "use hostPath, emptyDir, configMap or secret";

/// The fields of a Pod. `C` is any container, `P` any probe of one, `[]` any item of a list.
const FIELDS: &[(&str, FieldTreatment)] = &[
    ("apiVersion", Free),
    ("kind", Free),
    ("metadata", Used),
    ("metadata.annotations", Free),
    ("metadata.creationTimestamp", Free),
    ("metadata.deletionGracePeriodSeconds", Free),
    ("metadata.deletionTimestamp", Free),
    ("metadata.finalizers", Harmless(NO_OTHERS)),
    ("metadata.generateName", Harmless("a Pod always uses metadata.name")),
    ("metadata.generation", Free),
    ("metadata.labels", Free),
    ("metadata.managedFields", Free),
    ("metadata.name", Used),
    ("metadata.namespace", Used),
    ("metadata.ownerReferences", Harmless(NO_OTHERS)),
    ("metadata.resourceVersion", Free),
    ("metadata.selfLink", Free),
    ("metadata.uid", Free),
    ("status", Free),
    ("spec", Used),
    ("spec.containers", Used),
    ("spec.initContainers", Used),
    (
        "spec.activeDeadlineSeconds",
        Refused("limit the run time in the command, for example with `timeout`"),
    ),
    ("spec.affinity", Harmless(ONE_MACHINE)),
    ("spec.automountServiceAccountToken", Harmless(NO_ACCOUNTS)),
    ("spec.dnsConfig", Used),
    ("spec.dnsConfig.nameservers", Used),
    ("spec.dnsConfig.options", Used),
    ("spec.dnsConfig.options[].name", Used),
    ("spec.dnsConfig.options[].value", Used),
    ("spec.dnsConfig.searches", Used),
    ("spec.dnsPolicy", Used),
    ("spec.enableServiceLinks", Harmless("there are no Services to link to")),
    (
        "spec.ephemeralContainers",
        Refused("use `revoada exec` to inspect a running container"),
    ),
    ("spec.hostAliases", Used),
    ("spec.hostAliases[].hostnames", Used),
    ("spec.hostAliases[].ip", Used),
    ("spec.hostIPC", Used),
    ("spec.hostNetwork", Used),
    ("spec.hostPID", Used),
    (
        "spec.hostUsers",
        Harmless("user namespaces follow the container engine's configuration"),
    ),
    ("spec.hostname", Used),
    (
        "spec.imagePullSecrets",
        Harmless("images are pulled with the container engine's registry credentials"),
    ),
    ("spec.nodeName", Used),
    ("spec.nodeSelector", Harmless(ONE_MACHINE)),
    ("spec.os", Harmless("all containers are Linux containers")),
    ("spec.overhead", Harmless(ONE_MACHINE)),
    ("spec.preemptionPolicy", Harmless(ONE_MACHINE)),
    ("spec.priority", Harmless(ONE_MACHINE)),
    ("spec.priorityClassName", Harmless(ONE_MACHINE)),
    (
        "spec.readinessGates",
        Refused("no controller sets their conditions; use readinessProbe"),
    ),
    (
        "spec.resourceClaims",
        Refused("mount the device into a privileged container with hostPath"),
    ),
    ("spec.resources", Refused("set resources on each container")),
    ("spec.restartPolicy", Used),
    (
        "spec.runtimeClassName",
        Refused("set the OCI runtime in the container engine's configuration"),
    ),
    ("spec.schedulerName", Harmless(ONE_MACHINE)),
    ("spec.schedulingGates", Refused("apply the Pod when it is ready to run")),
    ("spec.schedulingGroup", Harmless(ONE_MACHINE)),
    ("spec.securityContext", Used),
    ("spec.securityContext.fsGroup", Used),
    (
        "spec.securityContext.fsGroupChangePolicy",
        Harmless("volumes are small, so their ownership is always set"),
    ),
    ("spec.securityContext.runAsGroup", Used),
    ("spec.securityContext.runAsNonRoot", Used),
    ("spec.securityContext.runAsUser", Used),
    ("spec.securityContext.seLinuxOptions", Refused(ENGINE_SECURITY)),
    ("spec.securityContext.seccompProfile", Used),
    ("spec.securityContext.seccompProfile.localhostProfile", Used),
    ("spec.securityContext.seccompProfile.type", Used),
    ("spec.securityContext.supplementalGroups", Used),
    ("spec.securityContext.sysctls", Used),
    ("spec.securityContext.sysctls[].name", Used),
    ("spec.securityContext.sysctls[].value", Used),
    ("spec.securityContext.windowsOptions", Refused(ENGINE_SECURITY)),
    ("spec.serviceAccount", Harmless(NO_ACCOUNTS)),
    ("spec.serviceAccountName", Harmless(NO_ACCOUNTS)),
    (
        "spec.setHostnameAsFQDN",
        Refused("set spec.hostname to the fully qualified name"),
    ),
    (
        "spec.shareProcessNamespace",
        Refused("use hostPID, or one container for both programs"),
    ),
    ("spec.subdomain", Harmless("there is no cluster DNS")),
    ("spec.terminationGracePeriodSeconds", Used),
    ("spec.tolerations", Harmless(ONE_MACHINE)),
    ("spec.topologySpreadConstraints", Harmless(ONE_MACHINE)),
    ("spec.volumes", Used),
    ("spec.volumes[].name", Used),
    ("spec.volumes[].configMap", Used),
    ("spec.volumes[].configMap.defaultMode", Used),
    ("spec.volumes[].configMap.items", Used),
    ("spec.volumes[].configMap.items[].key", Used),
    ("spec.volumes[].configMap.items[].mode", Used),
    ("spec.volumes[].configMap.items[].path", Used),
    ("spec.volumes[].configMap.name", Used),
    ("spec.volumes[].configMap.optional", Used),
    ("spec.volumes[].emptyDir", Used),
    ("spec.volumes[].emptyDir.medium", Used),
    (
        "spec.volumes[].emptyDir.sizeLimit",
        Harmless("a volume is limited only by the size of its disk"),
    ),
    ("spec.volumes[].hostPath", Used),
    ("spec.volumes[].hostPath.path", Used),
    ("spec.volumes[].hostPath.type", Used),
    ("spec.volumes[].secret", Used),
    ("spec.volumes[].secret.defaultMode", Used),
    ("spec.volumes[].secret.items", Used),
    ("spec.volumes[].secret.items[].key", Used),
    ("spec.volumes[].secret.items[].mode", Used),
    ("spec.volumes[].secret.items[].path", Used),
    ("spec.volumes[].secret.name", Refused("use secretName")),
    ("spec.volumes[].secret.optional", Used),
    ("spec.volumes[].secret.secretName", Used),
    (
        "spec.volumes[].persistentVolumeClaim",
        Refused("mount the directory with hostPath"),
    ),
    (
        "spec.volumes[].projected",
        Refused("mount each of its sources as a separate volume"),
    ),
    ("spec.volumes[].downwardAPI", Refused("use env with valueFrom.fieldRef")),
    ("C", Used),
    ("C.args", Used),
    ("C.command", Used),
    ("C.env", Used),
    ("C.env[].name", Used),
    ("C.env[].value", Used),
    ("C.env[].valueFrom", Used),
    ("C.env[].valueFrom.configMapKeyRef", Used),
    ("C.env[].valueFrom.configMapKeyRef.key", Used),
    ("C.env[].valueFrom.configMapKeyRef.name", Used),
    ("C.env[].valueFrom.configMapKeyRef.optional", Used),
    ("C.env[].valueFrom.fieldRef", Used),
    ("C.env[].valueFrom.fieldRef.apiVersion", Free),
    ("C.env[].valueFrom.fieldRef.fieldPath", Used),
    ("C.env[].valueFrom.secretKeyRef", Used),
    ("C.env[].valueFrom.secretKeyRef.key", Used),
    ("C.env[].valueFrom.secretKeyRef.name", Used),
    ("C.env[].valueFrom.secretKeyRef.optional", Used),
    (
        "C.env[].valueFrom.fileKeyRef",
        Refused("use configMapKeyRef or secretKeyRef"),
    ),
    ("C.env[].valueFrom.resourceFieldRef", Refused("use a literal value")),
    ("C.envFrom", Used),
    ("C.envFrom[].configMapRef", Used),
    ("C.envFrom[].configMapRef.name", Used),
    ("C.envFrom[].configMapRef.optional", Used),
    ("C.envFrom[].prefix", Used),
    ("C.envFrom[].secretRef", Used),
    ("C.envFrom[].secretRef.name", Used),
    ("C.envFrom[].secretRef.optional", Used),
    ("C.image", Used),
    ("C.imagePullPolicy", Used),
    ("C.lifecycle", Used),
    (
        "C.lifecycle.postStart",
        Refused("run it at the start of the container's command"),
    ),
    ("C.lifecycle.preStop", Used),
    ("C.lifecycle.preStop.exec", Used),
    ("C.lifecycle.preStop.exec.command", Used),
    (
        "C.lifecycle.preStop.httpGet",
        Refused("use exec with a client included in the image"),
    ),
    ("C.lifecycle.preStop.sleep", Used),
    ("C.lifecycle.preStop.sleep.seconds", Used),
    ("C.lifecycle.preStop.tcpSocket", Refused("use exec")),
    ("C.lifecycle.stopSignal", Used),
    ("C.livenessProbe", Used),
    ("C.name", Used),
    ("C.ports", Used),
    ("C.ports[].containerPort", Used),
    ("C.ports[].hostIP", Used),
    ("C.ports[].hostPort", Used),
    ("C.ports[].name", Used),
    ("C.ports[].protocol", Used),
    ("C.readinessProbe", Used),
    (
        "C.resizePolicy",
        Harmless("a container restarts when its resources change"),
    ),
    ("C.resources", Used),
    (
        "C.resources.claims",
        Refused("mount the device into a privileged container with hostPath"),
    ),
    ("C.resources.limits", Free),
    ("C.resources.requests", Free),
    ("C.restartPolicy", Refused("move the container to spec.containers")),
    ("C.restartPolicyRules", Refused("use spec.restartPolicy")),
    ("C.securityContext", Used),
    ("C.securityContext.allowPrivilegeEscalation", Used),
    ("C.securityContext.capabilities", Used),
    ("C.securityContext.capabilities.add", Used),
    ("C.securityContext.capabilities.drop", Used),
    ("C.securityContext.privileged", Used),
    ("C.securityContext.readOnlyRootFilesystem", Used),
    ("C.securityContext.runAsGroup", Used),
    ("C.securityContext.runAsNonRoot", Used),
    ("C.securityContext.runAsUser", Used),
    ("C.securityContext.seLinuxOptions", Refused(ENGINE_SECURITY)),
    ("C.securityContext.seccompProfile", Used),
    ("C.securityContext.seccompProfile.localhostProfile", Used),
    ("C.securityContext.seccompProfile.type", Used),
    ("C.securityContext.windowsOptions", Refused(ENGINE_SECURITY)),
    ("C.startupProbe", Used),
    ("C.stdin", Used),
    ("C.stdinOnce", Harmless("no client attaches to a container's stdin")),
    ("C.terminationMessagePath", Harmless(MESSAGES)),
    ("C.terminationMessagePolicy", Harmless(MESSAGES)),
    ("C.tty", Used),
    (
        "C.volumeDevices",
        Refused("mount the device into a privileged container with hostPath"),
    ),
    ("C.volumeMounts", Used),
    ("C.volumeMounts[].mountPath", Used),
    ("C.volumeMounts[].mountPropagation", Used),
    ("C.volumeMounts[].name", Used),
    ("C.volumeMounts[].readOnly", Used),
    ("C.volumeMounts[].subPath", Used),
    (
        "C.volumeMounts[].recursiveReadOnly",
        Refused("remove it; readOnly applies to the mount itself"),
    ),
    (
        "C.volumeMounts[].subPathExpr",
        Refused("use subPath with a literal path"),
    ),
    ("C.workingDir", Used),
    ("P.exec", Used),
    ("P.exec.command", Used),
    ("P.failureThreshold", Used),
    (
        "P.grpc",
        Refused("use tcpSocket, or exec with a client included in the image"),
    ),
    ("P.httpGet", Used),
    ("P.httpGet.host", Used),
    ("P.httpGet.httpHeaders", Used),
    ("P.httpGet.httpHeaders[].name", Used),
    ("P.httpGet.httpHeaders[].value", Used),
    ("P.httpGet.path", Used),
    ("P.httpGet.port", Used),
    ("P.httpGet.scheme", Used),
    ("P.initialDelaySeconds", Used),
    ("P.periodSeconds", Used),
    ("P.successThreshold", Used),
    ("P.tcpSocket", Used),
    ("P.tcpSocket.host", Used),
    ("P.tcpSocket.port", Used),
    ("P.terminationGracePeriodSeconds", Used),
    ("P.timeoutSeconds", Used),
];

/// Paths whose unknown fields are not typing errors but other features, and the alternative to each.
const OTHERS: &[(&str, &str)] = &[
    ("spec.volumes[].", ONLY_SIMPLE_VOLUMES),
    ("spec.securityContext.", ENGINE_SECURITY),
    ("C.securityContext.", ENGINE_SECURITY),
];

/// The volume that needs a claim also where it is empty, other than the sources that give an empty folder then.
const VOLUME_CLAIM: &str = "spec.volumes[].persistentVolumeClaim";

/// Looks up every field of a Pod. Null, `false` and empty values count as absent.
pub(super) fn survey(pod: &Value, findings: &mut ManifestProblems) {
    findings.below(pod, "", "");
}

impl ManifestProblems {
    fn below(&mut self, value: &Value, path: &str, pattern: &str) {
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    let join = |before: &str| {
                        if before.is_empty() {
                            name.clone()
                        } else {
                            format!("{before}.{name}")
                        }
                    };
                    self.field(value, &join(path), &known_as(join(pattern)));
                }
            }
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    self.below(item, &format!("{path}[{index}]"), &known_as(format!("{pattern}[]")));
                }
            }
            _ => {}
        }
    }

    fn field(&mut self, value: &Value, path: &str, pattern: &str) {
        match FIELDS.iter().find(|(known, _)| *known == pattern) {
            Some((_, Used)) => self.below(value, path, pattern),
            Some((_, Free)) => {}
            Some(_) if says_nothing(value) && !is_request(pattern, value) => {}
            None if value.is_null() => {}
            Some((_, Harmless(why))) => self.warnings.push(format!("{path} has no effect: {why}")),
            Some((_, Refused(remedy))) => self.refused.push(format!("{path} is not supported: {remedy}")),
            None => {
                let is_directly = |field: &str| !field.contains(['.', '[']);
                let other = OTHERS
                    .iter()
                    .find(|(below, _)| pattern.strip_prefix(below).is_some_and(is_directly));
                let remedy = other.map_or("unknown field; check the spelling", |(_, remedy)| remedy);
                self.refused.push(format!("{path} is not supported: {remedy}"));
            }
        }
    }
}

/// Replaces the path of a container or probe by its short pattern: their fields are the same everywhere.
fn known_as(pattern: String) -> String {
    if matches!(&*pattern, "spec.containers[]" | "spec.initContainers[]") {
        return "C".to_owned();
    }
    let probes = ["C.livenessProbe.", "C.readinessProbe.", "C.startupProbe."];
    let field = probes.iter().find_map(|probe| pattern.strip_prefix(probe));
    field.map_or_else(|| pattern.clone(), |field| format!("P.{field}"))
}

/// Returns true for the empty values that ask for something.
fn is_request(pattern: &str, value: &Value) -> bool {
    pattern == VOLUME_CLAIM && value.is_object() || pattern == "spec.hostUsers" && *value == false
}

fn says_nothing(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::String(text) => text.is_empty(),
        Value::Bool(true) | Value::Number(_) => false,
    }
}

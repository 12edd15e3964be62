mod batch;
mod features;
mod protections;

use revoada_scheduler::JobDocument;

use super::*;
use crate::admission::tests::TARGET;
use crate::{admit_job, host_options};

fn yaml(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap()
}

fn translate(resource: &Value) -> Result<PodJob, InvalidJob> {
    let documents = [
        (
            "ConfigMap",
            "settings",
            json!({"data": {"page.html": "{{ .x }} ${y}", "MODE": "${NOMAD_DC}"}}),
        ),
        ("Secret", "login", json!({"data": {"password": "aHVudGVyMg=="}})),
    ];
    let referenced = documents.map(|(kind, name, document)| (DocumentReference::new(kind, name), document));
    job_of_resource(resource, &referenced.into())
}

fn admitted(resource: &Value) -> JobDocument {
    admit_job(translate(resource).unwrap().job, TARGET).unwrap().job
}

/// Returns a Pod with more fields in its `spec` and its container.
fn pod(of_spec: &str, of_container: &str) -> Value {
    let spec = format!("{{containers: [{{name: c, image: web, {of_container}}}], {of_spec}}}");
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": yaml(&spec)})
}

const DATABASE: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: team}
spec:
  replicas: 3
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce]}}]
  template:
    metadata: {annotations: {revoada.dev/fence: "true"}}
    spec:
      tolerations: [{key: a}]
      securityContext: {runAsUser: 70, fsGroup: 70}
      initContainers: [{name: first, image: tools}, {name: second, image: tools, restartPolicy: Always}]
      volumes:
        - {name: pages, configMap: {name: settings, items: [{key: page.html, path: index.html}]}}
        - {name: login, secret: {secretName: login}}
        - {name: scratch, emptyDir: {}}
      containers:
        - name: main
          image: db
          args: ["$(URL)", "$$(URL)", "$(UNKNOWN)", "$(POD)", "${HOME}"]
          envFrom: [{configMapRef: {name: settings}}]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: PASSWORD, valueFrom: {secretKeyRef: {name: login, key: password}}}
            - {name: URL, value: "db://u:$(PASSWORD)@$(POD)"}
          ports: [{name: sql, containerPort: 5432}]
          resources: {requests: {cpu: 100m, memory: 64Mi}, limits: {memory: 1Gi}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          livenessProbe: {tcpSocket: {port: sql}}
          readinessProbe: {httpGet: {port: 8080}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: pages, mountPath: /pages}
            - {name: login, mountPath: /login}
            - {name: scratch, mountPath: /tmp}
"#;

#[test]
fn a_stateful_set_becomes_a_job_that_needs_no_host_access() {
    let job = admitted(&yaml(DATABASE));
    let group = &job.task_groups[0];
    let [_, second, main] = &group.tasks[..] else {
        panic!("{group:?}")
    };
    assert_eq!(
        (job.id.as_str(), job.namespace.as_str(), group.count),
        ("statefulset-db", "team", 3)
    );
    assert!(job.is_exclusive(group) && second.lifecycle.as_ref().unwrap().sidecar);
    assert_eq!(group.meta.entries()["revoada.ordered-init"], "true");
    assert_eq!(
        (
            main.resources.cpu_mhz,
            main.resources.memory_mb,
            main.resources.memory_max_mb
        ),
        (100, 64, 1_024)
    );
    assert_eq!(main.config["mount"][0]["source"], "data-db-${NOMAD_ALLOC_INDEX}");
    assert_eq!(group.networks[0].dynamic_ports, []);
    let probed = main.services[0].checks.iter().map(|check| &check.port_label);
    assert_eq!(Vec::from_iter(probed), ["8080", "5432"]);
    assert_eq!(group.pod_identity().unwrap().ports["sql/tcp"], "5432");
    assert_eq!(main.services[0].checks[1].check_restart.as_ref().unwrap().limit, 3);
    assert_eq!(host_options(&job), [""; 0]);
    assert_eq!(
        PodJob::warnings(&yaml(DATABASE)),
        [
            "spec.template.spec.tolerations has no effect",
            "spec.template.spec.securityContext.fsGroup adds the group to the containers, but does not change the group of a claim's files"
        ]
    );
}

#[test]
fn a_probe_needs_valid_header_names() {
    for (name, is_valid) in [("X-Token_1", true), ("X-Token:", false), ("", false)] {
        let probe = format!("readinessProbe: {{httpGet: {{port: 8080, httpHeaders: [{{name: '{name}', value: a}}]}}}}");
        let job = translate(&pod("", &probe)).unwrap().job;
        assert_eq!(admit_job(job, TARGET).is_ok(), is_valid, "{name}");
    }
}

#[test]
fn a_pod_can_ask_for_a_trusted_node() {
    for value in ["'true'", "''"] {
        let job = admitted(&pod(&format!("nodeSelector: {{revoada.dev/trusted: {value}}}"), ""));
        let constraint = &job.task_groups[0].constraints[0];
        assert_eq!(
            (&*constraint.l_target, &*constraint.r_target),
            ("${node.trusted}", "true")
        );
    }
}

#[test]
fn a_changed_annotation_of_a_template_changes_its_group() {
    let meta = |more: &str| {
        let resource = yaml(&DATABASE.replace("annotations: {", &format!("annotations: {{{more}")));
        admitted(&resource).task_groups[0].meta.clone()
    };
    assert_ne!(meta("checksum: a, "), meta("checksum: b, "));
    assert_eq!(meta("a: a, b: b, "), meta("b: b, a: a, "));
}

#[test]
fn a_field_that_would_not_do_what_it_says_gets_a_warning() {
    for (of_container, warning) in [
        (
            "livenessProbe: {httpGet: {port: 80, scheme: https}}",
            "scheme has no effect",
        ),
        (
            "readinessProbe: {tcpSocket: {port: 80}, failureThreshold: 6}",
            "failureThreshold has no effect",
        ),
        (
            "startupProbe: {exec: {command: [a], args: [b]}}",
            "startupProbe.exec.args has no effect",
        ),
        (
            "lifecycle: {preStop: {tcpSocket: {port: 80}}}",
            "preStop.tcpSocket has no effect",
        ),
        (
            "envFrom: [{secretRef: {name: a, key: b}}]",
            "envFrom[0].secretRef.key has no effect",
        ),
        (
            "env: [{name: A, value: a, valueFrom: {secretKeyRef: {name: a, key: b}}}]",
            "env[0].value has no effect",
        ),
        (
            "env: [{name: A, valueFrom: {fieldRef: {fieldpath: metadata.name}}}]",
            "lacks a fieldPath",
        ),
    ] {
        let warnings = PodJob::warnings(&pod("", of_container)).concat();
        assert!(warnings.contains(warning), "{of_container}: {warnings}");
    }
    let template = "{spec: {containers: [{name: c, image: i, ports: [{containerPort: 80, hostPort: 8080}]}]}}";
    for (kind, strategy) in [
        ("Deployment", "strategy: {rollingUpdate: {maxUnavailable: 0}}"),
        ("Deployment", "strategy: {rollingUpdate: {maxSurge: 2}}"),
        ("StatefulSet", "updateStrategy: {rollingUpdate: {maxUnavailable: 2}}"),
    ] {
        let spec = format!("{{replicas: 3, {strategy}, template: {template}}}");
        let resource = yaml(&format!(
            "{{apiVersion: apps/v1, kind: {kind}, metadata: {{name: a}}, spec: {spec}}}"
        ));
        assert_eq!(PodJob::warnings(&resource).len(), 1, "{strategy}");
    }
}

#[test]
fn a_fence_annotation_that_fences_nothing_is_refused() {
    let is_refused = |text: &str| {
        translate(&yaml(text)).is_err_and(|invalid| invalid.problems.concat().contains("revoada.dev/fence"))
    };
    for misspelt in ["fence: true", r#"fence: "True""#, r#"fenced: "true""#] {
        assert!(
            is_refused(&DATABASE.replace(r#"fence: "true""#, misspelt)),
            "{misspelt}"
        );
    }
    let annotations = r#"annotations: {revoada.dev/fence: "true"}"#;
    let moved = DATABASE
        .replace(annotations, "")
        .replace("namespace: team", annotations);
    assert!(is_refused(&moved));
}

#[test]
fn a_secret_by_itself_has_the_keys_that_its_pods_read() {
    let values = PodJob::values_of_secret("login", &json!({"stringData": {"password": "hunter2"}}));
    assert_eq!(values, translate(&yaml(DATABASE)).unwrap().secrets);
}

#[test]
fn secrets_stay_out_of_the_job_and_text_stays_literal() {
    let resource = yaml(DATABASE);
    let job = admitted(&resource);
    let main = &job.task_groups[0].tasks[2];
    assert_eq!(PodJob::references(&resource).len(), 2);
    assert_eq!(
        translate(&resource).unwrap().secrets.into_values().collect::<Vec<_>>(),
        ["hunter2"]
    );
    assert!(!job.text().contains("hunter2") && !job.text().contains("aHVudGVyMg"));
    assert_eq!(main.env["MODE"], "${NOMAD_META_dollar}{NOMAD_DC}");
    assert_eq!(
        main.config["args"],
        json!([
            "${URL}",
            "$(URL)",
            "$(UNKNOWN)",
            "db-${NOMAD_ALLOC_INDEX}",
            "${NOMAD_META_dollar}{HOME}"
        ]),
    );
    let page = &main.templates[0];
    assert!(page.embedded_tmpl == "{{ .x }} ${y}" && !page.embedded_tmpl.contains(&page.left_delim));
}

#[test]
fn fields_that_reach_the_host_become_host_options() {
    for (of_spec, of_container) in [
        ("hostNetwork: true", ""),
        ("hostPID: true", ""),
        ("hostIPC: true", ""),
        ("securityContext: {seccompProfile: {type: Unconfined}}", ""),
        ("securityContext: {sysctls: [{name: a, value: b}]}", ""),
        (
            "volumes: [{name: v, hostPath: {path: /srv}}]",
            "volumeMounts: [{name: v, mountPath: /v}]",
        ),
        ("", "securityContext: {privileged: true}"),
        ("", "securityContext: {capabilities: {add: [NET_ADMIN]}}"),
        ("", "ports: [{containerPort: 80, hostPort: 80}]"),
    ] {
        assert_eq!(
            host_options(&admitted(&pod(of_spec, of_container))).len(),
            1,
            "{of_spec}{of_container}"
        );
    }
}

#[test]
fn fields_that_cannot_be_honoured_are_refused_by_name() {
    let doubling: Vec<_> = (0..60).map(|_| "{name: A, value: \"x$(A)$(A)\"}").collect();
    for (of_spec, of_container, reason) in [
        ("hostUsers: false", "", "spec.hostUsers is not supported"),
        ("hostPID: \"true\"", "", "spec.hostPID must be true or false"),
        (
            "volumes: [{name: v, nfs: {}}]",
            "",
            "spec.volumes[0].nfs is not supported",
        ),
        (
            "volumes: [{name: v}]",
            "volumeMounts: [{name: v, mountPath: /v, subPath: ../x}]",
            "relative subPath",
        ),
        ("", "lifecycle: {postStart: {}}", "lifecycle.postStart is not supported"),
        ("", "lifecycle: {preStop: {}}", "lifecycle.preStop needs one of"),
        (
            "",
            "envFrom: [{secretRef: {name: other}}]",
            "Secret \"other\", which does not exist",
        ),
        ("", "resources: {limits: {memory: much}}", "not a quantity"),
        (
            "",
            "livenessProbe: {tcpSocket: {port: 1, host: db}}",
            "tcpSocket.host is not supported",
        ),
        ("", &format!("env: [{}]", doubling.join(", ")), "more than"),
    ] {
        let error = translate(&pod(of_spec, of_container)).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_deployment_surges_only_where_a_second_pod_fits() {
    let update = |of_container| {
        let spec = json!({"template": pod("", of_container)});
        let job =
            admitted(&json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}, "spec": spec}));
        job.task_groups[0]
            .update
            .as_ref()
            .map(|update| (update.max_parallel, update.canary))
    };
    assert_eq!(update(""), Some((1, 1)));
    assert_eq!(update("ports: [{containerPort: 80, hostPort: 8080}]"), Some((1, 0)));
}

#[test]
fn a_name_that_is_too_long_for_the_variable_of_its_secrets_is_refused() {
    let with_name = |of_container, length: usize| {
        let mut pod = pod("", of_container);
        pod["metadata"]["name"] = format!("{}.{}", "a".repeat(59), "b".repeat(length - 60)).into();
        translate(&pod).map(drop).map_err(|error| error.to_string())
    };
    let secret = "envFrom: [{secretRef: {name: login}}]";
    assert_eq!(with_name(secret, 113), Ok(()));
    assert_eq!(with_name("", 114), Ok(()));
    assert!(with_name(secret, 114).unwrap_err().contains("at most 113 characters"));
}

#[test]
fn only_a_policy_against_pulling_latest_is_kept_in_the_job() {
    for (of_container, expected) in [
        ("", None),
        ("imagePullPolicy: Always", Some(true)),
        ("imagePullPolicy: IfNotPresent", Some(false)),
    ] {
        let job = admitted(&pod("", of_container));
        let config = &job.task_groups[0].tasks[0].config;
        assert_eq!(config.get("force_pull").and_then(Value::as_bool), expected);
        assert!(config.contains_key("pod"));
    }
}

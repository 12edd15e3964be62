//! Probes, hooks, folders of volumes, and node affinity.

use super::*;

const CLAIM: &str = "volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]";

fn affinity(terms: &str) -> String {
    format!(
        "affinity: {{nodeAffinity: {{requiredDuringSchedulingIgnoredDuringExecution: {{nodeSelectorTerms: [{terms}]}}}}}}"
    )
}

#[test]
fn a_grpc_probe_and_a_pre_stop_hook_need_no_host_access() {
    let job = admitted(&pod(
        "",
        "readinessProbe: {grpc: {port: 9000, service: shop}}, lifecycle: {preStop: {exec: {command: [sh, -c, 'echo $$ $(A)']}}}",
    ));
    let task = &job.task_groups[0].tasks[0];
    let check = &task.services[0].checks[0];
    assert_eq!(
        [&check.kind, &check.port_label, &check.grpc_service],
        ["grpc", "9000", "shop"]
    );
    assert_eq!(
        task.config["pod"][0]["pre_stop"],
        json!({"Type": "script", "Command": "sh", "Args": ["-c", "echo $$ $(A)"]})
    );
    assert_eq!(host_options(&job), [""; 0]);
}

#[test]
fn the_startup_probe_has_its_own_time() {
    let probes = "startupProbe: {tcpSocket: {port: 80}, failureThreshold: 30}, \
        livenessProbe: {tcpSocket: {port: 80}, initialDelaySeconds: 2}";
    let job = admit_job(translate(&pod("", probes)).unwrap().job, TARGET).unwrap().job;
    let checks = job.task_groups[0].tasks[0].services[0].checks.iter();
    let rules = checks.map(|check| {
        let rule = check.check_restart.as_ref();
        rule.map(|rule| (rule.limit, rule.grace / SECOND_NS))
    });
    assert_eq!(Vec::from_iter(rules), [Some((30, 10)), Some((3, 2))]);
}

#[test]
fn a_sub_path_names_the_volume_that_it_must_not_leave() {
    let mount = |volumes: &str| {
        let job = admitted(&pod(
            volumes,
            "volumeMounts: [{name: v, mountPath: /v, subPath: ./a//b/}]",
        ));
        job.task_groups[0].tasks[0].config["mount"][0].clone()
    };
    assert_eq!(mount(CLAIM)["volume_options"], json!([{"subpath": "a/b"}]));
    let of_host = mount("volumes: [{name: v, hostPath: {path: /srv}}]");
    assert_eq!(of_host["bind_options"][0]["beneath"], "/srv");
}

#[test]
fn required_node_affinity_becomes_constraints() {
    let constraints = |terms: &str| {
        let job = admitted(&pod(&affinity(terms), ""));
        let all = job.task_groups[0].constraints.iter();
        Vec::from_iter(all.map(|one| format!("{} {} {}", one.l_target, one.operand, one.r_target)))
    };
    let one_term = "{matchExpressions: [{key: kubernetes.io/arch, operator: In, values: [amd64, arm64]}, \
        {key: disk, operator: NotIn, values: [hdd, tape]}, {key: cores, operator: Gt, values: ['8']}, \
        {key: revoada.dev/trusted, operator: Exists}]}";
    assert_eq!(
        constraints(one_term),
        [
            "${attr.cpu.arch} set_contains_any amd64,arm64",
            "${meta.disk} != hdd",
            "${meta.disk} != tape",
            "${meta.cores} version > 8",
            "${node.trusted} = true",
        ]
    );
    let two_terms = "{matchExpressions: [{key: gpu, operator: DoesNotExist}, {key: zone, operator: In, values: [a]}]}, {}, \
        {matchFields: [{key: metadata.name, operator: In, values: [node-2]}]}";
    assert_eq!(
        constraints(two_terms),
        ["node matches ${meta.gpu} is_not_set && ${meta.zone} = a || ${node.unique.name} = node-2"]
    );
    for (terms, reason) in [
        ("{}", "matches no node"),
        (
            "{matchExpressions: [{key: a, operator: In}]}",
            "matchExpressions[0] needs the operator",
        ),
        (
            "{matchExpressions: [{key: a, operator: In, values: ['b || c']}]}",
            "values of letters",
        ),
    ] {
        let error = translate(&pod(&affinity(terms), "")).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn only_a_host_port_opens_a_port_and_a_probe_reaches_no_port_of_the_host() {
    let container = "ports: [{containerPort: 5432}, {containerPort: 81, hostIP: 0.0.0.0}, {containerPort: 80, hostPort: 8080}], \
        readinessProbe: {httpGet: {port: 22}}";
    let mut job = translate(&pod("", container)).unwrap().job;
    let network = admit_job(job.clone(), TARGET).unwrap().job.task_groups[0].networks[0].clone();
    let opened = network.reserved_ports.iter().chain(&network.dynamic_ports);
    assert_eq!(Vec::from_iter(opened.map(|port| port.to)), [80]);

    assert_eq!(host_options(&admit_job(job.clone(), TARGET).unwrap().job), [""; 0]);
    job["TaskGroups"][0]["Networks"][0]["Mode"] = "host".into();
    assert_eq!(host_options(&admit_job(job, TARGET).unwrap().job).len(), 1);
}

#[test]
fn a_host_port_opens_only_its_protocol_and_its_address() {
    let protocol = |ports: &[&str]| {
        let ports = ports
            .iter()
            .map(|more| format!("{{containerPort: 53, hostPort: 5353, {more}}}"));
        let pod = pod("", &format!("ports: [{}]", Vec::from_iter(ports).join(", ")));
        let job = translate(&pod).map(|translated| translated.job);
        job.map(|job| job["TaskGroups"][0]["Networks"][0]["ReservedPorts"][0]["Protocol"].clone())
    };
    assert_eq!(protocol(&[""]), Ok(json!("tcp")));
    assert_eq!(protocol(&["protocol: UDP"]), Ok(json!("udp")));
    assert_eq!(protocol(&["", "protocol: UDP"]), Ok(Value::Null));
    let widened = protocol(&["hostIP: 127.0.0.1", "protocol: UDP"]);
    assert!(
        widened
            .unwrap_err()
            .to_string()
            .contains("ports[1] has a second hostIP")
    );
}

#[test]
fn a_claim_of_the_class_mirrored_becomes_a_mirrored_volume() {
    let resource = pod(CLAIM, "volumeMounts: [{name: v, mountPath: /d}]");
    let translated = |claim: &str| {
        let referenced = PodJob::references(&resource).into_iter().map(|one| (one, yaml(claim)));
        let job = job_of_resource(&resource, &referenced.collect());
        job.map(|job| job.job["TaskGroups"][0]["Meta"]["revoada.mirrors"].clone())
    };
    let claim = "{metadata: {name: data, annotations: {revoada.dev/copies: '3'}}, \
        spec: {storageClassName: mirrored, resources: {requests: {storage: 2Gi}}}}";
    assert_eq!(translated(claim).unwrap(), "data size=2048MiB copies=3 min_copies=1");
    assert_eq!(translated(&claim.replace("mirrored", "standard")).unwrap(), Value::Null);
    let refusal = translated(&claim.replace("storage: 2Gi", "")).unwrap_err();
    assert!(
        refusal.problems[0].contains("needs spec.resources.requests.storage"),
        "{refusal}"
    );
}

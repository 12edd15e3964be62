use serde_json::json;

use super::*;

pub(crate) const TARGET: JobTarget<'static> = JobTarget {
    region: "global",
    namespace: None,
};

/// Returns a job of one container, with fields added to the job, its group and its task.
pub(crate) fn job_with(of_job: Value, of_group: Value, of_task: Value) -> Value {
    let merged = |mut base: Value, more: Value| {
        base.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        base
    };
    let task = merged(
        json!({"Name": "t", "Driver": "docker", "Config": {"image": "web"}}),
        of_task,
    );
    let group = merged(json!({"Name": "g", "Tasks": [task]}), of_group);
    merged(json!({"ID": "j", "TaskGroups": [group]}), of_job)
}

/// Returns that job with the fields of a line such as `task {"User": "x"}`.
pub(crate) fn job_of(line: &str) -> Value {
    let (level, fields) = line.split_once(' ').unwrap();
    let mut fields: Value = serde_json::from_str(fields).unwrap();
    match level {
        "job" => job_with(fields, json!({}), json!({})),
        "group" => job_with(json!({}), fields, json!({})),
        "task" => job_with(json!({}), json!({}), fields),
        _ => {
            fields.as_object_mut().unwrap().entry("image").or_insert("web".into());
            job_with(json!({}), json!({}), json!({"Config": fields}))
        }
    }
}

#[test]
fn groups_inherit_from_the_job_and_tasks_from_the_group() {
    let job = job_with(
        json!({"update": {"CANARY": 2}, "Reschedule": {"Delay": 7_000_000_000_u64}, "ParentID": "p", "VaultToken": "s", "Version": 4}),
        json!({"Update": {"MaxParallel": 3}, "RestartPolicy": {"Attempts": 5}}),
        json!({"RestartPolicy": {"Mode": "delay"}, "Services": [{"Name": "${JOB}-${TASK}"}]}),
    );
    let job = admit_job(
        job,
        JobTarget {
            namespace: Some("team"),
            ..TARGET
        },
    )
    .unwrap()
    .job;
    let group = &job.task_groups[0];
    let (update, task) = (group.update.as_ref().unwrap(), &group.tasks[0]);
    assert_eq!(
        (update.canary, update.max_parallel, update.health_check.as_str()),
        (2, 3, "checks")
    );
    assert_eq!(group.reschedule_policy.as_ref().unwrap().delay, 7_000_000_000);
    assert_eq!(
        (task.restart_policy.attempts, task.restart_policy.mode.as_str()),
        (5, "delay")
    );
    assert_eq!((task.resources.cpu_mhz, task.resources.memory_mb), (100, 300));
    assert_eq!(
        (
            job.namespace.as_str(),
            job.parent_id.as_str(),
            task.services[0].name.as_str()
        ),
        ("team", "", "j-t")
    );
    assert_eq!(
        (&job.to_value()["VaultToken"], job.to_value().get("Version")),
        (&json!(""), None)
    );
}

#[test]
fn equal_jobs_have_equal_text_and_a_second_pass_changes_nothing() {
    let text = |job| canonical_job(job, TARGET).unwrap().to_string();
    assert_eq!(
        text(job_of(
            r#"task {"Env": {"a": "1", "b": "2"}, "Meta": {}, "Config": {"x": 1.0, "image": "i"}}"#
        )),
        text(job_of(
            r#"task {"env": {"b": "2", "a": "1"}, "Templates": [], "Config": {"image": "i", "x": 1}}"#
        )),
    );
    for kind in ["service", "batch", "system", "sysbatch"] {
        for update in [json!(null), json!({}), json!({"MaxParallel": 0})] {
            let services = json!([{"CheckRestart": {"Limit": 2}, "Checks": [{"Type": "tcp"}]}]);
            let once = text(job_with(
                json!({"Type": kind, "Update": update, "Periodic": {"Spec": "@daily"}}),
                json!({"Scaling": {"Max": 3}, "Services": services}),
                json!({"Resources": {"Cores": 1}, "Templates": [{"Uid": -1}], "LogConfig": {"Enabled": false}}),
            ));
            assert_eq!(text(serde_json::from_str(&once).unwrap()), once);
        }
    }
}

#[test]
fn an_invalid_job_is_refused_with_the_reason() {
    let cases = r#"job {"ID": "a b"} => Job ID contains a space
        job {"ID": "../a"} => between its slashes
        job {"Type": "x"} => Invalid job type
        job {"Region": "eu"} => other regions
        job {"Dispatched": true} => 'Dispatched' set
        job {"Priority": "high"} => Job.Priority must be a whole number
        job {"TaskGroups": [null]} => Job.TaskGroups[0] must be an object
        job {"Multiregion": {}} => multiregion is not supported
        job {"Type": "batch", "Periodic": {"Specs": ["61 * * * *"]}} => Invalid cron spec
        job {"Type": "batch", "Periodic": {"Spec": "@daily", "TimeZone": "../x"}} => Invalid time zone
        job {"Type": "batch", "Update": {}} => does not allow update block
        job {"Constraints": [{"LTarget": "a", "Operand": "regexp", "RTarget": "("}]} => failed to compile
        job {"Meta": {"exclusive": "true"}, "Update": {"Canary": 1}} => cannot have canaries
        job {"Meta": {"exclusive": "True"}} => would not keep it from running twice
        task {"Meta": {"Exclusive": "true"}} => would not keep it from running twice
        group {"Tasks": []} => Missing tasks for task group
        group {"Count": -1} => count can't be negative
        group {"Count": 10001} => the limit is 10000
        group {"Volumes": {"v": {"Type": "csi"}}} => CSI
        group {"Networks": [{"Mode": "cni/x"}]} => "cni/x" is not supported
        group {"Networks": [{"DynamicPorts": [{"Label": "a"}, {"Label": "a"}]}]} => already in use
        group {"Services": [{"Connect": {}}]} => connect
        group {"Services": [{"PortLabel": "web"}]} => "web" does not exist
        group {"Services": [{"Checks": [{"Type": "tcp"}]}]} => check requires a port
        group {"Services": [{"Checks": [{"Type": "http", "Header": {"X Y": ["a"]}}]}]} => header name "X Y"
        group {"Services": [{"Checks": [{"Type": "http", "Header": {"X": ["a\n"]}}]}]} => header "X" has a control
        group {"Services": [{"Checks": [{"Type": "http", "Method": "GET /"}]}]} => method "GET /"
        task {"Name": ".."} => Task name cannot be
        task {"Driver": "java"} => "java" is not supported
        task {"Vault": {}} => vault is not supported
        task {"Resources": {"Devices": [{}]}} => device is not supported
        task {"Resources": {"MemoryMB": 1}} => minimum MemoryMB value is 10
        task {"KillSignal": "SIGNOPE"} => invalid signal
        task {"Config": {}} => "image" is required
        task {"Artifacts": [{"GetterSource": "https://a/b", "RelativeDest": "local/../../../x"}]} => destination escapes
        task {"Templates": [{"EmbeddedTmpl": "x", "DestPath": "../../x"}]} => destination escapes
        config {"imag": "x"} => named "imag"
        config {"args": "x"} => must be a list of strings"#;
    for (line, reason) in cases.lines().map(|case| case.trim().split_once(" => ").unwrap()) {
        let error = admit_job(job_of(line), TARGET).unwrap_err().to_string();
        assert!(
            error.contains(" occurred:\n\t* ") && error.contains(reason),
            "{line}: {error}"
        );
    }
}

#[test]
fn blocks_without_effect_get_a_warning() {
    let admitted = admit_job(job_of(r#"task {"Identity": {"Env": true}}"#), TARGET).unwrap();
    assert_eq!(
        admitted.warnings,
        ["Task \"t\": identity (a task gets no token) has no effect"]
    );
}

#[test]
fn a_setting_that_would_not_do_what_it_says_gets_one_warning() {
    let cases = r#"job {"Constraint": [{"RTarget": "a"}]} => Job.Constraint is unknown
        group {"Disconnect": {"Replace": true}} => Job.TaskGroups[0].Disconnect is unknown
        group {"Networks": [{"DNS": {"Servers": ["192.0.2.1"]}}], "Tasks": [{"Name": "t", "Driver": "exec", "Config": {"command": "x"}}]} => node's network
        group {"Services": [{"AddressMode": "alloc"}]} => address_mode
        task {"Services": [{"Meta": {"a": "b"}}]} => meta has no effect
        task {"Services": [{"CheckRestart": {"IgnoreWarnings": true}, "Checks": [{"Type": "script", "Command": "x", "Interval": 1000000000, "Timeout": 1000000000}]}]} => ignore_warnings
        task {"Resources": {"Cores": 1}} => does not pin
        config {"logging": {"type": "syslog"}} => logging has no effect
        config {"volume_driver": "nfs", "volumes": ["data:/db"]} => volume plugins
        config {"mount": [{"source": "a", "target": "/a", "volume_options": [{"driver_config": [{"name": "nfs"}]}]}]} => volume plugins
        config {"mounts": [{"source": "a", "target": "/a", "volume_options": {"driver_config": {"options": {"o": "x"}}}}]} => volume plugins
        config {"os": "linux"} => os has no effect without arch"#;
    for (line, warning) in cases.lines().map(|case| case.trim().split_once(" => ").unwrap()) {
        let warnings = admit_job(job_of(line), TARGET).unwrap().warnings;
        assert!(
            warnings.len() == 1 && warnings[0].contains(warning),
            "{line}: {warnings:?}"
        );
    }
    let quiet = r#"job {"Version": 3, "Status": "running", "Later": false, "Meta": {"exclusive": "false"}}
        group {"Networks": [{"Mode": "none"}]}
        config {"volume_driver": "local", "volumes": ["data:/db"]}
        config {"os": "linux", "arch": "arm64"}"#;
    for line in quiet.lines() {
        assert_eq!(
            admit_job(job_of(line.trim()), TARGET).unwrap().warnings,
            [""; 0],
            "{line}"
        );
    }
}

#[test]
fn a_template_that_no_node_writes_gets_a_warning() {
    let warnings = |perms: &str| {
        let templates = json!([{"EmbeddedTmpl": "x", "DestPath": "local/x", "Perms": perms}]);
        let job = job_of(&format!("task {}", json!({"Templates": templates})));
        admit_job(job, TARGET).unwrap().warnings
    };
    assert!(warnings("0777").is_empty());
    assert!(warnings("1644").concat().contains("perms are above 777"));
}

#[test]
fn a_job_that_its_defaults_would_blow_up_is_refused() {
    let job = job_with(json!({}), json!({"Tasks": vec![json!({}); 20_000]}), json!({}));
    assert_eq!(canonical_job(job, TARGET), Err(too_large()));
}

fn reaches_host(line: &str) -> bool {
    let job = JobDocument::parse(canonical_job(job_of(line.trim()), TARGET).unwrap()).unwrap();
    !host_options(&job).is_empty()
}

#[test]
fn everything_off_the_list_reaches_the_host() {
    let cases = r#"task {"Driver": "raw_exec"}
        task {"Driver": "exec", "Config": {"command": "x"}, "User": "nobody"}
        task {"Artifacts": [{"GetterSource": "git::file:///srv/x"}]}
        task {"Artifacts": [{"GetterSource": "${NOMAD_META_url}"}]}
        task {"Artifacts": [{"GetterSource": "http://u:p@127.0.0.2:8000/x"}]}
        task {"Artifacts": [{"GetterSource": "git::http://[::1]/x"}]}
        task {"Artifacts": [{"GetterSource": "https://${NOMAD_META_server}/x"}]}
        task {"Templates": [{"Uid": 0}]}
        task {"Templates": [{"Perms": "4755"}]}
        task {"Resources": {"Networks": [{"ReservedPorts": [{"Label": "a", "Value": 22}]}]}}
        group {"Volumes": {"v": {"Type": "host", "Source": "data"}}}
        group {"Services": [{"Address": "192.0.2.1"}]}
        group {"Services": [{"Checks": [{"PortLabel": "22"}]}]}
        config {"privileged": "true"}
        config {"Privileged": true}
        config {"something_new": 1}
        config {"cap_add": ["sys_admin"]}
        config {"group_add": ["keep-groups"]}
        config {"network_mode": "${NOMAD_META_mode}"}
        config {"image": "oci-archive:/srv/x"}
        config {"image": "di${NOMAD_META_x}"}
        config {"volumes": ["/srv:/srv"]}
        config {"volumes": ["local/../../..:/x"]}
        config {"volumes": ["${NOMAD_META_x}:/x"]}
        config {"volumes": ["local:/x:rshared"]}
        config {"mount": {"type": "bind", "source": "/"}}
        config {"mount": [{"type": "${NOMAD_META_x}", "source": "a"}]}
        config {"mounts": [{"source": "/srv"}]}
        config {"mounts": [{"source": "a", "volume_options": [{"driver_config": [{}]}]}]}
        config {"pod": [{"other": true}]}"#;
    cases.lines().for_each(|line| assert!(reaches_host(line), "{line}"));
}

#[test]
fn harmless_options_need_no_permission() {
    let cases = r#"task {"User": "root", "Artifacts": [{"GetterSource": "git::https://example.invalid/x"}]}
        task {"Artifacts": [{"GetterSource": "https://u:${NOMAD_META_p}@example.invalid/${NOMAD_META_x}"}]}
        group {"Networks": [{"ReservedPorts": [{"Label": "a", "Value": 8080, "To": 80}]}], "Services": [{"PortLabel": "a"}]}
        config {"image": "redis:${NOMAD_META_tag}", "privileged": false, "network_mode": "bridge", "cap_drop": ["all"]}
        config {"volumes": ["local/x:/x:ro", "../alloc/data:/data"]}
        config {"mount": [{"type": "volume", "source": "db", "target": "/db"}, {"type": "tmpfs", "target": "/t"}]}"#;
    cases.lines().for_each(|line| assert!(!reaches_host(line), "{line}"));
}

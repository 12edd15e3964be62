//! Fields on which data or isolation depends.

use revoada_scheduler::{MemoryVolume, needs_new_allocations};

use super::*;

fn refusal(resource: &Value) -> String {
    translate(resource).unwrap_err().problems.concat()
}

#[test]
fn the_node_checks_the_user_that_a_pod_leaves_to_its_image() {
    for (of_pod, of_container, expected) in [
        ("runAsNonRoot: true", "", true),
        ("", "runAsNonRoot: true", true),
        ("runAsNonRoot: true", "runAsNonRoot: false", false),
        ("runAsNonRoot: true", "runAsUser: 5", false),
    ] {
        let [of_pod, of_container] = [of_pod, of_container].map(|fields| format!("securityContext: {{{fields}}}"));
        let job = admitted(&pod(&of_pod, &of_container));
        assert_eq!(job.task_groups[0].tasks[0].meta.is_non_root, expected);
        assert_eq!(job.protection_after_upgrade().is_some(), expected);
    }
}

#[test]
fn an_empty_dir_is_on_its_medium_or_refused() {
    let with = |fields: &str| {
        let volumes = format!("volumes: [{{name: keys, emptyDir: {{{fields}}}}}]");
        pod(&volumes, "volumeMounts: [{name: keys, mountPath: /keys}]")
    };
    let resource = with("medium: Memory, sizeLimit: 1Mi");
    let expected = MemoryVolume {
        name: "keys".to_owned(),
        size_bytes: 1 << 20,
    };
    assert_eq!(
        admitted(&resource).task_groups[0].tasks[0].meta.memory_volumes,
        [expected]
    );
    assert_eq!(PodJob::warnings(&resource), [""; 0]);
    assert!(refusal(&with("medium: memory")).contains("emptyDir.medium"));
    assert!(refusal(&with("medium: Memory, sizeLimit: much")).contains("sizeLimit"));
}

#[test]
fn a_policy_against_pulls_restarts_nothing() {
    let [before, after] =
        ["IfNotPresent", "Never"].map(|policy| admitted(&pod("", &format!("imagePullPolicy: {policy}"))));
    assert!(after.task_groups[0].tasks[0].meta.never_pulls);
    assert!(!needs_new_allocations(&before, &after, "p"));
    assert!(refusal(&pod("", "imagePullPolicy: never")).contains("imagePullPolicy"));
}

#[test]
fn a_rule_against_repeating_a_job_is_refused() {
    for (field, value) in [
        ("podFailurePolicy", json!({"rules": [{"action": "FailJob"}]})),
        ("backoffLimitPerIndex", json!(0)),
        ("maxFailedIndexes", json!(0)),
    ] {
        let template = json!({"spec": pod("restartPolicy: Never", "")["spec"]});
        let mut job =
            json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "j"}, "spec": {"template": template}});
        job["spec"][field] = value;
        assert!(
            refusal(&job).starts_with(&format!("spec.{field} is not supported")),
            "{field}"
        );
    }
}

#[test]
fn a_claim_template_for_one_pod_and_a_misplaced_security_context_are_refused() {
    assert!(refusal(&yaml(&DATABASE.replace("ReadWriteOnce", "ReadWriteOncePod"))).contains("ReadWriteOncePod"));
    let mut misplaced = pod("", "");
    misplaced["securityContext"] = json!({"runAsNonRoot": true});
    assert_eq!(refusal(&misplaced), "securityContext belongs in spec");
}

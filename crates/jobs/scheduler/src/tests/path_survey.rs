//! The first placement of a service with a host path follows the answers of the nodes.

use revoada_core::FeatureLevel;

use super::*;

const EMPTY: Option<HostPathState> = Some(HostPathState::Empty);
const EXEMPT: Option<HostPathState> = Some(HostPathState::Exempt);

fn content(identity: &str) -> Option<HostPathState> {
    Some(HostPathState::Content(identity.to_owned()))
}

/// Returns a Compose job whose service `g` writes `/srv/db`.
fn shop(count: u32, changes: &Value) -> Value {
    let base = json!({"Meta": {META_GROUP_NAMES: "true"}, "task": {"Config": {"volumes": ["/srv/db:/d"]}}});
    job_json("shop", count, &merged(base, changes))
}

/// Submits a job as the leader does. Each node that is asked has its entry of `states` at every path; none is silent.
fn submit(bench: &mut SchedulerBench, job: Value, states: &[Option<HostPathState>]) -> Result<Vec<u128>, String> {
    let mut submitted = registration(job);
    let mut answers = HostPathAnswers::new();
    for (node, paths) in bench.state.host_path_questions(&submitted.job) {
        if let Some(state) = &states[node.0 as usize - 1] {
            answers.insert(node, paths.into_iter().map(|path| (path, state.clone())).collect());
        }
    }
    submitted.host_paths = Some(answers);
    (bench.try_send(WorkCommand::Register(submitted))).map_err(|refusal| refusal.to_string())?;
    bench.converge();
    Ok(bench.live().iter().map(|one| one.node.0).collect())
}

#[test]
fn a_service_goes_to_the_one_machine_that_has_its_path() {
    for (states, node) in [
        ([content("a"), EMPTY, EMPTY], 1),
        ([EMPTY, EMPTY, content("a")], 3),
        ([EMPTY, content("a"), content("a")], 2),
        ([None, EXEMPT, EMPTY], 2),
    ] {
        let nodes = submit(&mut SchedulerBench::new(3), shop(2, &json!({})), &states);
        assert_eq!(nodes, Ok(vec![node; 2]), "{states:?}");
    }
    for states in [[EMPTY; 3], [EXEMPT, EXEMPT, content("server")]] {
        let mut nodes = submit(&mut SchedulerBench::new(3), shop(3, &json!({})), &states).unwrap();
        nodes.sort_unstable();
        assert_eq!(nodes, [1, 2, 3], "{states:?}");
    }
}

#[test]
fn a_job_is_refused_until_a_constraint_leaves_no_doubt() {
    let without_n3 = json!({"Constraints": [{"LTarget": "${node.unique.name}", "Operand": "!=", "RTarget": "n3"}]});
    for (third, reason, constraint) in [
        (content("b"), "several machines have data there (n2 and n3)", "== n2"),
        (None, "there is no answer from n3", "!= n3"),
        (Some(HostPathState::Unreadable), "n3 may not read /srv/db", "!= n3"),
    ] {
        let (mut bench, states) = (SchedulerBench::new(3), [EMPTY, content("a"), third]);
        let refusal = submit(&mut bench, shop(1, &json!({})), &states).unwrap_err();
        let start = format!("\"g\" writes /srv/db on its node, and {reason}");
        let end = format!("`deploy: {{ placement: {{ constraints: [\"node.hostname {constraint}\"] }} }}`");
        assert!(refusal.starts_with(&start) && refusal.ends_with(&end), "{refusal}");
        assert!(bench.state.newest_version(&key("shop")).is_none());
        assert_eq!(submit(&mut bench, shop(1, &without_n3), &states), Ok(vec![2]));
    }
}

#[test]
fn a_claim_wins_and_a_renamed_service_asks_again() {
    let mut bench = SchedulerBench::new(3);
    submit(&mut bench, shop(1, &json!({})), &[EMPTY, content("a"), EMPTY]).unwrap();
    let updated = shop(1, &with_image(&json!({}), "b"));
    assert_eq!(submit(&mut bench, updated, &[content("b"), None, None]), Ok(vec![2]));
    let renamed = shop(1, &json!({"group": {"Name": "h"}}));
    assert_eq!(submit(&mut bench, renamed, &[EMPTY, EMPTY, content("a")]), Ok(vec![3]));
}

#[test]
fn replicas_that_may_not_share_a_node_each_get_one_machine() {
    let apart = json!({"Constraints": [{"Operand": "distinct_hosts"}]});
    let (mut bench, states) = (SchedulerBench::new(4), [EMPTY, content("a"), EMPTY, content("b")]);
    assert_eq!(submit(&mut bench, shop(2, &apart), &states), Ok(vec![2, 4]));
}

#[test]
fn a_service_with_a_common_volume_follows_the_one_whose_path_has_content() {
    for (states, node) in [([content("a"), EMPTY], 1), ([EMPTY, content("a")], 2)] {
        let mount = json!([{"type": "volume", "source": "v", "target": "/v"}]);
        let mut job = shop(1, &json!({"task": {"Config": {"mount": mount}}}));
        let mut first = merged(job["TaskGroups"][0].clone(), &json!({"Name": "first"}));
        first["Tasks"][0]["Config"]["volumes"] = json!([]);
        job["TaskGroups"].as_array_mut().unwrap().insert(0, first);
        assert_eq!(submit(&mut SchedulerBench::new(2), job, &states), Ok(vec![node; 2]));
    }
}

#[test]
fn the_word_of_an_untrusted_node_attracts_no_service() {
    let mut bench = SchedulerBench::new(1);
    bench.send(WorkCommand::RegisterNode {
        node: WorkId(2),
        name: "n2".to_owned(),
        trusted: false,
        fingerprint: machine(2),
    });
    let refusal = submit(&mut bench, shop(1, &json!({})), &[EMPTY, content("a")]).unwrap_err();
    assert!(
        refusal.contains("the untrusted node n2 reports data there"),
        "{refusal}"
    );
}

#[test]
fn nodes_are_asked_only_for_paths_that_hold_the_data_of_one_machine() {
    let mut bench = SchedulerBench::new(0);
    let mut with_nas = machine(1);
    let nas = HostVolume {
        path: "/nas".to_owned(),
        shared: true,
        ..HostVolume::default()
    };
    with_nas.volumes.insert("nas".to_owned(), nas);
    bench.send(join(1, with_nas));
    let asked = |changes: &Value| {
        let questions = bench.state.host_path_questions(&registration(shop(2, changes)).job);
        Vec::from_iter(questions.into_values().flatten()).join(" ")
    };
    for (bind, expected) in [
        ("/srv/db:/d", "/srv/db"),
        ("/srv/${NOMAD_ALLOC_INDEX}:/d", "/srv/0 /srv/1"),
        ("/srv/${meta.rack}/${NOMAD_JOB_NAME}:/d", "/srv/r1/shop"),
        ("/srv/${NOMAD_ALLOC_ID}:/d", ""),
        ("/srv/db:/d:ro", ""),
        ("/srv/db.sock:/d", ""),
        ("/etc/localtime:/d", ""),
        ("/nas/db:/d", ""),
    ] {
        assert_eq!(asked(&json!({"task": {"Config": {"volumes": [bind]}}})), expected);
    }
    assert_eq!(asked(&json!({"Type": "system"})), "");
}

#[test]
fn only_a_first_placement_waits_for_the_end_of_an_upgrade() {
    let mut bench = SchedulerBench::new(1);
    submit(&mut bench, shop(1, &json!({})), &[EMPTY]).unwrap();
    bench.state.set_feature_level(FeatureLevel::FIRST);
    let updated = shop(1, &with_image(&json!({}), "b"));
    assert_eq!(submit(&mut bench, updated, &[]), Ok(vec![1]));
    let refusal = submit(&mut bench, shop(1, &json!({"group": {"Name": "h"}})), &[]).unwrap_err();
    assert!(refusal.ends_with("run `revoada upgrade finish`"), "{refusal}");
}

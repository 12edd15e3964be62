//! The work that untrusted nodes get.

use revoada_core::FeatureLevel;

use super::*;

/// Makes a cluster of the trusted node n1 and the untrusted n2, which does not enforce the rule yet.
fn mixed() -> SchedulerBench {
    let mut bench = SchedulerBench::new(1);
    bench.send(WorkCommand::RegisterNode {
        node: WorkId(2),
        name: "n2".to_owned(),
        trusted: false,
        fingerprint: machine(2),
    });
    bench
}

fn enforce() -> WorkCommand {
    WorkCommand::Untrusted(UntrustedCommand::Enforce)
}

fn constrained(left: &str, operator: &str, right: &str) -> Value {
    json!({"Constraints": [{"LTarget": left, "Operand": operator, "RTarget": right}]})
}

/// Returns a constraint that only n2 meets, and that asks for no untrusted node.
fn by_label() -> Value {
    constrained("${meta.rack}", "=", "r0")
}

fn on_untrusted(bench: &SchedulerBench) -> Vec<String> {
    let live = bench.live().into_iter().filter(|one| one.node == WorkId(2));
    live.map(|one| one.job.name.clone()).collect()
}

#[test]
fn only_an_equality_with_the_name_the_id_or_the_lack_of_trust_asks() {
    let id = WorkId(2).to_string();
    let terms = |terms: [&str; 2]| terms.join(TERM_SEPARATOR);
    let named = terms(["${node.unique.name} = n2", "${meta.rack} = r7"]);
    let labelled = terms(["${node.unique.name} = n7", "${meta.rack} = r0"]);
    let cases = [
        ("${node.trusted}", "=", "false", true),
        ("${node.unique.name}", "==", "n2", true),
        ("n2", "=", "${node.unique.name}", true),
        ("${node.unique.id}", "=", id.as_str(), true),
        ("${node.unique.name}", "set_contains_any", "n2,n3", true),
        ("node", MATCHES_OPERATOR, named.as_str(), true),
        ("node", MATCHES_OPERATOR, labelled.as_str(), false),
        ("${node.trusted}", "!=", "true", false),
        ("${node.unique.name}", "!=", "n1", false),
        ("${node.unique.name}", "regexp", "2$", false),
        ("${node.unique.name}", "=", "${node.unique.name}", false),
        ("${meta.rack}", "=", "r0", false),
    ];
    for (left, operator, right, asks) in cases {
        let mut bench = mixed();
        bench.send(enforce());
        bench.send(WorkCommand::SetEligible {
            node: WorkId(1),
            eligible: false,
        });
        bench.send(run("web", 1, &constrained(left, operator, right)));
        assert_eq!(!on_untrusted(&bench).is_empty(), asks, "{left} {operator} {right}");
    }
}

#[test]
fn a_system_job_runs_there_while_its_namespace_has_an_allowance() {
    let mut bench = mixed();
    bench.send(enforce());
    bench.send(run("agent", 1, &json!({"Type": "system"})));
    assert_eq!((bench.live().len(), on_untrusted(&bench).len()), (1, 0));
    bench.send(WorkCommand::Untrusted(UntrustedCommand::Allow(key(""))));
    assert_eq!(on_untrusted(&bench), ["agent"]);
    bench.send(WorkCommand::Untrusted(UntrustedCommand::Revoke(key(""))));
    assert_eq!((bench.live().len(), on_untrusted(&bench).len()), (1, 0));
}

#[test]
fn the_jobs_that_depend_on_untrusted_nodes_keep_them_after_the_upgrade() {
    let mut bench = mixed();
    bench.state.set_feature_level(FeatureLevel::OLDEST_SERVED);
    bench.send(run("sensor", 1, &by_label()));
    bench.send(run("vault", 1, &constrained("${meta.rack}", "=", "r1")));
    let periodic = json!({"Type": "batch", "Periodic": {"Enabled": true, "SpecType": "cron", "Spec": "0 * * * *"}});
    bench.send(run("nightly", 1, &merged(by_label(), &periodic)));
    bench.converge();
    assert!(!bench.state.awaits_untrusted_rule() && bench.try_send(enforce()).is_err());

    bench.state.set_feature_level(FeatureLevel::NEWEST);
    assert!(bench.state.awaits_untrusted_rule());
    bench.send(enforce());
    bench.change_leader();
    let allowed = Vec::from_iter(bench.state.untrusted_allowances());
    assert_eq!(allowed, [key("nightly"), key("sensor")]);
    bench.send(run("sensor", 1, &with_image(&by_label(), "b")));
    bench.send(run("new", 1, &by_label()));
    bench.converge();
    assert_eq!(on_untrusted(&bench), ["sensor"]);
    bench.send(WorkCommand::Launch {
        job: key("nightly"),
        scheduled_ns: None,
    });
    assert_eq!(on_untrusted(&bench).len(), 2);
}

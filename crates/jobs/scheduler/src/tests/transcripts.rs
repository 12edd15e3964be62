//! Transcripts of the state that a user sees after each step: only the lines that have changed.

use std::fmt::Write;
use std::ops::{Deref, DerefMut};

use super::*;

struct SchedulerStory {
    bench: SchedulerBench,
    shown: Vec<String>,
    text: String,
}

impl Deref for SchedulerStory {
    type Target = SchedulerBench;

    fn deref(&self) -> &SchedulerBench {
        &self.bench
    }
}

impl DerefMut for SchedulerStory {
    fn deref_mut(&mut self) -> &mut SchedulerBench {
        &mut self.bench
    }
}

impl SchedulerStory {
    fn new(nodes: u128) -> Self {
        Self {
            bench: SchedulerBench::new(nodes),
            shown: Vec::new(),
            text: String::new(),
        }
    }

    fn step(&mut self, title: &str, command: WorkCommand) {
        let refusal = self.try_send(command).err();
        self.show(title);
        if let Some(refusal) = refusal {
            writeln!(self.text, "  refused: {:?}", refusal.to_string()).unwrap();
        }
    }

    fn agents(&mut self) {
        self.obey();
        self.show("the agents report");
    }

    fn all_agents(&mut self) {
        self.converge();
        self.show("the agents report until nothing changes");
    }

    fn after(&mut self, seconds: u64) {
        self.wait(seconds * SECOND);
        self.show(&format!("{seconds} s pass"));
    }

    fn end_newest(&mut self, status: ClientStatus) {
        let newest = self.live().into_iter().max_by_key(|one| one.indexes.create).unwrap();
        self.report(&newest, with_status(status));
        self.show(&format!("{} is reported {status:?}", newest.name()));
    }

    fn deployment(&self) -> WorkId {
        self.state
            .all::<JobDeployment>()
            .max_by_key(|one| one.indexes.create)
            .unwrap()
            .id
    }

    fn show(&mut self, title: &str) {
        let lines = self.lines();
        writeln!(self.text, "# {title}").unwrap();
        for line in lines.iter().filter(|line| !self.shown.contains(line)) {
            writeln!(self.text, "  {line}").unwrap();
        }
        self.shown = lines;
    }

    fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for job in self.state.all::<JobRecord>() {
            let stable = if self.state.newest_version(&job.key).unwrap().stable {
                " stable"
            } else {
                ""
            };
            let queued: u32 = job.summary.values().map(|group| group.queued).sum();
            lines.push(format!(
                "job {} v{}{stable} {:?}, {queued} queued",
                job.key.name, job.version, job.status
            ));
            lines.extend(
                job.waiting
                    .iter()
                    .map(|(group, sentence)| format!("group {group} {sentence}")),
            );
            lines.extend((job.children != ChildrenSummary::default()).then(|| format!("{:?}", job.children)));
        }
        let mut evaluations: Vec<_> = self.state.all::<JobEvaluation>().collect();
        evaluations.sort_by_key(|one| (one.indexes.create, one.triggered_by.clone()));
        lines.extend(evaluations.into_iter().map(|one| evaluation_line(one)));
        let mut deployments: Vec<_> = self.state.all::<JobDeployment>().collect();
        deployments.sort_by_key(|one| one.indexes.create);
        for one in deployments {
            let healthy = one
                .groups
                .values()
                .map(|group| format!("{}/{}", group.healthy, group.desired_total));
            let healthy = healthy.collect::<Vec<_>>().join(" ");
            lines.push(format!(
                "deployment {} v{} {healthy} {:?}: {}",
                one.job.name, one.job_version, one.status, one.description
            ));
        }
        lines.extend(self.allocations().iter().map(|one| allocation_line(one)));
        let closed = self.state.all::<WorkNode>().filter(|node| !node.is_open());
        lines.extend(closed.map(|node| format!("node {}: {}", node.name, node.events.last().unwrap().message)));
        lines
    }
}

fn evaluation_line(one: &JobEvaluation) -> String {
    let mut line = format!(
        "evaluation #{} {} {:?}",
        one.indexes.create, one.triggered_by, one.status
    );
    if one.wait_until_ns > 0 {
        write!(line, " after {} s", (one.wait_until_ns - one.create_ns) / SECOND).unwrap();
    }
    for metrics in one.failed.values().filter(|_| one.blocked.is_some()) {
        let reasons: BTreeMap<_, _> = metrics
            .constraint_filtered
            .iter()
            .chain(&metrics.dimension_exhausted)
            .collect();
        write!(line, ", {} nodes evaluated: {reasons:?}", metrics.nodes_evaluated).unwrap();
    }
    line
}

fn allocation_line(one: &Allocation) -> String {
    let flags = [
        (one.canary, " canary"),
        (one.fenced, " fenced"),
        (one.previous.is_some(), " replacement"),
    ];
    let flags: String = flags.iter().filter(|flag| flag.0).map(|flag| flag.1).collect();
    let (name, status, why) = (one.name(), one.state.status, &one.desired_description);
    let line = format!(
        "{name} #{} v{} on {} {status:?}{flags}",
        one.indexes.create, one.job_version, one.node_name
    );
    if why.is_empty() {
        line
    } else if why.starts_with(CANNOT_MOVE) {
        format!("{line}, {why}")
    } else {
        format!("{line}, stop: {why}")
    }
}

fn constrained(left: &str, operator: &str, right: &str) -> Value {
    json!({"Constraints": [{"LTarget": left, "Operand": operator, "RTarget": right}]})
}

fn static_port(host_network: &str) -> Value {
    json!({"group": {"Networks": [{"ReservedPorts": [{"Label": "http", "Value": 80, "HostNetwork": host_network}]}]}})
}

fn named_volume() -> Value {
    json!({"task": {"Config": {"mount": [{"type": "volume", "source": "data", "target": "/data"}]}}})
}

#[test]
fn a_service_is_updated_in_place_or_one_allocation_at_a_time() {
    let mut story = SchedulerStory::new(2);
    let scale = |count| WorkCommand::Scale {
        job: key("web"),
        group: "g".to_owned(),
        count: Some(count),
        message: String::new(),
        error: false,
        author: String::new(),
    };
    story.step("run", run("web", 2, &json!({})));
    story.step("scale during the deployment", scale(3));
    story.agents();
    let source = Some(JobSource {
        source: "# a comment".to_owned(),
        ..JobSource::default()
    });
    story.step(
        "the same job from another file",
        WorkCommand::Register(JobRegistration {
            source,
            ..registration(job_json("web", 2, &json!({})))
        }),
    );
    for (id, index) in [("web", 0), ("web", 99), ("other", 7)] {
        let checked = JobRegistration {
            enforce_index: Some(index),
            ..registration(job_json(id, 2, &json!({})))
        };
        story.step("check the index", WorkCommand::Register(checked));
    }
    story.step("another priority", run("web", 2, &json!({"Priority": 60})));
    story.agents();
    let changed = job_json("web", 2, &with_image(&json!({}), "b"));
    let plan = story
        .state
        .plan(registration(changed.clone()).job, story.now_ns)
        .unwrap();
    assert_eq!(
        plan.updates["g"],
        GroupUpdates {
            destructive: 1,
            ignore: 1,
            ..GroupUpdates::default()
        }
    );
    story.step("another image", WorkCommand::Register(registration(changed)));
    story.agents();
    story.agents();
    story.step("scale down", scale(1));
    story.step("stop", stop("web", false));
    story.agents();
    story.wait(5 * 3_600 * SECOND);
    assert_eq!((story.lines(), story.due_ns), (Vec::new(), None));
    assert_snapshot("service", &story.text);
}

#[test]
fn canaries_wait_for_promotion_and_a_failed_deployment_reverts() {
    let mut story = SchedulerStory::new(2);
    let canary = json!({"group": {"Update": {"Canary": 1, "AutoRevert": true}}});
    story.send(run("web", 2, &canary));
    story.all_agents();
    story.step("another image", run("web", 2, &with_image(&canary, "b")));
    let deployment = story.deployment();
    story.step(
        "promote too early",
        WorkCommand::Promote {
            deployment,
            groups: Vec::new(),
        },
    );
    story.agents();
    story.after(700);
    story.step(
        "pause",
        WorkCommand::Pause {
            deployment,
            pause: true,
        },
    );
    story.step(
        "promote",
        WorkCommand::Promote {
            deployment,
            groups: Vec::new(),
        },
    );
    story.step(
        "resume",
        WorkCommand::Pause {
            deployment,
            pause: false,
        },
    );
    story.all_agents();
    story.step("fail what has ended", WorkCommand::Fail(deployment));
    story.step(
        "an image that never gets healthy",
        run("web", 2, &with_image(&canary, "c")),
    );
    story.after(600);
    story.all_agents();
    let automatic = merged(
        with_image(&canary, "d"),
        &json!({"group": {"Update": {"AutoPromote": true}}}),
    );
    story.step("automatic promotion", run("web", 2, &automatic));
    story.all_agents();
    assert_snapshot("canaries", &story.text);
}

#[test]
fn a_failed_allocation_is_tried_elsewhere_after_a_growing_delay() {
    let mut story = SchedulerStory::new(2);
    let policy = json!({"Unlimited": false, "Attempts": 2, "Interval": 3_600 * SECOND});
    story.step(
        "run",
        run(
            "web",
            1,
            &json!({"group": {"Update": null, "ReschedulePolicy": policy}}),
        ),
    );
    for delay in [30, 60] {
        story.end_newest(ClientStatus::Failed);
        story.change_leader();
        story.after(delay - 1);
        story.after(1);
    }
    story.end_newest(ClientStatus::Failed);
    story.step(
        "force",
        WorkCommand::Evaluate {
            job: key("web"),
            force_reschedule: true,
        },
    );
    story.end_newest(ClientStatus::Lost);
    assert_snapshot("reschedule", &story.text);
}

#[test]
fn a_blocked_job_reports_the_reason_and_starts_when_it_fits() {
    let mut story = SchedulerStory::new(2);
    let large = json!({"task": {"Resources": {"MemoryMB": 3_000}}});
    story.step("a constraint", run("a", 1, &constrained("${meta.rack}", "=", "r7")));
    story.step("a driver", run("b", 1, &json!({"task": {"Driver": "exec"}})));
    story.step("a datacenter", run("c", 1, &json!({"Datacenters": ["eu-*"]})));
    story.step("cores", run("d", 1, &json!({"task": {"Resources": {"Cores": 5}}})));
    story.step(
        "a volume",
        run(
            "e",
            1,
            &json!({"group": {"Volumes": {"v": {"Source": "certs", "ReadOnly": true}}}}),
        ),
    );
    story.step(
        "distinct racks",
        run("f", 3, &constrained("${meta.rack}", "distinct_property", "")),
    );
    story.step("distinct hosts", run("g", 3, &constrained("", "distinct_hosts", "")));
    story.step("large", run("h", 2, &large));
    story.step("large again", run("i", 1, &large));
    story.step("stop the first", stop("h", false));
    story.agents();
    story.step(
        "a node joins",
        join(
            3,
            NodeFingerprint {
                datacenter: "eu-1".to_owned(),
                ..machine(3)
            },
        ),
    );
    assert_snapshot("blocked", &story.text);
}

#[test]
fn nodes_of_one_machine_share_its_ports() {
    let mut story = SchedulerStory::new(0);
    for number in 1..=2 {
        story.send(join(number, machine(1)));
    }
    story.step("run", run("web", 1, &static_port("")));
    story.step("the same port on all addresses", run("all", 1, &static_port("all")));
    story.step("stop that", stop("all", true));
    story.step("the same port on loopback", run("local", 1, &static_port("loopback")));
    story.agents();
    story.step(
        "the update waits for the port",
        run("web", 1, &with_image(&static_port(""), "b")),
    );
    story.agents();
    assert_snapshot("ports", &story.text);
}

#[test]
fn a_drain_moves_one_allocation_at_a_time_and_system_jobs_last() {
    let mut story = SchedulerStory::new(1);
    story.send(run("web", 2, &json!({})));
    story.send(run("logs", 1, &json!({"Type": "system"})));
    story.send(run("sum", 1, &json!({"Type": "batch"})));
    story.send(join(2, machine(2)));
    story.all_agents();
    story.step("drain", drain(WorkId(1), 60));
    story.step(
        "eligible while it drains",
        WorkCommand::SetEligible {
            node: WorkId(1),
            eligible: true,
        },
    );
    story.agents();
    story.agents();
    story.after(60);
    story.agents();
    story.step(
        "eligible again",
        WorkCommand::SetEligible {
            node: WorkId(1),
            eligible: true,
        },
    );
    story.step("disconnected", node_status(WorkId(2), WorkNodeStatus::Disconnected));
    story.step("down", node_status(WorkId(2), WorkNodeStatus::Down));
    story.step("back", join(2, machine(2)));
    story.send(stop("sum", true));
    story.converge();
    story.show("the batch is purged");
    story.step(
        "cordon",
        WorkCommand::Cordon {
            node: WorkId(1),
            cordoned: true,
        },
    );
    story.all_agents();
    story.step(
        "uncordon",
        WorkCommand::Cordon {
            node: WorkId(1),
            cordoned: false,
        },
    );
    assert_snapshot("drain", &story.text);
}

#[test]
fn a_system_job_is_updated_node_by_node() {
    let mut story = SchedulerStory::new(2);
    let system = json!({"Type": "system"});
    story.step("run", run("logs", 1, &system));
    story.step("another image", run("logs", 1, &with_image(&system, "b")));
    story.agents();
    story.after(30);
    story.step(
        "only one rack",
        run(
            "logs",
            1,
            &merged(with_image(&system, "b"), &constrained("${meta.rack}", "=", "r1")),
        ),
    );
    story.step("sysbatch", run("once", 1, &json!({"Type": "sysbatch"})));
    story.end_newest(ClientStatus::Complete);
    story.step("a node joins", join(3, machine(3)));
    assert_snapshot("system", &story.text);
}

#[test]
fn completed_work_does_not_run_again() {
    let mut story = SchedulerStory::new(1);
    let batch = json!({"Type": "batch"});
    story.step("run", run("sum", 1, &batch));
    story.end_newest(ClientStatus::Complete);
    story.wait(2 * 3_600 * SECOND);
    story.step("the same job", run("sum", 1, &batch));
    story.step("as a service", run("sum", 1, &json!({})));
    story.step("another image", run("sum", 1, &with_image(&batch, "b")));
    story.end_newest(ClientStatus::Complete);
    let once = json!({"group": {"Meta": {META_RESTART: "never"}}});
    story.step("a service that may end", run("init", 1, &once));
    story.end_newest(ClientStatus::Complete);
    story.step(
        "another priority",
        run("init", 1, &merged(once, &json!({"Priority": 60}))),
    );
    story.send(WorkCommand::CollectGarbage);
    assert_eq!(
        story
            .state
            .all::<JobRecord>()
            .map(|job| job.key.name.as_str())
            .collect::<Vec<_>>(),
        ["init"]
    );
    assert_eq!(story.allocations().len(), 1);
    assert_snapshot("batch", &story.text);
}

#[test]
fn parents_launch_children() {
    let mut story = SchedulerStory::new(1);
    let dispatch = |payload: &str, name: &str| WorkCommand::Dispatch {
        job: key("convert"),
        payload: payload.to_owned(),
        meta: [(name.to_owned(), "a".to_owned())].into(),
        id_prefix: String::new(),
        idempotency_token: "once".to_owned(),
        author: String::new(),
    };
    let parameters = json!({"Payload": "required", "MetaRequired": ["file"], "MetaOptional": ["size"]});
    story.step(
        "parameterized",
        run("convert", 1, &json!({"Type": "batch", "ParameterizedJob": parameters})),
    );
    story.step("no payload", dispatch("", "file"));
    story.step("an unknown key", dispatch("aGk=", "other"));
    story.step("a missing key", dispatch("aGk=", "size"));
    story.step("dispatch", dispatch("aGk=", "file"));
    story.step("the same token", dispatch("aGk=", "file"));
    story.end_newest(ClientStatus::Complete);
    let launch = |second: u64| WorkCommand::Launch {
        job: key("backup"),
        scheduled_ns: Some(second * SECOND),
    };
    story.step(
        "periodic",
        run(
            "backup",
            1,
            &json!({"Type": "batch", "Periodic": {"Enabled": true, "ProhibitOverlap": true}}),
        ),
    );
    story.step("a time before its submission", launch(999));
    story.step("its time", launch(1_060));
    story.step("its next time overlaps", launch(1_120));
    story.end_newest(ClientStatus::Complete);
    story.step("the skipped time again", launch(1_120));
    story.step(
        "force",
        WorkCommand::Launch {
            job: key("backup"),
            scheduled_ns: None,
        },
    );
    assert_snapshot("children", &story.text);
}

#[test]
fn an_instance_waits_for_the_node_with_its_data() {
    let mut story = SchedulerStory::new(2);
    story.step("run", run("db", 1, &named_volume()));
    let first = story.live()[0].node;
    story.step(
        "its node dies before it starts",
        node_status(first, WorkNodeStatus::Down),
    );
    story.send(join(first.0, machine(first.0)));
    story.agents();
    let home = story.live()[0].node;
    story.step("purge", stop("db", true));
    story.step("run again", run("db", 1, &named_volume()));
    story.all_agents();
    story.step("drain", drain(home, 60));
    story.agents();
    story.step("down", node_status(home, WorkNodeStatus::Down));
    story.step(
        "release",
        WorkCommand::ReleaseData {
            job: key("db"),
            group: None,
            node: Some(home),
        },
    );
    assert_snapshot("data", &story.text);
}

#[test]
fn data_moves_only_between_nodes_that_both_share_it() {
    let by_name = json!({"group": {"Volumes": {"v": {"Type": "host", "Source": "nfs"}}}});
    let by_path = |bind: &str| json!({"task": {"Config": {"volumes": [bind]}}});
    for (job, shared, moves) in [
        (by_name.clone(), [true, true], true),
        (by_name.clone(), [true, false], false),
        (by_name, [false, true], false),
        (by_path("/mnt/nfs/db:/data"), [true, true], true),
        (by_path("/mnt/nfs2:/data"), [true, true], false),
        (by_path("/mnt/nfs/../db:/data"), [true, true], false),
        (by_path("/srv:/data:ro"), [false, false], true),
        (by_path("/var/run/docker.sock:/s"), [false, false], true),
        (by_path("/etc/localtime:/etc/localtime"), [false, false], true),
        (by_path("/run/media/ada/disk:/data"), [false, false], false),
        (by_path("local/db:/data"), [false, false], true),
        (
            json!({"group": {"EphemeralDisk": {"Sticky": true}}}),
            [true, true],
            false,
        ),
    ] {
        let mut bench = SchedulerBench::new(0);
        let with_volume = |number: u128| {
            let volume = HostVolume {
                path: "/mnt/nfs".to_owned(),
                read_only: false,
                shared: shared[number as usize - 1],
            };
            join(
                number,
                NodeFingerprint {
                    volumes: [("nfs".to_owned(), volume)].into(),
                    ..machine(number)
                },
            )
        };
        bench.send(with_volume(1));
        bench.send(run("db", 1, &job));
        bench.converge();
        bench.send(with_volume(2));
        bench.send(WorkCommand::ConfirmNodeDead(WorkId(1)));
        assert_eq!(bench.live().len(), usize::from(moves), "{job} {shared:?}");
    }
}

#[test]
fn groups_with_one_named_volume_run_on_one_node() {
    let mut bench = SchedulerBench::new(5);
    let mut job = job_json("app", 2, &named_volume());
    let second = merged(job["TaskGroups"][0].clone(), &json!({"Name": "h"}));
    job["TaskGroups"].as_array_mut().unwrap().push(second);
    bench.send(WorkCommand::Register(registration(job)));
    bench.converge();
    let home = bench.live()[0].node;
    assert_eq!(bench.live().iter().filter(|one| one.node == home).count(), 4);
    bench.send(node_status(home, WorkNodeStatus::Down));
    assert!(bench.live().is_empty());
    bench.send(WorkCommand::ReleaseData {
        job: key("app"),
        group: Some("g".to_owned()),
        node: None,
    });
    assert_eq!(
        bench
            .live()
            .iter()
            .filter(|one| one.node == bench.live()[0].node)
            .count(),
        4
    );
}

#[test]
fn a_compose_service_follows_the_named_volume_of_another_job() {
    let mut bench = SchedulerBench::new(3);
    bench.send(run("db", 1, &named_volume()));
    bench.converge();
    let home = bench.live()[0].node;
    bench.send(stop("db", true));
    bench.converge();
    bench.send(node_status(home, WorkNodeStatus::Down));
    let compose = merged(named_volume(), &json!({"Meta": {META_GROUP_NAMES: "true"}}));
    bench.send(run("backup", 1, &compose));
    assert!(bench.live().is_empty());
    bench.send(node_status(home, WorkNodeStatus::Ready));
    assert_eq!(bench.live()[0].node, home);

    bench.send(stop("backup", true));
    bench.send(node_status(home, WorkNodeStatus::Down));
    bench.send(run("renamed", 1, &compose));
    assert!(bench.live().is_empty());
    bench.send(WorkCommand::ReleaseData {
        job: key("db"),
        group: None,
        node: None,
    });
    assert_ne!(bench.live()[0].node, home);
}

#[test]
fn a_compose_service_that_has_run_stays_on_its_node_after_a_failure_and_an_update() {
    let mut bench = SchedulerBench::new(3);
    let port = json!([{"ReservedPorts": [{"Label": "sql", "Value": 5432}]}]);
    let compose = json!({"Meta": {META_GROUP_NAMES: "true"}, "group": {"Networks": port}});
    bench.send(run("db", 1, &compose));
    bench.converge();
    let first = bench.live()[0].clone();
    let task = TaskState {
        started_ns: 1,
        ..TaskState::default()
    };
    let failure = AllocationState {
        tasks: [("t".to_owned(), task)].into(),
        ..with_status(ClientStatus::Failed)
    };
    bench.report(&first, failure);
    bench.send(WorkCommand::Evaluate {
        job: key("db"),
        force_reschedule: true,
    });
    bench.converge();
    let second = bench.live()[0].clone();
    assert_eq!((second.previous, second.node), (Some(first.id), first.node));
    // Its port is free on the other nodes, and not yet on its own.
    bench.send(run("db", 1, &with_image(&compose, "b")));
    bench.converge();
    let third = bench.live()[0].clone();
    assert_eq!((third.previous, third.node), (Some(second.id), first.node));
}

#[test]
fn a_renamed_exclusive_group_waits_for_the_end_of_the_former_one() {
    let named = |name: &str| {
        run(
            "one",
            1,
            &json!({"Meta": {"exclusive": "true"}, "group": {"Name": name}}),
        )
    };
    let mut bench = SchedulerBench::new(2);
    bench.send(named("a"));
    bench.converge();
    bench.send(named("b"));
    assert!(bench.live().is_empty());
    bench.converge();
    assert_eq!(bench.live()[0].group, "b");
}

#[test]
fn exclusive_work_is_replaced_only_after_fencing_or_a_reported_exit() {
    let mut story = SchedulerStory::new(3);
    let exclusive = json!({"Meta": {"exclusive": "true"}, "group": {"Update": {"Canary": 1, "AutoPromote": true}}});
    story.send(run("one", 1, &exclusive));
    story.agents();
    story.step("its canary replaces it", run("one", 1, &with_image(&exclusive, "b")));
    story.all_agents();
    let first = story.live()[0].clone();
    story.step("down", node_status(first.node, WorkNodeStatus::Down));
    story.send(stop("one", true));
    story.send(WorkCommand::PurgeNode(first.node));
    story.send(WorkCommand::CollectGarbage);
    story.wait(9 * 3_600 * SECOND);
    story.step("purged, collected and submitted again", run("one", 1, &exclusive));
    story.step("fence", WorkCommand::FenceNode(first.node));
    assert!(story.state.get::<WorkNode>(&first.node).is_none());
    let second = story.live()[0].clone();
    story.step("the next node is down", node_status(second.node, WorkNodeStatus::Down));
    story.report(&second, with_status(ClientStatus::Complete));
    story.show("its agent reports the end");
    assert_snapshot("exclusive", &story.text);
}

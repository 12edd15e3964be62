//! Volumes have records, and work goes to its data or waits.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use proptest::prelude::*;

use super::*;
use crate::volumes::data_claims::volumes_of;

/// A cluster whose nodes have engines. Each Compose service whose name begins with `db` has an image with `VOLUME /state`.
struct VolumeBench {
    bench: SchedulerBench,
    /// The volumes in the engine of each node.
    engines: BTreeMap<WorkId, BTreeSet<String>>,
    text: String,
}

/// Node ids differ in their first digits, which the engine's names have.
pub(super) const fn node(number: u128) -> WorkId {
    WorkId(number << 96)
}

fn join_as(number: u128, name: &str, trusted: bool) -> WorkCommand {
    WorkCommand::RegisterNode {
        node: node(number),
        name: name.to_owned(),
        trusted,
        fingerprint: machine(number),
    }
}

/// Returns a group with these named volumes, on the node with this name if one is given.
fn service(name: &str, volumes: &[&str], place: &str) -> Value {
    let mounts: Vec<Value> = volumes
        .iter()
        .map(|name| json!({"type": "volume", "source": name, "target": "/d"}))
        .collect();
    let constraints = [json!({"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": place})];
    let group = json!({"Name": name, "Constraints": constraints[..usize::from(!place.is_empty())]});
    job_json("", 1, &json!({"group": group, "task": {"Config": {"mount": mounts}}}))["TaskGroups"][0].take()
}

fn compose_as(id: &str, kind: &str, services: &[Value]) -> WorkCommand {
    run(
        id,
        1,
        &json!({"Type": kind, "Meta": {META_GROUP_NAMES: "true"}, "TaskGroups": services}),
    )
}

fn compose(services: &[Value]) -> WorkCommand {
    compose_as("shop", "service", services)
}

fn release(job: &str, group: Option<&str>, node: Option<WorkId>) -> WorkCommand {
    WorkCommand::ReleaseData {
        job: key(job),
        group: group.map(str::to_owned),
        node,
    }
}

fn adopt(name: &str, to: &str, engine_name: Option<&str>) -> WorkCommand {
    WorkCommand::Volume(VolumeCommand::Adopt(VolumeAdoption {
        volume: key(name),
        from: None,
        to: to.to_owned(),
        engine_name: engine_name.map(str::to_owned),
    }))
}

fn delete(name: &str, number: u128) -> WorkCommand {
    WorkCommand::Volume(VolumeCommand::Delete(VolumeKey {
        namespace: DEFAULT_NAMESPACE.to_owned(),
        name: name.to_owned(),
        node: node(number),
    }))
}

impl VolumeBench {
    fn new(nodes: u128) -> Self {
        let mut bench = SchedulerBench::new(0);
        for number in 1..=nodes {
            bench.send(join_as(number, &format!("n{number}"), true));
        }
        Self {
            bench,
            engines: BTreeMap::new(),
            text: String::new(),
        }
    }

    /// Makes a cluster of the records and the engines that version 0.7.0 has left. In the project `shop`, `db` has run on n1
    /// and runs on n2, and `web` has run on n3, which is down. The global service `agent` has the volume `buffer`.
    fn upgraded() -> Self {
        let mut bench = SchedulerBench::of_old_records(include_str!("../../testdata/0.7.0/volumes.txt"));
        bench.change_leader();
        let engine = |(number, name)| {
            let names = ["buffer", name].map(|name| format!("{}default.{name}", engine_volume_prefix(node(number))));
            (node(number), names.into())
        };
        let (of_image, photos) = ("xshop_db_t_0_5state--ef3e3aa80a6e7a29", "xshopphotos--a1990e083e03e45c");
        Self {
            bench,
            engines: [(1, of_image), (2, of_image), (3, photos)].map(engine).into(),
            text: String::new(),
        }
    }

    fn sources(&self, allocation: &Allocation) -> Vec<VolumeSource> {
        let job = &self.bench.state.version_of(allocation).unwrap().job;
        let group = job.group(&allocation.group).unwrap();
        let image = (group.name.starts_with("db") && keeps_image_volumes(job, group)).then(|| ImageFolder {
            task: "t".to_owned(),
            folder: "/state".to_owned(),
        });
        let entries = volumes_of(group, allocation.index).into_iter();
        let named = entries.filter_map(|entry| Some(VolumeSource::Named(entry.strip_prefix("volume:")?.to_owned())));
        named.chain(image.map(VolumeSource::Image)).collect()
    }

    /// Has a node create the volumes of its new allocations, delete those that it should, and report.
    fn play_engine(&mut self, node: WorkId) {
        let assignment = self.bench.state.assignment(node);
        let mut mounted = BTreeSet::new();
        let starting = assignment
            .allocations
            .iter()
            .filter(|one| one.is_live() && one.state.status == ClientStatus::Pending);
        for allocation in starting {
            for source in self.sources(allocation) {
                let record = assignment
                    .volumes
                    .iter()
                    .find(|record| source.is_recorded_as(allocation, record));
                let name = match &source {
                    VolumeSource::Named(name) => name.clone(),
                    VolumeSource::Image(image) => image.name_for_engine(allocation, allocation.job_create_index),
                };
                let usual = engine_volume_name(node, DEFAULT_NAMESPACE, &name);
                mounted.insert(MountedVolume {
                    allocation: allocation.id,
                    engine_name: record.map_or(usual, |record| record.engine_name.clone()),
                    source,
                });
            }
        }
        let engine = self.engines.entry(node).or_default();
        for record in assignment
            .volumes
            .iter()
            .filter(|record| record.status == VolumeStatus::Deleting)
        {
            engine.remove(&record.engine_name);
        }
        engine.extend(mounted.iter().map(|one| one.engine_name.clone()));
        let report = VolumeReport {
            wishes: Vec::new(),
            engine: "podman".to_owned(),
            present: engine.clone(),
            is_cut: false,
            mounted,
        };
        self.bench
            .send(WorkCommand::Volume(VolumeCommand::Report { node, report }));
    }

    fn converge(&mut self) {
        for _ in 0..100 {
            let before = self.bench.state.index();
            let ready = self
                .bench
                .state
                .all::<WorkNode>()
                .filter(|node| node.status == WorkNodeStatus::Ready);
            for node in ready.map(|node| node.id).collect::<Vec<_>>() {
                let known: Vec<_> = self.bench.state.allocations_of_node(node).cloned().collect();
                self.play_engine(node);
                for allocation in known.iter().filter(|one| !one.state.status.is_terminal()) {
                    self.bench.report(allocation, obedient(allocation));
                }
            }
            if self.bench.state.index() == before {
                return;
            }
        }
        panic!("the agents never come to rest");
    }

    fn run(&mut self, command: WorkCommand) {
        self.bench.send(command);
        self.converge();
    }

    /// Runs a command, and writes down where the work and the volumes are.
    fn step(&mut self, title: &str, command: WorkCommand) {
        match self.bench.try_send(command) {
            Ok(_) => self.show(title),
            Err(refusal) => writeln!(self.text, "# {title}\nrefused: {refusal}").unwrap(),
        }
    }

    fn show(&mut self, title: &str) {
        writeln!(self.text, "# {title}").unwrap();
        self.converge();
        let (state, text) = (&self.bench.state, &mut self.text);
        for one in self.bench.live() {
            writeln!(text, "{} runs on {}", one.name(), one.node_name).unwrap();
        }
        for (group, why) in state.all::<JobRecord>().flat_map(|job| &job.waiting) {
            writeln!(text, "{group} {why}").unwrap();
        }
        for one in state.volume_summaries(state.all::<VolumeRecord>()) {
            let users = Vec::from_iter(one.users.iter().map(|user| format!("{}/{}", user.job, user.group)));
            let missing = if one.missing { ", missing" } else { "" };
            let VolumeSummary {
                name,
                node,
                engine_name,
                status,
                ..
            } = one;
            writeln!(
                text,
                "  {name} on {node} is {engine_name}: {status:?}{missing}, used by {users:?}"
            )
            .unwrap();
        }
    }

    fn places(&self) -> Vec<String> {
        self.bench.live().iter().map(|one| one.node_name.clone()).collect()
    }

    /// Removes a node, and gives its engine to the one that takes its place.
    fn replace(&mut self, old: u128, new: u128) {
        let engine = self.engines.remove(&node(old)).unwrap_or_default();
        self.engines.insert(node(new), engine);
        drop(self.bench.try_send(node_status(node(old), WorkNodeStatus::Down)));
    }
}

#[test]
fn a_service_that_needs_volumes_of_two_nodes_waits_and_a_running_one_keeps_its_old_version() {
    let mut story = VolumeBench::new(2);
    let [orders, photos] = [service("a", &["orders"], "n1"), service("b", &["photos"], "n2")];
    story.step("two services", compose(&[orders.clone(), photos.clone()]));
    let both = |name| service(name, &["orders", "photos"], "");
    story.step("a backup service", compose(&[orders.clone(), photos, both("backup")]));
    story.step("b gains the volume of a", compose(&[orders, both("b")]));
    story.step(
        "another job",
        compose_as("other", "service", &[both("c"), service("d", &["photos"], "")]),
    );
    assert_snapshot("volumes_apart", &story.text);
}

#[test]
fn of_two_services_on_different_nodes_that_gain_one_new_volume_only_one_creates_it() {
    let mut story = VolumeBench::new(2);
    story.run(compose(&[
        service("a", &["orders"], "n1"),
        service("b", &["photos"], "n2"),
    ]));
    story.run(compose(&[
        service("a", &["orders", "new"], ""),
        service("b", &["photos", "new"], ""),
    ]));
    assert_eq!(story.bench.state.volumes_named(DEFAULT_NAMESPACE, "new").count(), 1);
    assert_eq!(
        story.bench.state.get::<JobRecord>(&key("shop")).unwrap().waiting.len(),
        1
    );
}

#[test]
fn a_volume_binds_a_service_only_while_its_version_mounts_it() {
    let mut story = VolumeBench::new(2);
    story.run(compose(&[service("a", &["former"], "n1")]));
    story.run(node_status(node(1), WorkNodeStatus::Down));
    story.run(compose(&[service("a", &["new"], "")]));
    assert_eq!(story.places(), ["n2"]);
    story.run(join_as(1, "n1", true));
    story.run(compose(&[service("a", &["former"], "")]));
    assert_eq!(story.places(), ["n1"]);
}

#[test]
fn the_volume_of_an_image_binds_no_service_whose_mount_has_taken_its_place() {
    let mut story = VolumeBench::new(2);
    story.run(compose(&[service("db", &[], "n1")]));
    story.run(node_status(node(1), WorkNodeStatus::Down));
    let mut covered = service("db", &["rows"], "");
    covered["Tasks"][0]["Config"]["mount"][0]["target"] = "/state/".into();
    story.bench.send(compose(&[covered]));
    assert_eq!(story.places(), ["n2"]);
}

#[test]
fn the_volume_of_an_image_binds_its_service_until_that_discards_it() {
    let mut story = VolumeBench::new(2);
    story.run(compose(&[service("db", &[], "n2")]));
    let free = || compose(&[service("db", &[], "")]);
    story.run(stop("shop", false));
    story.bench.wait(5 * 3_600 * SECOND);
    story.step("stopped and collected", WorkCommand::CollectGarbage);
    story.run(node_status(node(2), WorkNodeStatus::Down));
    story.step("applied again while its node is down", free());
    story.step("the node is back", join_as(2, "n2", true));
    story.step("drain", drain(node(2), 60));
    let discarding = merged(
        service("db", &[], ""),
        &json!({"Meta": {META_IMAGE_VOLUMES: "discard"}}),
    );
    story.step("discard", compose(&[discarding]));
    assert_snapshot("volumes_of_image", &story.text);
}

#[test]
fn replicas_have_their_own_volumes_of_an_image_and_no_canary_runs_beside_one() {
    let mut story = VolumeBench::new(1);
    let replicas = |image: &str| {
        let mut group = merged(service("db", &[], ""), &json!({"Count": 2, "Update": {"Canary": 1}}));
        group["Tasks"][0]["Config"]["image"] = image.into();
        compose(&[group])
    };
    story.run(replicas("a"));
    story.run(replicas("b"));
    assert_eq!((story.engines[&node(1)].len(), story.bench.live().len()), (2, 2));
}

#[test]
fn volumes_from_before_the_upgrade_are_found_and_those_of_images_bind_from_the_next_submission() {
    let mut story = VolumeBench::upgraded();
    let shop = || compose(&[service("db", &[], ""), service("web", &["shop.photos"], "n3")]);
    story.show("upgraded, while n3 is down");
    story.run(join_as(3, "n3", true));
    story.run(shop());
    story.run(stop("shop", true));
    story.run(node_status(node(2), WorkNodeStatus::Down));
    story.step("applied, purged and applied again, while n2 is down", shop());
    story.step("n2 is back", join_as(2, "n2", true));
    assert_snapshot("volumes_found", &story.text);
}

#[test]
fn after_a_snapshot_without_records_a_volume_that_has_moved_is_missing_until_it_is_adopted() {
    let mut story = VolumeBench::upgraded();
    story.bench.send(WorkCommand::Volume(VolumeCommand::CancelDeletions));
    // The engines have this name only with a digest.
    let name = "shop.photos";
    let moved = format!(
        "{}copy-1.default.{}",
        engine_volume_prefix(node(1)),
        engine_name_part(name)
    );
    let former = engine_volume_name(node(3), DEFAULT_NAMESPACE, name);
    assert!(story.engines.get_mut(&node(3)).unwrap().remove(&former));
    story.engines.get_mut(&node(1)).unwrap().insert(moved.clone());
    story.bench.send(stop("shop", false));
    story.run(join_as(3, "n3", true));
    let records = |story: &VolumeBench| {
        let records = story.bench.state.volumes_named(DEFAULT_NAMESPACE, name);
        Vec::from_iter(records.map(|one| (one.engine_name.clone(), one.missing)))
    };
    assert_eq!(records(&story), [(former, true)]);
    story.run(adopt(name, "n1", None));
    story.run(compose(&[service("web", &[name], "")]));
    assert_eq!(records(&story), [(moved, false)]);
    assert_eq!(story.places().last().unwrap(), "n1");
}

#[test]
fn claims_that_do_not_fit_into_one_commit_get_their_records_from_the_next() {
    let (mut bench, count) = (SchedulerBench::empty(), limits::VOLUMES_PER_NODE_MAX + 1);
    for index in 0..count as u32 {
        let (job, group) = (key("db"), "g".to_owned());
        bench.state.put(DataClaim {
            key: DataClaimKey { job, group, index },
            volumes: vec![format!("volume:data-{index}")],
            ..DataClaim::default()
        });
    }
    for expected in [(count - 1, false), (count, true)] {
        bench.send(WorkCommand::Volume(VolumeCommand::Enable));
        let state = &bench.state;
        assert_eq!((state.all::<VolumeRecord>().len(), state.records_volumes()), expected);
    }
}

#[test]
fn a_trusted_node_adopts_the_volumes_of_a_removed_one_and_an_administrator_decides_otherwise() {
    let mut story = VolumeBench::new(1);
    story.run(compose(&[service("a", &["orders"], "")]));
    story.run(compose_as("logs", "system", &[service("agent", &["buffer"], "")]));
    story.replace(1, 2);
    story.step("the machine joins again", join_as(2, "n1", true));
    story.step("its former identity is removed", WorkCommand::PurgeNode(node(1)));
    story.run(stop("logs", true));
    story.replace(2, 3);
    story.run(WorkCommand::PurgeNode(node(2)));
    story.step("it joins as an untrusted node", join_as(3, "n1", false));
    story.step(
        "adopt another name",
        adopt("orders", "n1", Some("revoada.00000001.default.buffer")),
    );
    story.step("adopt", adopt("orders", "n1", None));
    story.step(
        "adopt while it runs",
        adopt("orders", "n1", Some("revoada.00000001.default.orders")),
    );
    assert_snapshot("volumes_adopted", &story.text);
}

#[test]
fn a_volume_that_its_engine_has_lost_holds_its_service_back_until_it_is_released() {
    let mut story = VolumeBench::new(1);
    let shop = || compose(&[service("a", &["orders"], "")]);
    story.run(shop());
    story.run(stop("shop", false));
    story.engines.clear();
    story.converge();
    story.step("applied after a prune", shop());
    story.step("release", release("shop", None, None));
    assert_snapshot("volumes_missing", &story.text);
}

#[test]
fn only_a_volume_that_no_stored_job_uses_is_deleted() {
    let mut story = VolumeBench::new(2);
    story.run(compose(&[service("a", &["orders"], "n1")]));
    story.run(stop("shop", false));
    story.step("delete while the job is stopped", delete("orders", 1));
    story.run(release("shop", Some("a"), Some(node(1))));
    story.step(
        "released, and applied elsewhere",
        compose(&[service("a", &["orders"], "n2")]),
    );
    story.step("delete the old copy", delete("orders", 1));
    story.bench.send(stop("shop", true));
    story.step("delete while the purged job still runs", delete("orders", 2));
    story.converge();
    story.run(node_status(node(2), WorkNodeStatus::Down));
    story.step("delete while its node is down", delete("orders", 2));
    story.step("a restore", WorkCommand::Volume(VolumeCommand::CancelDeletions));
    story.run(delete("orders", 2));
    story.step("the node is back", join_as(2, "n2", true));
    assert!(story.engines.values().all(BTreeSet::is_empty));
    assert_eq!(story.bench.state.all::<DataClaim>().len(), 0);
    assert_snapshot("volumes_deleted", &story.text);
}

#[test]
fn the_replicas_of_a_job_file_and_two_such_jobs_keep_their_own_volumes_of_a_name() {
    let mut story = VolumeBench::new(3);
    let job = |id: &str, count: u32, place: &str| {
        run(
            id,
            1,
            &json!({"TaskGroups": [merged(service("g", &["data"], place), &json!({"Count": count}))]}),
        )
    };
    story.run(job("first", 1, "n1"));
    story.run(job("second", 1, "n2"));
    assert_eq!(story.places(), ["n1", "n2"]);
    story.run(job("third", 3, ""));
    let places = story.places();
    assert_eq!(BTreeSet::from_iter(&places[2..]).len(), 3);
    story.run(stop("third", true));
    story.run(job("third", 3, ""));
    assert_eq!(story.places(), places);
}

#[test]
fn a_volume_that_an_untrusted_node_makes_up_attracts_no_work() {
    let mut story = VolumeBench::new(1);
    story.engines.insert(
        node(2),
        [engine_volume_name(node(2), DEFAULT_NAMESPACE, "orders")].into(),
    );
    story.run(join_as(2, "n2", false));
    story.run(compose(&[service("a", &["orders"], "n1")]));
    assert_eq!(story.places(), ["n1"]);
}

#[test]
fn the_stored_form_of_a_volume_is_pinned() {
    let mut story = VolumeBench::new(1);
    story.run(compose(&[service("db", &[], "")]));
    let stored = story
        .bench
        .stored
        .iter()
        .filter(|(key, _)| matches!(key[0], b'o' | b'i' | b'j'));
    let line = |(key, value)| {
        format!(
            "{}\n  {}\n",
            str::from_utf8(key).unwrap(),
            str::from_utf8(value).unwrap()
        )
    };
    let stored = stored.map(|(key, value)| line((&key[..], &value[..])));
    assert_snapshot("stored_volume", &stored.collect::<String>());
}

proptest! {
    #![proptest_config(super::properties::settings(48))]

    /// Nobody releases data here, so a second copy of a volume would be a start on an empty one.
    #[test]
    fn no_history_makes_a_second_copy_of_a_volume_or_loses_its_record(seed: u64) {
        let (mut story, mut dice) = (VolumeBench::new(3), SeededDice(seed));
        let mut numbers = [1, 2, 3];
        for step in 0..40 {
            let (job, slot) = (["x", "y"][dice.below(2) as usize], dice.below(3) as usize);
            let (number, name) = (numbers[slot], format!("n{}", slot + 1));
            let mut random = |group: &str| {
                let volumes: Vec<&str> = ["p", "q", "r", "s"].into_iter().filter(|_| dice.one_in(4)).collect();
                service(group, &volumes, if dice.one_in(3) { &name } else { "" })
            };
            let services = [random("db"), random("web")];
            let command = match dice.below(12) {
                0..=3 => compose_as(job, "service", &services),
                4 => stop(job, dice.one_in(2)),
                5 => node_status(node(number), WorkNodeStatus::Down),
                6 | 7 => join_as(number, &name, true),
                8 => WorkCommand::Cordon { node: node(number), cordoned: dice.one_in(2) },
                9 => {
                    numbers[slot] = 10 + step;
                    story.replace(number, numbers[slot]);
                    drop(story.bench.try_send(WorkCommand::PurgeNode(node(number))));
                    join_as(numbers[slot], &name, true)
                }
                10 => {
                    story.bench.change_leader();
                    continue;
                }
                _ => {
                    story.bench.wait(5 * 3_600 * SECOND);
                    WorkCommand::CollectGarbage
                }
            };
            drop(story.bench.try_send(command));
            if !dice.one_in(3) {
                story.converge();
            }
            let records: Vec<_> = story.bench.state.all::<VolumeRecord>().collect();
            let names: BTreeSet<_> = records.iter().map(|one| &one.key.name).collect();
            let recorded: BTreeSet<_> = records.iter().map(|one| &one.engine_name).collect();
            prop_assert_eq!(names.len(), records.len(), "step {}: {:?}", step, records);
            prop_assert_eq!(recorded, story.engines.values().flatten().collect::<BTreeSet<_>>());
        }
    }
}

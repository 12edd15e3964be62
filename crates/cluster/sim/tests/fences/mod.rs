//! Scripted faults of fenced machines, which the seeds do not draw: lost files, a missing guard, a full disk.

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant as _};
use revoada_core::fencing::{FenceRecord, FenceRecords};
use revoada_core::keyspace::{KeyspaceOperation, Txn, TxnOp, space};
use revoada_node::fencing::FencedState;
use revoada_sim::cluster::{SimCluster, SimNode, name_of};
use revoada_sim::disk::DiskFaults;
use revoada_sim::executor::{SimInstant, SimRuntime};
use revoada_sim::fencing::{SimFences, mark_of, node_key, work_key};
use revoada_sim::runtime::SimNodeRuntime;
use revoada_sim::wire::MachineIndex;
use revoada_store::Keyspace as _;

use super::until;

const POLL: Duration = Duration::from_millis(20);

/// A running cluster of five nodes, and the worker that a test is about.
struct FencedCluster {
    cluster: Arc<SimCluster>,
    fences: Arc<SimFences>,
    worker: MachineIndex,
}

fn run(test: impl AsyncFnOnce(&FencedCluster)) {
    run_with_leases_for(Duration::from_millis(300), test);
}

fn run_with_leases_for(election_timeout: Duration, test: impl AsyncFnOnce(&FencedCluster)) {
    let cluster = crate::five(1);
    let fences = SimFences::new(1, cluster.places().len(), election_timeout);
    drop(cluster.fences.set(fences.clone()));
    SimRuntime::with_seed(1).block_on(async move {
        (0..5).for_each(|place| cluster.start(place));
        SimNodeRuntime::sleep(Duration::from_secs(3)).await;
        let voters = cluster
            .running(cluster.leader().unwrap())
            .unwrap()
            .consensus()
            .view()
            .voters;
        let worker = (0..5).find(|place| !voters.contains(&cluster.ids[*place])).unwrap();
        let fenced = FencedCluster {
            cluster,
            fences,
            worker,
        };
        test(&fenced).await;
        fenced.fences.check().unwrap();
        fenced.cluster.end_all();
    });
}

impl FencedCluster {
    fn leader(&self) -> SimNode {
        self.cluster.running(self.cluster.leader().unwrap()).unwrap()
    }

    async fn execute(&self, operation: TxnOp) {
        let txn = KeyspaceOperation::Txn(Txn::always(vec![operation]));
        self.leader().keyspace.execute(txn).await.unwrap();
    }

    async fn give_work(&self) {
        self.execute(TxnOp::put(work_key(0), name_of(self.worker))).await;
        until("the work runs", POLL, || self.fences.starts() == 1).await;
    }

    fn state(&self) -> FencedState {
        self.cluster.running(self.worker).unwrap().fencing.unwrap().state()
    }

    fn record(&self) -> FenceRecord {
        let records: FenceRecords = self
            .leader()
            .consensus()
            .read(|state| serde_json::from_slice(&state.keyspace().get(space::FENCES).unwrap().value).unwrap());
        records.nodes[&self.cluster.ids[self.worker]].clone()
    }

    fn is_marked(&self) -> bool {
        let name = name_of(self.worker);
        self.leader()
            .consensus()
            .read(|state| mark_of(state.keyspace(), &name) > 0)
    }
}

#[test]
fn a_machine_that_is_out_of_service_returns_with_a_new_disk() {
    run(async |fenced| {
        fenced.give_work().await;
        fenced.cluster.kill(fenced.worker, true);
        until("it is marked", POLL, || fenced.is_marked()).await;
        fenced.cluster.disk(fenced.worker).wipe();
        fenced.cluster.start(fenced.worker);
        until("it is readmitted", POLL, || !fenced.is_marked()).await;
        until("it is released", POLL, || fenced.state() == FencedState::Free).await;
    });
}

#[test]
fn a_restored_mark_is_removed_from_a_node_with_a_lower_session_or_none() {
    for has_session in [false, true] {
        run(async |fenced| {
            if has_session {
                fenced.give_work().await;
            }
            fenced.execute(TxnOp::put(node_key(&name_of(fenced.worker)), "7")).await;
            assert!(fenced.is_marked());
            until("it is readmitted", POLL, || !fenced.is_marked()).await;
        });
    }
}

#[test]
fn work_fails_over_after_a_lost_answer_about_a_missing_guard() {
    run(async |fenced| {
        fenced.give_work().await;
        fenced.fences.set_guard_missing(fenced.worker, true);
        // The poll is shorter than the answer's way, so the reset drops it.
        let poll = Duration::from_micros(20);
        until("the leader knows", poll, || fenced.record().is_starting).await;
        fenced
            .cluster
            .net
            .reset(fenced.cluster.leader().unwrap(), fenced.worker);
        fenced.fences.set_guard_missing(fenced.worker, false);
        until("it is fenced", POLL, || fenced.state() == FencedState::Fenced).await;
        fenced.cluster.kill(fenced.worker, true);
        until("the work runs elsewhere", POLL, || fenced.fences.starts() == 2).await;
    });
}

#[test]
fn a_machine_with_a_full_disk_keeps_its_lease_until_it_can_leave() {
    run(async |fenced| {
        fenced.give_work().await;
        fenced.execute(TxnOp::put(work_key(0), "nobody")).await;
        SimNodeRuntime::sleep(fenced.fences.timing.hold).await;
        let disk = fenced.cluster.disk(fenced.worker);
        disk.suffer(DiskFaults {
            is_full: true,
            ..DiskFaults::default()
        });
        SimNodeRuntime::sleep(fenced.fences.timing.hold * 10).await;
        assert_eq!(fenced.record().out_since_ms, None);
        assert_eq!(fenced.state(), FencedState::Fenced);
        disk.suffer(DiskFaults::default());
        until("it is released", POLL, || fenced.state() == FencedState::Free).await;
    });
}

#[test]
fn a_crashed_guard_is_replaced_between_the_renewals_of_a_long_lease() {
    run_with_leases_for(Duration::from_secs(4), async |fenced| {
        fenced.give_work().await;
        for _ in 0..3 {
            until("it is fenced", POLL, || fenced.state() == FencedState::Fenced).await;
            let crash = SimInstant::now();
            fenced.fences.crash_guard(fenced.worker);
            until("a guard runs", POLL, || fenced.fences.has_guard(fenced.worker)).await;
            assert!(crash.elapsed() < Duration::from_millis(300), "{:?}", crash.elapsed());
        }
    });
}

use revoada_attest::{Role, Transition, TransitionKind};

use super::*;
use crate::roles::RoleNote;

const ALL: &[ControlPlaneComponent] = payloads(FaceKind::Kubernetes);

fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; 32])
}

/// Nodes 1 to 4, of which those in `voters` are control plane.
fn roles(voters: &[u8]) -> Roles {
    let mut roles = Roles::default();
    for number in 1..=4 {
        let role = if voters.contains(&number) {
            Role::ControlPlane
        } else {
            Role::Worker
        };
        let admit = Transition {
            kind: TransitionKind::Admit,
            node: id(number),
            name: format!("node-{number}"),
            from: None,
            to: Some(role),
            reason: "it is a founder".to_owned(),
        };
        roles.apply(&admit, 1).unwrap();
    }
    roles
}

fn seen(name: &str, state: ProgramState) -> ProgramSeen {
    ProgramSeen {
        name: name.to_owned(),
        state,
        since_ms: 7,
        address: String::new(),
        version: "1.36.1".to_owned(),
        next: String::new(),
        detail: String::new(),
        last_exit: None,
    }
}

fn all(state: ProgramState) -> Vec<ProgramSeen> {
    ALL.iter().map(|payload| seen(payload.program, state)).collect()
}

/// Returns what node 1 should do with its components, in the order in which they start.
fn decided(
    voters: &[u8],
    knowledge: RoleKnowledge,
    released_s: u64,
    programs: &[(u8, Vec<ProgramSeen>)],
) -> [ComponentAction; 3] {
    let programs = programs.iter().map(|(number, seen)| (id(*number), seen.clone()));
    let sight = ComponentObservations {
        me: id(1),
        roles: &roles(voters),
        knowledge,
        programs: &programs.collect(),
        released: Duration::from_secs(released_s),
    };
    let wanted = wanted(ALL, &sight);
    [KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER].map(|program| wanted[program])
}

use ComponentAction::{Restarts, Runs, Stops, Waits};
use ProgramState::{Failing, NotReady, Ready};
use RoleKnowledge::{Current, LeftOut, Old};

#[test]
fn the_control_plane_runs_and_controllers_wait_for_any_api_server() {
    let nothing = (1, Vec::new());
    assert_eq!(
        decided(&[1, 2], Current, 0, std::slice::from_ref(&nothing)),
        [Runs, Waits, Waits]
    );
    let starts = (2, vec![seen(KUBE_APISERVER, NotReady)]);
    assert_eq!(
        decided(&[1, 2], Current, 0, &[nothing.clone(), starts]),
        [Runs, Waits, Waits]
    );
    let there = (2, vec![seen(KUBE_APISERVER, Ready)]);
    assert_eq!(decided(&[1, 2], Current, 0, &[nothing, there]), [Runs, Runs, Runs]);
    // Those that run already are not stopped because all API servers are down.
    assert_eq!(decided(&[1, 2], Current, 0, &[(1, all(Failing))]), [Runs, Runs, Runs]);
}

#[test]
fn a_worker_runs_nothing() {
    let others = (2, all(Ready));
    assert_eq!(
        decided(&[2], Current, 0, &[(1, Vec::new()), others]),
        [Stops, Stops, Stops]
    );
}

#[test]
fn a_restarted_node_starts_no_component_until_its_roles_are_current() {
    let others = (2, all(Ready));
    assert_eq!(
        decided(&[1, 2], Old, 0, &[(1, Vec::new()), others]),
        [Stops, Stops, Stops]
    );
}

#[test]
fn a_node_that_loses_the_role_waits_for_its_successors_and_stops_the_api_server_last() {
    let mine = (1, all(Ready));
    let successor = |programs| (3, programs);
    let not_yet = successor(vec![seen(KUBE_APISERVER, Ready), seen(KUBE_SCHEDULER, NotReady)]);
    assert_eq!(
        decided(&[2, 3], Current, 1, &[mine.clone(), (2, all(Ready)), not_yet.clone()]),
        [Runs; 3]
    );
    // Node 2 is dead and reports nothing, so nobody waits for it.
    let there = successor(all(Ready));
    assert_eq!(
        decided(&[2, 3], Current, 1, &[mine, there.clone()]),
        [Runs, Stops, Stops]
    );
    let last = (1, vec![seen(KUBE_APISERVER, Ready)]);
    assert_eq!(decided(&[2, 3], Current, 1, &[last.clone(), there]), [Stops; 3]);
    // It does not wait forever for successors, unless nobody else would serve the API.
    let too_long = limits::COMPONENTS_KEPT_MAX.as_secs();
    let nobody = successor(all(NotReady));
    assert_eq!(
        decided(&[2, 3], Current, too_long, &[last.clone(), nobody]),
        [Runs, Stops, Stops]
    );
    assert_eq!(
        decided(&[2, 3], Current, too_long, &[last.clone(), not_yet]),
        [Stops; 3]
    );
    assert_eq!(decided(&[2, 3], Current, 1, &[last]), [Runs, Stops, Stops]);
}

#[test]
fn a_drained_node_waits_for_its_successors_as_well() {
    let mut roles = roles(&[2, 3]);
    roles.apply_note(&RoleNote::Drain { node: id(1), on: true }).unwrap();
    let decided = |successor, knowledge| {
        let programs = BTreeMap::from([(id(1), all(Ready)), (id(2), all(Ready)), (id(3), successor)]);
        let sight = ComponentObservations {
            me: id(1),
            roles: &roles,
            knowledge,
            programs: &programs,
            released: Duration::ZERO,
        };
        let wanted = wanted(ALL, &sight);
        (wanted[KUBE_APISERVER], wanted[KUBE_SCHEDULER])
    };
    assert_eq!(decided(Vec::new(), Current), (Runs, Runs));
    assert_eq!(decided(all(NotReady), Current), (Runs, Runs));
    assert_eq!(decided(all(Ready), Current), (Runs, Stops));
    assert_eq!(decided(Vec::new(), LeftOut), (Runs, Stops));
}

#[test]
fn a_node_that_no_longer_receives_the_log_stops_its_components() {
    let mine = vec![seen(KUBE_APISERVER, Ready)];
    assert_eq!(decided(&[1, 2], LeftOut, 0, &[(1, mine)]), [Stops; 3]);
}

#[test]
fn a_component_report_round_trips_and_unknown_states_are_skipped() {
    let mut reported = all(NotReady);
    reported[0].address = "127.0.0.1:6443".to_owned();
    reported[0].detail = "etcd is not ready".to_owned();
    assert_eq!(from_text(&to_text(&reported)), reported);
    assert_eq!(to_text(&[]), "");
    assert_eq!(from_text(""), []);
    let newer = to_text(&reported).replacen("not-ready", "dreaming", 1);
    assert_eq!(from_text(&newer), reported[1..]);
}

/// All components of a node; the named ones are outdated.
fn outdated(programs: &[&str]) -> Vec<ProgramSeen> {
    let mut all = all(Ready);
    for seen in &mut all {
        if programs.contains(&seen.name.as_str()) {
            seen.next = "1.36.2".to_owned();
        }
    }
    all
}

#[test]
fn components_are_replaced_one_node_at_a_time_and_api_servers_first() {
    const EACH: [&str; 3] = [KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER];
    let now = |here: Vec<ProgramSeen>, there: Vec<ProgramSeen>| decided(&[1, 2], Current, 0, &[(1, here), (2, there)]);
    assert_eq!(now(outdated(&EACH), outdated(&EACH)), [Restarts, Runs, Runs]);
    // It is down and restarts; the other node waits for it, as node 1 does for node 2.
    let mut away = outdated(&EACH);
    away[0].next.clear();
    away[0].state = NotReady;
    assert_eq!(now(away.clone(), outdated(&EACH)), [Runs; 3]);
    assert_eq!(now(outdated(&EACH), away), [Runs; 3]);
    // Between its exit and its next start it is not listed at all.
    assert_eq!(now(outdated(&EACH), outdated(&EACH)[1..].to_vec()), [Runs; 3]);
    // The others follow when no API server is old.
    assert_eq!(now(outdated(&EACH[1..]), outdated(&EACH)), [Runs; 3]);
    assert_eq!(
        now(outdated(&EACH[1..]), outdated(&EACH[1..])),
        [Runs, Restarts, Restarts]
    );
    // One that is not ready need not wait.
    let mut broken = outdated(&EACH);
    broken[0].state = NotReady;
    let mut other = all(Ready);
    other[0].state = Failing;
    assert_eq!(now(broken, other), [Restarts, Runs, Runs]);
}

#[test]
fn the_node_with_the_lower_id_replaces_its_component_first() {
    let programs = BTreeMap::from([1, 2].map(|number| (id(number), outdated(&[KUBE_APISERVER]))));
    let is_next = |number| {
        let sight = ComponentObservations {
            me: id(number),
            roles: &roles(&[1, 2]),
            knowledge: Current,
            programs: &programs,
            released: Duration::ZERO,
        };
        sight.is_next(KUBE_APISERVER, &[])
    };
    assert_eq!([1, 2].map(is_next), [true, false]);
}

#[test]
fn a_component_that_waits_for_an_operator_is_skipped_and_blocks_no_other_node() {
    const KUBELET: &str = "kubelet";
    let kubelet = |detail: &str| ProgramSeen {
        next: "1.37.0".to_owned(),
        detail: detail.to_owned(),
        ..seen(KUBELET, Ready)
    };
    let waits = kubelet("once no Pods are here");
    let is_next = |programs: [&ProgramSeen; 3]| {
        let programs = programs.map(|seen| vec![seen.clone()]);
        let programs = (1..).map(id).zip(programs).collect();
        [1, 2, 3].map(|number| {
            let sight = ComponentObservations {
                me: id(number),
                roles: &roles(&[1, 2]),
                knowledge: Current,
                programs: &programs,
                released: Duration::ZERO,
            };
            sight.is_next(KUBELET, &[KUBE_APISERVER])
        })
    };
    // An operator has drained node 2, and then node 3 as well.
    assert_eq!(is_next([&waits, &kubelet(""), &waits]), [false, true, false]);
    assert_eq!(is_next([&waits, &kubelet(""), &kubelet("")]), [false, true, false]);
    let away = ProgramSeen {
        state: NotReady,
        ..kubelet("it does not listen yet")
    };
    assert_eq!(is_next([&waits, &away, &kubelet("")]), [false, true, false]);
}

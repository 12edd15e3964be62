use super::*;
use crate::volume_store::GuardedPods;
use crate::watched::key_of;

fn objects(all: impl IntoIterator<Item = Value>) -> Arc<Objects> {
    Arc::new(all.into_iter().map(|one| (key_of(&one), Arc::new(one))).collect())
}

fn claim() -> Value {
    json!({
        "metadata": {"namespace": "shop", "name": "db", "uid": "7", "annotations": {SELECTED_NODE: "a"}},
        "spec": {"storageClassName": "local", "accessModes": ["ReadWriteOnce"]},
    })
}

fn persistent_volume(phase: &str) -> Value {
    let class = &classes::missing(&Objects::new())[0];
    let mut object = claims::validate(&claim(), class).unwrap().persistent_volume;
    object["status"] = json!({"phase": phase});
    object
}

fn volume(owner: Option<&str>) -> ListedVolume {
    ListedVolume {
        handle: VolumeHandle::parse("shop/pvc-7").unwrap(),
        binding: owner.map(|owner| VolumeBinding {
            persistent_volume: owner.to_owned(),
            claim: "db".to_owned(),
        }),
        mirrored_bytes: None,
        guarded: GuardedPods::None,
        deserted: BTreeSet::new(),
        nodes: BTreeSet::new(),
    }
}

fn state(claims: &[Value], persistent_volumes: &[Value], volumes: &[ListedVolume]) -> StorageState {
    StorageState {
        is_enabled: true,
        drivers: objects([classes::driver()]),
        classes: objects(classes::missing(&Objects::new())),
        claims: objects(claims.to_vec()),
        persistent_volumes: objects(persistent_volumes.to_vec()),
        nodes: Arc::default(),
        volumes: volumes.to_vec(),
    }
}

fn steps(state: &StorageState) -> Vec<String> {
    let summary = |step| match step {
        StorageStep::Create { object, .. } => format!("create {}", name_of(&object)),
        StorageStep::Patch { path, .. } => format!("patch {path}"),
        StorageStep::Desert { node, claims } => format!("desert {node} {claims:?}"),
        StorageStep::Warn { reason, .. } => reason.to_owned(),
        StorageStep::Provision { node, volume, .. } => format!("provision {} on {node}", volume.handle),
        StorageStep::Bind { binding, .. } => format!("bind to {}", binding.persistent_volume),
        StorageStep::Release { handle, .. } => format!("release {handle}"),
        StorageStep::Reclaim { data: Some(data), .. } => format!("delete the object and {data}"),
        StorageStep::Reclaim { data: None, .. } => "delete the object".to_owned(),
    };
    plan(state).into_iter().map(summary).collect()
}

const NOTHING: [&str; 0] = [];

#[test]
fn a_claim_is_provisioned_once_it_has_a_node_and_until_its_object_exists() {
    let mut unscheduled = claim();
    unscheduled["metadata"]["annotations"].take();
    assert_eq!(steps(&state(&[unscheduled], &[], &[])), NOTHING);
    let (claims, volumes) = ([claim()], [volume(Some("pvc-7"))]);
    assert_eq!(steps(&state(&claims, &[], &[])), ["provision shop/pvc-7 on a"]);
    assert_eq!(steps(&state(&claims, &[], &volumes)), ["provision shop/pvc-7 on a"]);
    assert_eq!(steps(&state(&claims, &[persistent_volume("Bound")], &volumes)), NOTHING);
}

#[test]
fn a_bad_claim_is_reported_without_a_pod_unless_its_class_is_foreign() {
    let mut claim = claim();
    claim["metadata"]["annotations"].take();
    claim["spec"]["accessModes"] = json!(["ReadWriteMany"]);
    assert_eq!(steps(&state(&[claim.clone()], &[], &[])), ["ProvisioningFailed"]);
    let mut state = state(&[claim], &[], &[]);
    state.classes = objects(["local", "mirrored"].map(|name| json!({"metadata": {"name": name}, "provisioner": "x"})));
    assert_eq!(steps(&state), NOTHING);
}

#[test]
fn only_a_released_owner_with_the_policy_delete_deletes_data() {
    let (released, owned) = (persistent_volume("Released"), [volume(Some("pvc-7"))]);
    let with = |object: &Value, volumes: &[ListedVolume]| steps(&state(&[], std::slice::from_ref(object), volumes));
    assert_eq!(with(&released, &owned), ["delete the object and shop/pvc-7"]);
    assert_eq!(with(&released, &[volume(None)]), ["delete the object"]);
    let (mut retained, mut by_hand) = (released.clone(), released);
    retained["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
    by_hand["metadata"]["annotations"].take();
    for kept in [retained, by_hand, persistent_volume("Bound")] {
        assert_eq!(with(&kept, &owned), NOTHING);
    }
}

#[test]
fn a_missing_object_or_record_deletes_nothing_and_creates_nothing() {
    assert_eq!(
        steps(&state(&[], &[], &[volume(Some("pvc-7"))])),
        ["release shop/pvc-7"]
    );
    assert_eq!(
        steps(&state(&[claim()], &[persistent_volume("Bound")], &[])),
        ["VolumeMissing"]
    );
}

#[test]
fn a_copy_of_an_old_object_owns_the_data_only_once_it_is_in_use() {
    let with = |phase| steps(&state(&[], &[persistent_volume(phase)], &[volume(None)]));
    assert_eq!(with("Pending"), NOTHING);
    assert_eq!(with("Bound"), ["bind to pvc-7"]);
}

#[test]
fn a_second_object_neither_takes_a_volume_nor_deletes_it() {
    for (phase, expected) in [("Available", "VolumeTaken"), ("Released", "delete the object")] {
        let mut second = persistent_volume(phase);
        second["metadata"]["name"] = "second".into();
        let state = state(&[], &[persistent_volume("Bound"), second], &[volume(Some("pvc-7"))]);
        assert_eq!(steps(&state), [expected]);
    }
}

#[test]
fn an_object_without_affinity_gets_one_and_the_claim_of_a_mirror_is_fenced() {
    let (mut object, mut claim, mut volume) = (persistent_volume("Bound"), claim(), volume(Some("pvc-7")));
    (claim["spec"]["volumeName"], volume.mirrored_bytes) = ("pvc-7".into(), Some(1));
    let (claims, volumes) = ([claim], [volume]);
    let fenced = steps(&state(&claims, &[object.clone()], &volumes));
    assert_eq!(fenced, ["patch /api/v1/namespaces/shop/persistentvolumeclaims/db"]);
    object["spec"]["nodeAffinity"].take();
    assert_eq!(
        steps(&state(&claims, &[object], &volumes)),
        ["patch /api/v1/persistentvolumes/pvc-7"]
    );
}

#[test]
fn a_claim_says_whether_its_pods_are_guarded() {
    let (mut claim, mut volume) = (claim(), volume(Some("pvc-7")));
    volume.mirrored_bytes = Some(1);
    for (guarded, value) in [
        (GuardedPods::Next, json!("next")),
        (GuardedPods::All, json!("true")),
        (GuardedPods::None, Value::Null),
    ] {
        volume.guarded = guarded;
        claim["metadata"]["annotations"] = fence_patch(&claim, &volume).unwrap()["metadata"]["annotations"].take();
        assert_eq!(claim["metadata"]["annotations"], json!({ASKS: "true", GUARDED: value}));
        assert_eq!(fence_patch(&claim, &volume), None);
    }
}

#[test]
fn a_deserted_node_loses_its_label_before_its_pods() {
    let mut volume = volume(Some("pvc-7"));
    volume.deserted = ["a".to_owned()].into();
    let mut state = state(&[], &[persistent_volume("Bound")], &[volume]);
    state.nodes = objects([json!({"metadata": {"name": "a", "labels": {"volumes.revoada.dev/pvc-7": ""}}})]);
    assert_eq!(steps(&state), ["patch /api/v1/nodes/a"]);
    state.nodes = objects([json!({"metadata": {"name": "a"}})]);
    assert_eq!(
        steps(&state),
        [r#"desert a {"/api/v1/namespaces/shop/persistentvolumeclaims/db"}"#]
    );
}

#[test]
fn while_switched_off_labels_follow_the_data_and_nothing_is_created_or_deleted() {
    let mut waiting = claim();
    waiting["metadata"]["uid"] = "8".into();
    let mut state = state(&[waiting], &[persistent_volume("Released")], &[volume(Some("pvc-7"))]);
    state.volumes[0].nodes.insert("a".to_owned());
    state.nodes = objects([json!({"metadata": {"name": "a"}})]);
    (state.is_enabled, state.drivers) = (false, Arc::default());
    assert_eq!(steps(&state), ["patch /api/v1/nodes/a", "ProvisioningFailed"]);
    state.is_enabled = true;
    assert_eq!(steps(&state)[0], "create volumes.revoada.dev");
}

#[test]
fn data_that_a_second_object_names_outlasts_its_released_owner() {
    let mut second = persistent_volume("Bound");
    second["metadata"]["name"] = "second".into();
    let state = state(&[], &[persistent_volume("Released"), second], &[volume(Some("pvc-7"))]);
    assert_eq!(steps(&state), ["delete the object", "VolumeTaken"]);
}

//! Clusters whose resources are stored in another system, and the migration of resources between systems.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use revoada::attest::Digest;
use revoada::core::declaration::{BackendConfig, BackendSpec};
use revoada::core::error::ErrorKind;
use revoada::core::resource::{Resource, ResourceFormat, ResourceRef, parse_documents};
use revoada::store::conformance::{data_set, restores_everywhere};
use revoada::store::{ApplyRequest, KindFilter, ListRequest, StoreBackend};
use revoada::{
    Cluster, EtcdBackend, EtcdConfig, FolderBackend, FolderConfig, MemoryBackend, NomadConfig, NomadHttpBackend,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::declaring::solo_declaration;
use crate::etcd::backup::RealEtcd;
use crate::support::{PATIENCE, Site, TestCluster, not_run, program, until};

#[path = "../../../bridges/tests/kube/support.rs"]
#[allow(dead_code, reason = "the tests of the bridge need all of it")]
pub mod api_server;

#[path = "../../../bridges/tests/nomad/agent/mod.rs"]
#[allow(dead_code, reason = "the tests of the bridge need all of it")]
pub mod nomad;

fn in_etcd(etcd: &RealEtcd, patient: bool) -> BackendSpec {
    let config = BackendConfig::Etcd {
        endpoints: vec![format!("http://{}", etcd.address())],
        ca: None,
        cert: None,
        key: None,
        user: None,
        password_file: None,
        prefix: None,
    };
    BackendSpec::new(config).with_patience(patient)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_serves_resources_stored_in_etcd_and_reports_when_etcd_is_down() {
    let mut etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a cluster in front of etcd", &missing),
    };
    // It is not there when the nodes start, and they wait for it.
    etcd.kill();
    let mut cluster = TestCluster::prepare_as("quorum-3m", 3, |draft| draft.backend = in_etcd(&etcd, true));
    cluster.start_all();
    cluster.settled().await;
    let status = cluster.status(0).await.unwrap().backend.unwrap();
    assert!(status.name == "etcd" && !status.ok, "{status:?}");
    let health = cluster.nodes[0].client().health().await.unwrap();
    assert!(!health.healthy, "{health:?}");
    let refused = cluster.apply(0, "a", "1").await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unavailable, "{refused}");

    etcd.run();
    cluster.apply_patiently(0, "a", "1").await;
    for node in 0..3 {
        until("every node tells what etcd holds", PATIENCE, async || {
            let content = cluster.content(node, "a", false).await;
            let content = content.map_err(|error| error.to_string())?;
            (content == "1").then_some(()).ok_or(content)
        })
        .await;
        assert!(cluster.status(node).await.unwrap().backend.unwrap().ok);
    }

    etcd.kill();
    until("the loss is told", PATIENCE, async || {
        let backend = cluster.status(1).await.unwrap().backend.unwrap();
        if backend.ok { Err(backend.detail) } else { Ok(()) }
    })
    .await;
    assert_eq!(
        cluster.content(1, "a", true).await.unwrap(),
        "1",
        "what is stale is served"
    );
    etcd.run();
    cluster.apply_patiently(2, "a", "2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_requires_its_etcd_does_not_start_without_it() {
    let mut etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a node that needs its etcd", &missing),
    };
    etcd.kill();
    let mut cluster = TestCluster::prepare_as("solo", 1, |draft| draft.backend = in_etcd(&etcd, false));
    cluster.start_all();
    let why = until("it says why", Duration::from_secs(60), async || {
        match cluster.status(0).await {
            Err(error) if error.causes().iter().any(|cause| cause.contains("etcd")) => Ok(error.causes().join(": ")),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    assert!(why.contains(&etcd.address()), "{why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_refuses_a_declaration_with_a_wrong_password_for_its_etcd() {
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a wrong password for etcd", &missing),
    };
    let ctl = etcd.ctl().await.unwrap();
    ctl.run(&["user", "add", "root:right"]);
    ctl.run(&["auth", "enable"]);
    let site = Site::new();
    let declared = |file: &str, password: &str| {
        let file = site.folder.path().join(file);
        std::fs::write(&file, password).unwrap();
        let backend = serde_json::json!({
            "kind": "etcd", "endpoints": [format!("http://{}", etcd.address())], "user": "root", "passwordFile": file,
        });
        solo_declaration(&backend.to_string())
    };
    let machine = site.machine("a");
    machine.does(&["init", "--declaration", "/dev/stdin"], &declared("first", "right"));
    let refusal = machine.refuses(&["apply", "--yes", "-f", "-"], &declared("second", "wrong"));
    assert!(refusal.contains("authentication failed"), "{refusal}");
    let half = solo_declaration(&format!(
        "{{kind: etcd, endpoints: ['http://{}'], user: root}}",
        etcd.address()
    ));
    let refusal = machine.refuses(&["apply", "--dry-run", "-f", "-"], &half);
    assert!(refusal.contains("`user` needs `passwordFile`"), "{refusal}");
    machine.does(&["apply", "-f", "-"], "{kind: ConfigMap, metadata: {name: written}}");
    machine.does(&["apply", "--yes", "-f", "-"], &declared("second", "right"));
    machine.does(&["get", "ConfigMap", "written"], "");
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_warn_of_what_the_backend_cannot_read() {
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("an unreadable key in etcd", &missing),
    };
    etcd.ctl()
        .await
        .unwrap()
        .run(&["put", "/revoada//ConfigMap//broken", "{"]);
    let site = Site::new();
    let machine = site.machine("a");
    let backend = format!("{{kind: etcd, endpoints: ['http://{}']}}", etcd.address());
    machine.does(&["init", "--declaration", "/dev/stdin"], &solo_declaration(&backend));
    let path = |name: &str| site.folder.path().join(name).display().to_string();
    let (source, target) = (format!("etcd://{}", etcd.address()), format!("folder:{}", path("copy")));
    for words in [
        &["snapshot", "save", &path("lab.snap")][..],
        &["backup", "--to", &path("backups")],
        &["migrate", "--from", "cluster", "--to", &target, "--plan"],
        &["migrate", "--from", &source, "--to", &target, "--plan"],
    ] {
        let warned = String::from_utf8(machine.run(words, "").stderr).unwrap();
        assert!(warned.contains("resources may be missing"), "{words:?}: {warned}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_job_is_found_without_its_namespace() {
    let agent = nomad::Agent::start().await;
    let site = Site::new();
    let machine = site.machine("a");
    let backend = format!("{{kind: nomad-http, address: '{}'}}", agent.url());
    machine.does(&["init", "--declaration", "/dev/stdin"], &solo_declaration(&backend));
    let job = "{kind: Job, metadata: {name: web}, spec: {TaskGroups: [{Name: all}]}}";
    machine.does(&["apply", "-f", "-"], job);
    machine.does(&["delete", "Job", "web"], "");
    assert!(machine.does(&["history", "Job", "web"], "").contains("deleted"));
    machine.does(&["undo", "Job", "web", "--yes"], "");
    machine.does(&["get", "Job", "web"], "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_object_of_kubernetes_is_found_without_its_group_and_namespace() {
    let Some(server) = api_server::Kubernetes::start("undo in Kubernetes").await else {
        return;
    };
    let site = Site::new();
    let machine = site.machine("a");
    put_kubeconfig(&server, site.folder.path());
    let backend = format!(
        "{{kind: kube-apiserver, kubeconfig: {}/kubeconfig}}",
        site.folder.path().display()
    );
    machine.does(&["init", "--declaration", "/dev/stdin"], &solo_declaration(&backend));
    let lease = "{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: a}}";
    machine.does(&["apply", "-f", "-"], lease);
    machine.does(&["delete", "Lease", "a"], "");
    machine.does(&["undo", "Lease", "a", "--yes"], "");
    server.kubectl(&["get", "lease", "a"]).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_snapshot_goes_through_raft_a_folder_memory_and_etcd() {
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("one snapshot through all backends", &missing),
    };
    let foreign = bridge_to(&etcd).await;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("resources");
    let folder = FolderBackend::open(&FolderConfig { path }).unwrap();
    let memory = MemoryBackend::new();
    let cluster = solo().await;
    let raft = cluster.backend().unwrap();
    restores_everywhere(&[&*raft, &folder, &memory, &foreign])
        .await
        .unwrap();
}

/// Writes a kubeconfig of the administrator's into a folder, by the name `kubeconfig`.
pub fn put_kubeconfig(server: &api_server::Kubernetes, folder: &Path) {
    let text = format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: test\n\
         clusters: [{{name: test, cluster: {{server: '{}', certificate-authority: {}}}}}]\n\
         users: [{{name: admin, user: {{token: secret-token}}}}]\n\
         contexts: [{{name: test, context: {{cluster: test, user: admin}}}}]\n",
        server.url(),
        server.path("server.crt")
    );
    std::fs::write(folder.join("kubeconfig"), text).unwrap();
}

/// Resources as people write them.
pub fn resources(documents: &str) -> Vec<Resource> {
    parse_documents(documents.as_bytes(), None, "the test").unwrap()
}

/// Returns the contents of a snapshot: the addresses, each with the digest of the resource.
async fn held(file: &[u8]) -> BTreeMap<ResourceRef, Digest> {
    let memory = MemoryBackend::new();
    memory.restore(&mut &*file).await.unwrap();
    let all = memory.list(ListRequest::of(KindFilter::ANY)).await.unwrap().items;
    let all = all.into_iter().map(|got| got.resource);
    all.map(|one| (one.reference.clone(), one.content_digest())).collect()
}

/// Applies resources in the first place, and brings its snapshot into the next, whose own goes into the one behind it, and the
/// last one's back into the first. Each has to hold the same.
pub async fn goes_through(places: &[&dyn StoreBackend], resources: Vec<Resource>) {
    let count = resources.len();
    let (first, others) = places.split_first().unwrap();
    first.apply(ApplyRequest::many(resources)).await.unwrap();
    let mut file = Vec::new();
    first.snapshot(&mut file).await.unwrap();
    let expected = held(&file).await;
    assert_eq!(expected.len(), count);
    for place in others.iter().chain([first]) {
        let restored = place.restore(&mut &*file).await;
        restored.unwrap_or_else(|error| panic!("{} takes it: {error}", place.name()));
        file.clear();
        place.snapshot(&mut file).await.unwrap();
        assert_eq!(held(&file).await, expected, "{} has it", place.name());
    }
}

pub async fn bridge_to(etcd: &RealEtcd) -> EtcdBackend {
    let config = EtcdConfig {
        patient: false,
        patience: PATIENCE,
        ..EtcdConfig::at([format!("http://{}", etcd.address())])
    };
    EtcdBackend::open(config).await.unwrap()
}

/// A cluster of one node, in this process.
async fn solo() -> Cluster {
    let cluster = Cluster::builder()
        .strategy(revoada::FabricStrategy::prescribed_homelab().with_size(1))
        .face_pure_raft("native")
        .topology(revoada::Solo);
    cluster.start().await.unwrap()
}

/// Manifests that every backend for manifests accepts.
pub const SETTINGS: &str = "\
apiVersion: v1
kind: ConfigMap
metadata: { name: site, namespace: default, labels: { tier: front } }
data: { opens: \"12:30\", empty: \"\" }
---
apiVersion: v1
kind: Secret
metadata: { name: key, namespace: default }
data: { key: aHVudGVyMg== }
";

#[tokio::test(flavor = "multi_thread")]
async fn one_snapshot_of_settings_goes_through_raft_etcd_and_kubernetes_and_back() {
    let Some(server) = api_server::Kubernetes::start("one snapshot through Kubernetes").await else {
        return;
    };
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("one snapshot through Kubernetes", &missing),
    };
    let cluster = solo().await;
    let raft = cluster.backend().unwrap();
    let (etcd, kubernetes) = (bridge_to(&etcd).await, server.backend().await);
    goes_through(&[&*raft, &etcd, &kubernetes], resources(SETTINGS)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_snapshot_of_jobs_goes_through_an_etcd_and_back_and_nomad_names_what_is_no_job() {
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("jobs through an etcd", &missing),
    };
    let agent = nomad::Agent::start().await;
    let config = NomadConfig {
        patient: false,
        patience: PATIENCE,
        ..NomadConfig::at(agent.url())
    };
    let (nomad, etcd) = (NomadHttpBackend::open(config).await.unwrap(), bridge_to(&etcd).await);
    let jobs = "kind: Job\nmetadata: {name: a, labels: {tier: front}}\nspec: |\n  job \"a\" {\n    priority = 70\n  }\n---\n\
                kind: Job\nmetadata: {name: b}\nspec: {Type: batch, ParameterizedJob: {}}\n";
    goes_through(&[&nomad, &etcd], resources(jobs)).await;

    etcd.apply(ApplyRequest::many(resources(SETTINGS))).await.unwrap();
    let mut mixed = Vec::new();
    etcd.snapshot(&mut mixed).await.unwrap();
    let refused = nomad.restore(&mut &*mixed).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid);
    assert!(refused.to_string().contains("ConfigMap default/site"), "{refused}");
    assert_eq!(agent.with(|state| state.jobs.len()), 2, "it takes all or nothing");
}

/// More than are copied before it is noticed that some are.
const MANY: usize = 4_000;

/// The program in a folder, with a cluster that `--dir` names and is not there.
fn command(folder: &Path, words: &[&str]) -> Command {
    let mut command = Command::new(program());
    command.args(words).args(["-o", "json"]).current_dir(folder);
    command.stdin(Stdio::null()).env_remove("RUST_LOG");
    command.env("KUBECONFIG", "kubeconfig");
    command.env("XDG_CONFIG_HOME", folder.join("config"));
    command
}

async fn revoada(folder: &Path, words: &[&str]) -> Output {
    let mut command = command(folder, words);
    tokio::task::spawn_blocking(move || command.output().unwrap())
        .await
        .unwrap()
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn resources_are_moved_with_a_plan_and_a_comparison_at_the_end() {
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("resources into an etcd", &missing),
    };
    let dir = tempfile::tempdir().unwrap();
    let config = FolderConfig {
        path: dir.path().join("old"),
    };
    let old = FolderBackend::open(&config).unwrap();
    old.apply(ApplyRequest::many(data_set())).await.unwrap();
    drop(old);
    let many = data_set().len();
    let to = format!("etcd://{}", etcd.address());

    // An etcd that only its own clients write to has nothing for another backend, which is no success.
    let nothing = revoada(dir.path(), &["migrate", "--from", &to, "--to", "all.snap", "--yes"]).await;
    assert_eq!(nothing.status.code(), Some(1), "{nothing:?}");
    let message = String::from_utf8_lossy(&nothing.stderr);
    assert!(
        message.contains("were applied through revoada") && message.contains("without --to"),
        "{message}"
    );

    let planned = revoada(dir.path(), &["migrate", "--from", "folder:old", "--to", &to, "--plan"]).await;
    let plan = json(&planned);
    assert_eq!(plan["new"].as_array().unwrap().len(), many, "{plan}");
    let unasked = revoada(dir.path(), &["migrate", "--from", "folder:old", "--to", &to]).await;
    assert_eq!(
        unasked.status.code(),
        Some(2),
        "nobody was there to say yes: {unasked:?}"
    );

    let moved = json(&revoada(dir.path(), &["migrate", "--from", "folder:old", "--to", &to, "--yes"]).await);
    assert_eq!(moved["copied"], many, "{moved}");
    assert_eq!(
        moved["diff"],
        serde_json::json!({"missing": [], "different": [], "only_there": []})
    );
    let again = json(&revoada(dir.path(), &["migrate", "--from", "folder:old", "--to", &to, "--yes"]).await);
    assert_eq!(again["copied"], 0, "{again}");

    let back = revoada(dir.path(), &["migrate", "--from", &to, "--to", "all.snap", "--yes"]).await;
    assert_eq!((back.status.code(), &json(&back)["copied"]), (Some(0), &many.into()));
    let inspected = json(&revoada(dir.path(), &["snapshot", "inspect", "all.snap"]).await);
    assert_eq!(inspected["entries"], many, "{inspected}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_to_nomad_resets_stopped_and_scaled_jobs_and_one_back_duplicates_none() {
    let agent = nomad::Agent::start().await;
    let dir = tempfile::tempdir().unwrap();
    let declaration = format!(
        "apiVersion: revoada.dev/v1\nkind: Cluster\nname: lab\nstrategy: homelab-3node\nface: {{kind: pure-raft}}\n\
         topology: {{kind: cluster-3m-nw}}\nbackend: {{kind: nomad-http, address: '{}'}}\n",
        agent.url()
    );
    std::fs::write(dir.path().join("nomad.yaml"), declaration).unwrap();
    let config = FolderConfig {
        path: dir.path().join("home"),
    };
    // One job states its namespace, and Nomad gives the other one the same.
    let jobs = "kind: Job\nmetadata: {name: scaled}\nspec: {TaskGroups: [{Name: all, Count: 2}]}\n---\n\
                kind: Job\nmetadata: {name: stopped, namespace: default}\nspec: |\n  job \"stopped\" {}\n";
    let home = FolderBackend::open(&config).unwrap();
    home.apply(ApplyRequest::many(resources(jobs))).await.unwrap();
    drop(home);
    let migrate = async |from: &str, to: &str| {
        let done = revoada(dir.path(), &["migrate", "--from", from, "--to", to, "--yes"]).await;
        assert!(done.status.success(), "{done:?}");
        json(&done)
    };
    assert_eq!(migrate("folder:home", "nomad.yaml").await["copied"], 2);

    let [scaled, stopped] = ["scaled", "stopped"].map(|name| ("default".to_owned(), name.to_owned()));
    agent.with(|state| {
        state.operate(&scaled, |job| job["TaskGroups"][0]["Count"] = 3.into());
        state.operate(&stopped, |job| job["Stop"] = true.into());
    });
    assert_eq!(migrate("folder:home", "nomad.yaml").await["copied"], 2);
    agent.with(|state| {
        assert_eq!(state.jobs.len(), 2);
        assert_eq!(state.jobs[&scaled].value["TaskGroups"][0]["Count"], 2);
        assert_eq!(state.jobs[&stopped].value["Stop"], false);
    });

    migrate("nomad.yaml", "folder:home").await;
    let home = FolderBackend::open(&config).unwrap();
    let all = home.list(ListRequest::of(KindFilter::ANY)).await.unwrap().items;
    let names: Vec<String> = all.iter().map(|got| got.resource.reference.to_string()).collect();
    assert_eq!(names, ["Job scaled", "Job default/stopped"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_migration_resumes() {
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("an interrupted migration", &missing),
    };
    let dir = tempfile::tempdir().unwrap();
    let documents = (0..MANY).map(|number| format!("kind: A\nmetadata: {{name: a-{number}}}\n"));
    let source = MemoryBackend::new();
    let all = resources(&documents.collect::<Vec<_>>().join("---\n"));
    source.apply(ApplyRequest::many(all)).await.unwrap();
    let mut file = Vec::new();
    source.snapshot(&mut file).await.unwrap();
    std::fs::write(dir.path().join("all.snap"), file).unwrap();

    let target = bridge_to(&etcd).await;
    let to = format!("etcd://{}", etcd.address());
    let words = ["migrate", "--from", "all.snap", "--to", &to];
    let mut first = command(dir.path(), &[&words[..], &["--yes"]].concat());
    let first = first.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    until("some are there", PATIENCE, async || {
        match target.health().await.resource_count {
            0..10 => Err("few are".to_owned()),
            _ => Ok(()),
        }
    })
    .await;
    kill_process(Pid::from_child(&first), Signal::INT).unwrap();
    let ended = tokio::task::spawn_blocking(|| first.wait_with_output().unwrap())
        .await
        .unwrap();
    assert!(!ended.status.success(), "{ended:?}");
    let message = String::from_utf8_lossy(&ended.stderr);
    assert!(message.contains("run the same command again"), "{message}");

    let plan = json(&revoada(dir.path(), &[&words[..], &["--plan"]].concat()).await);
    let (left, there) = (plan["new"].as_array().unwrap().len(), plan["same"].as_u64().unwrap());
    assert!(
        left > 0 && there > 0 && left + there as usize == MANY,
        "{left} are left, {there} are there"
    );
    let second = json(&revoada(dir.path(), &[&words[..], &["--yes"]].concat()).await);
    assert_eq!(
        (&second["copied"], &second["diff"]["missing"]),
        (&left.into(), &Value::Array(Vec::new()))
    );
    assert_eq!(target.health().await.resource_count, MANY as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_to_kubernetes_reports_overwrites_in_its_plan_and_skips_unchanged_resources() {
    let Some(server) = api_server::Kubernetes::start("resources into Kubernetes").await else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let config = FolderConfig {
        path: dir.path().join("old"),
    };
    // As a person writes them, without a namespace: Kubernetes adds one to each.
    let resources = ["mine", "theirs"].map(|name| {
        let document = format!("kind: ConfigMap\nmetadata: {{name: {name}}}\ndata: {{answer: \"42\"}}\n");
        Resource::parse(document.into(), ResourceFormat::Yaml).unwrap()
    });
    let old = FolderBackend::open(&config).unwrap();
    old.apply(ApplyRequest::many(resources.to_vec())).await.unwrap();
    drop(old);
    let theirs = ["create", "configmap", "theirs", "--from-literal=answer=41"];
    server.kubectl(&theirs).unwrap();

    let migrate = async |to: &[&str]| {
        revoada(
            dir.path(),
            &[&["migrate", "--from", "folder:old", "--to"][..], to].concat(),
        )
        .await
    };
    // A bare address uses the credentials from `KUBECONFIG`.
    put_kubeconfig(&server, dir.path());
    let plan = json(&migrate(&[&server.url().replace("https://", "kube://"), "--plan"]).await);
    assert_eq!(
        (&plan["new"][0]["name"], &plan["new"][1]),
        (&"mine".into(), &Value::Null),
        "{plan}"
    );
    assert_eq!(plan["overwritten"][0]["name"], "theirs", "{plan}");
    std::fs::rename(dir.path().join("kubeconfig"), dir.path().join("mine")).unwrap();
    for copied in [2, 0] {
        let done = migrate(&["kube://", "--kubeconfig", "mine", "--yes"]).await;
        assert_eq!(
            (done.status.code(), &json(&done)["copied"]),
            (Some(0), &copied.into()),
            "{done:?}"
        );
    }
    let answer = server.kubectl(&["get", "configmap", "theirs", "-o", "jsonpath={.data.answer}"]);
    assert_eq!(answer.unwrap(), "42");
}

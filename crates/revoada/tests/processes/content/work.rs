//! Images for people and for jobs, by the commands that they type, on hosts that each have a podman of their own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use revoada::core::declaration::{
    ClusterDeclaration, DeclarationFormat, DraftDeclaration, FabricFace, FaceSpec, prescribed_for,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::images::{RegistryClient, TestImage};
use super::unhurried;
use crate::jobs::{JobsRig, raw_job};
use crate::support::{Hosts, PATIENCE, missing, not_run, program, until};

/// A task that prints the file `/version` of its image once.
const JOB: &str = r#"job "NAME" {
  type = "batch"
  constraint {
    attribute = "${node.unique.name}"
    value     = "NODE"
  }
  group "g" {
    ephemeral_disk { size = 110 }
    task "t" {
      driver = "podman"
      config {
        image        = "localhost:5555/shop:1"
        network_mode = "none"
        args         = ["/bin/busybox", "sh", "-c", "/bin/busybox cat /version; /bin/busybox sleep SECONDS"]
      }
      kill_signal = "SIGKILL"
    }
  }
}"#;

pub fn with_jobs(draft: &mut DraftDeclaration) {
    let region = "global".to_owned();
    draft.face = FabricFace::new(FaceSpec::Nomad { region });
}

/// A host with a shell, a home folder, a podman and the folder of a node. Dropping it ends the node and its tasks.
pub struct ShellHost {
    namespace: String,
    pub home: PathBuf,
}

impl ShellHost {
    pub fn new(hosts: &Hosts, number: usize, folder: &Path) -> Self {
        let home = folder.join(number.to_string());
        fs::create_dir_all(home.join("bin")).unwrap();
        std::os::unix::fs::symlink(program(), home.join("bin/revoada")).unwrap();
        let at = home.display();
        let limits = "default_ulimits=['nofile=20000:20000','nproc=32768:32768']\npids_limit=0";
        let engine = format!(
            "cgroup_manager='cgroupfs'\nevents_logger='file'\nruntime='runc'\nlock_type='file'\ntmp_dir='{at}/tmp'"
        );
        fs::write(
            home.join("containers.conf"),
            format!("[containers]\n{limits}\n[engine]\n{engine}\n"),
        )
        .unwrap();
        let storage = format!("[storage]\ndriver='vfs'\ngraphroot='{at}/store'\nrunroot='{at}/run'\n");
        fs::write(home.join("storage.conf"), storage).unwrap();
        let namespace = hosts.name(number);
        Self { namespace, home }
    }

    pub fn run(&self, script: &str) -> Output {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{}", self.namespace))
            .args(["sh", "-ec", script]);
        let search = format!("{}/bin:{}", self.home.display(), std::env::var("PATH").unwrap());
        command
            .env_clear()
            .env("PATH", search)
            .env("DOCKER_HOST", "unix:///nowhere");
        for (name, path) in [
            ("HOME", ""),
            ("XDG_RUNTIME_DIR", "tmp"),
            ("CONTAINERS_CONF", "containers.conf"),
            ("CONTAINERS_STORAGE_CONF", "storage.conf"),
        ] {
            command.env(name, self.home.join(path));
        }
        command.current_dir(&self.home).stdin(Stdio::null()).output().unwrap()
    }

    /// Runs commands that succeed, and returns their output.
    pub fn does(&self, script: &str) -> String {
        let output = self.run(script);
        assert!(
            output.status.success(),
            "{script}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs commands that fail with this text.
    pub fn refuses(&self, script: &str, text: &str) {
        let output = self.run(script);
        let reported = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && reported.contains(text),
            "{script}: {reported}"
        );
    }

    /// Makes an image of busybox with the file `/version`, and pushes it.
    fn push(&self, image: &str, version: &str) {
        self.does(&format!(
            "mkdir -p image/bin; cp /bin/busybox image/bin; echo {version} > image/version
             tar -C image -c . | podman import - {image}; podman push {image}; podman rmi {image}"
        ));
    }

    /// Runs a job on a node, and waits until it has printed a version.
    async fn runs_job(&self, name: &str, node: &str, seconds: &str, version: &str) {
        let job = JOB
            .replace("NAME", name)
            .replace("NODE", node)
            .replace("SECONDS", seconds);
        fs::write(self.home.join("job.nomad.hcl"), job).unwrap();
        self.does("revoada --dir node apply -f job.nomad.hcl");
        until(&format!("{name} prints {version}"), 3 * PATIENCE, async || {
            let output = self.run(&format!(
                "revoada --dir node logs job/{name} || :; revoada --dir node job status {name}"
            ));
            let printed = String::from_utf8_lossy(&output.stdout).into_owned();
            printed.contains(version).then_some(()).ok_or(printed)
        })
        .await;
    }
}

impl Drop for ShellHost {
    fn drop(&mut self) {
        let node = self.home.join("node");
        let text = fs::read_to_string(node.join("node.pid")).unwrap_or_default();
        if let Some(pid) = text
            .lines()
            .next()
            .and_then(|pid| Pid::from_raw(pid.trim().parse().ok()?))
        {
            let _ = kill_process(pid, Signal::KILL);
        }
        drop(revoada_agent::kill_tasks(&node.join("jobs"), false));
        self.run("for dir in one two; do revoada down --dir $dir || :; done");
    }
}

#[tokio::test]
async fn a_user_pushes_after_a_login_and_people_and_jobs_run_the_image_on_other_nodes() {
    let tools = ["podman", "runc", "busybox", "ssh-keygen"];
    if let Some(why) = Hosts::missing_without_cuts().or_else(|| missing(&tools, &["podman", "--version"])) {
        return not_run("content::work", &why);
    }
    let (hosts, folder) = (Hosts::new(3), tempfile::Builder::new().prefix("rvw").tempdir().unwrap());
    let [first, second, untrusted] = [0, 1, 2].map(|number| ShellHost::new(&hosts, number, folder.path()));
    let mut draft = prescribed_for("cluster-3m-nw", 4).unwrap();
    with_jobs(&mut draft);
    unhurried(&mut draft);
    let declaration = ClusterDeclaration::validate(draft)
        .unwrap()
        .render(DeclarationFormat::Yaml);
    fs::write(first.home.join("cluster.yaml"), declaration).unwrap();
    let place = |number| format!("--dir node --listen {0}:7100 --http {0}:7200", Hosts::address(number));
    first.does(&format!("revoada init --declaration cluster.yaml {}", place(0)));
    for (host, number, options) in [
        (&second, 1, "--name node-2"),
        (&untrusted, 2, "--uses 2 --name 'rack-{}'"),
    ] {
        let token = first.does(&format!("revoada --dir node join-token create {options}"));
        fs::write(host.home.join("token"), token).unwrap();
        host.does(&format!("revoada join {} < token", place(number)));
    }

    // The user may not create tokens.
    first.does("ssh-keygen -q -t ed25519 -N '' -f key; revoada --dir node user add ada --key key.pub --role edit");
    let login = format!("revoada login https://{} --yes --key ../0/key", Hosts::address(0));
    first.does(&login);
    first.push("localhost:5555/shop:1", "version-1");
    first.push("localhost:5555/other:1", "other");
    assert!(
        second
            .does("revoada login --dir node")
            .contains("localhost:5555 as \"operator\"")
    );
    let printed = second.does("podman run --rm --network none localhost:5555/shop:1 /bin/busybox cat /version");
    assert_eq!(printed, "version-1\n");
    second.does("revoada login --remove");

    // Neither engine has a setting for the registry now, and the trusted one has the older image.
    first.runs_job("far", "rack-1", "600", "version-1").await;
    untrusted.does("podman pull --tls-verify=false localhost:5555/shop:1");
    untrusted.refuses(
        "podman pull --tls-verify=false localhost:5555/other:1",
        "untrusted node",
    );
    untrusted.does(&login);
    assert!(!untrusted.home.join(".config/containers").exists());
    first.push("localhost:5555/shop:1", "version-2");
    first.runs_job("moved", "node-2", "0", "version-2").await;

    let push = "podman pull localhost:5555/other:1; podman push localhost:5555/other:1 localhost:5555/other:2";
    first.does("revoada --dir node user remove ada --yes");
    first.refuses(push, "no user has this SSH key");
    first.does("revoada context delete $(cat .config/revoada/current-context)");
    let logins = fs::read_to_string(first.home.join(".config/containers/auth.json")).unwrap();
    assert!(!logins.contains("localhost"), "{logins}");
}

#[tokio::test]
async fn a_push_and_an_apply_deploy_a_build_and_a_collection_deletes_the_pulled_images() {
    let tools = ["podman", "runc", "busybox"];
    if let Some(why) = Hosts::missing_without_cuts().or_else(|| missing(&tools, &["podman", "--version"])) {
        return not_run("content::work", &why);
    }
    let (hosts, folder) = (Hosts::new(1), tempfile::Builder::new().prefix("rvw").tempdir().unwrap());
    let host = ShellHost::new(&hosts, 0, folder.path());
    let place = format!("--dir node --listen {}:7100", Hosts::address(0));
    host.does(&format!(
        "revoada init lab --api nomad {place}; revoada login --dir node"
    ));
    let call = async |path: &str, body: serde_json::Value| {
        let socket = host.home.join("node/control.sock");
        let stream = tokio::net::UnixStream::connect(socket).await.unwrap();
        let request = hyper::Request::put(format!("/v1/nomad/v1{path}")).header("host", "localhost");
        let request = request.body(axum::body::Body::from(body.to_string())).unwrap();
        let answer = revoada_net::http_client::exchange(stream, request, 1 << 20)
            .await
            .unwrap();
        assert_eq!(answer.status(), 200, "{path}: {answer:?}");
    };
    for version in ["build-1", "build-2"] {
        host.push("localhost:5555/shop:1", version);
        host.runs_job("shop", "node-1", "600", version).await;
    }
    assert!(
        host.does("revoada --dir node apply -f job.nomad.hcl")
            .contains("unchanged")
    );
    call("/job/shop/revert", json!({"JobVersion": 0})).await;
    until("the first build runs again", 3 * PATIENCE, async || {
        let printed = host.run("podman exec $(podman ps -q) /bin/busybox cat /version").stdout;
        (printed == b"build-1\n").then_some(()).ok_or(format!("{printed:?}"))
    })
    .await;

    host.does("tar -C image -c . | podman import - localhost/mine:1; revoada --dir node job stop --purge shop");
    until("only the user's image is left", 3 * PATIENCE, async || {
        call("/client/gc", json!({})).await;
        let images = host.does("podman images --all --format '{{.Repository}}'");
        (images == "localhost/mine\n").then_some(()).ok_or(images)
    })
    .await;
}

#[test]
fn two_clusters_of_up_get_a_port_each_and_keep_it_and_no_login_goes_to_the_other_one() {
    if let Some(why) = Hosts::missing_without_cuts() {
        return not_run("content::work", &why);
    }
    let (hosts, folder) = (Hosts::new(1), tempfile::Builder::new().prefix("rvw").tempdir().unwrap());
    let host = ShellHost::new(&hosts, 0, folder.path());
    let up = |dir: &str| format!("revoada up --detach --topology solo --nodes 1 -o json --dir {dir} > {dir}.json");
    let registry = |dir: &str| {
        let status: serde_json::Value = serde_json::from_str(&host.does(&format!("cat {dir}.json"))).unwrap();
        status["registry"].as_str().unwrap().to_owned()
    };
    host.does(&format!("{} & {}; wait $!", up("one"), up("two")));
    let (usual, other) = if registry("one") == "localhost:5555" {
        ("one", "two")
    } else {
        ("two", "one")
    };
    let moved = registry(other);
    assert!(
        registry(usual) == "localhost:5555" && moved != "localhost:5555",
        "{moved}"
    );
    host.does(&format!("revoada down --dir {other}; {}", up(other)));
    assert_eq!(registry(other), moved);

    host.does(&format!(
        "revoada down --dir {other}; {} --node-arg registry.port=5555",
        up(other)
    ));
    host.refuses(
        &format!("revoada login --dir {other}"),
        "not a trusted node of this cluster",
    );
    assert!(!host.home.join(".config").exists());

    let helper =
        r#"printf '#!/bin/sh\necho "$1 $(cat)" >> ~/helper' > bin/docker-credential-test; chmod +x bin/docker-*"#;
    host.does(&format!(
        r#"{helper}; mkdir .docker; echo '{{"credsStore": "test"}}' > .docker/config.json"#
    ));
    host.does(&format!(
        "revoada login --dir {usual}; revoada down --purge --dir {usual}"
    ));
    let calls = host.does("cat helper");
    assert!(
        calls.contains(r#""Secret":"rve_"#) && calls.ends_with("erase localhost:5555\n"),
        "{calls}"
    );
}

#[tokio::test]
async fn an_image_that_a_job_names_by_its_digest_outlives_the_retention() {
    let mut rig = JobsRig::prepare_as("solo", 1, |draft| {
        with_jobs(draft);
        draft.strategy.content.retention = Duration::from_secs(2);
    });
    let registry = RegistryClient::enable(&mut rig.cluster).remove(0);
    rig.start().await;
    registry.ready().await;
    let [named, unused, newest] = ["named", "unused", "newest"].map(|text| TestImage::of_file(text.as_bytes()));
    // Only an older version of the job names it.
    for image in [format!("@{}", named.digest()), ":1".to_owned()] {
        let mut job = raw_job("shop", "");
        let task = &mut job["TaskGroups"][0]["Tasks"][0];
        task["Driver"] = "podman".into();
        task["Config"] = json!({"image": format!("localhost:5555/shop{image}")});
        rig.submit(0, &job).await;
    }
    for image in [&named, &unused, &newest] {
        registry.push("shop", "1", image).await.unwrap();
    }
    let is_deleted = async |image: &TestImage| {
        let path = format!("/v2/shop/manifests/{}", image.digest());
        until("the image is deleted", PATIENCE, async || {
            registry.expect(404, "GET", &path, Default::default()).await
        })
        .await;
    };
    is_deleted(&unused).await;
    assert_eq!(
        registry.pull("shop", &named.digest().to_string()).await,
        Ok(named.clone())
    );
    rig.call_patiently(0, "DELETE", "/v1/job/shop?purge=true", &json!(null))
        .await;
    is_deleted(&named).await;
}

#[tokio::test]
async fn the_build_that_an_older_version_has_recorded_outlives_the_retention() {
    let mut rig = JobsRig::prepare_as("solo", 1, |draft| {
        with_jobs(draft);
        draft.strategy.content.retention = Duration::from_secs(2);
    });
    let registry = RegistryClient::enable(&mut rig.cluster).remove(0);
    rig.start().await;
    registry.ready().await;
    let mut job = raw_job("shop", "");
    job["TaskGroups"][0]["Count"] = 0.into();
    let task = &mut job["TaskGroups"][0]["Tasks"][0];
    task["Driver"] = "podman".into();
    task["Config"] = json!({"image": "localhost:5555/shop:1"});
    let [older, unused, newest] = ["older", "unused", "newest"].map(|text| TestImage::of_file(text.as_bytes()));
    for (image, is_deployed) in [(&older, true), (&unused, false), (&newest, true)] {
        registry.push("shop", "1", image).await.unwrap();
        if is_deployed {
            rig.submit(0, &job).await;
        }
    }
    let path = format!("/v2/shop/manifests/{}", unused.digest());
    until("the build that no version has is deleted", PATIENCE, async || {
        registry.expect(404, "GET", &path, Default::default()).await
    })
    .await;
    assert_eq!(registry.pull("shop", &older.digest().to_string()).await, Ok(older));
}

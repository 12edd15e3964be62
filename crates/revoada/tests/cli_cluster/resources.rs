//! The commands that write, read and watch resources.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

use serde_json::{Value, json};

use super::{Cluster, PATIENCE, Ran, config_map, node};

#[test]
fn applying_the_output_of_an_empty_list_changes_nothing() {
    let cluster = Cluster::up(&["--topology", "solo", "--nodes", "1"]);
    for format in ["json", "yaml", "hcl"] {
        let listed = cluster.run(&["list", "all", "-o", format]);
        let applied = cluster.run_with(&["apply", "-f", "-", "-o", "json"], &listed.stdout);
        assert_eq!(applied.code, 0, "{format}: {}", applied.stderr);
        assert_eq!(applied.json()["results"], json!([]), "{format}");
    }
    assert_eq!(cluster.run_with(&["apply", "-f", "-"], "").code, 2);
}

#[test]
fn a_drop_in_keeps_the_name_that_an_older_version_stored_for_its_unit() {
    let cluster = Cluster::up(&["--topology", "solo", "--nodes", "1"]);
    let text = "[Service]\nNice=5\n";
    for folder in ["units/a.service.d", "units/b.service.d"] {
        std::fs::create_dir_all(cluster.path(folder)).unwrap();
        std::fs::write(cluster.path(folder).join("override.conf"), text).unwrap();
    }
    let unit = revoada_bridges::systemd::document::from_unit_file("a.service.d/override.conf", text);
    let mut older = unit.unwrap().content;
    older["metadata"]["name"] = "override".into();
    assert_eq!(cluster.apply(&older).code, 0);
    let names = || -> Vec<Value> {
        let listed = cluster.json(&["list", "all"]);
        let items = listed["items"].as_array().unwrap();
        items.iter().map(|item| item["metadata"]["name"].clone()).collect()
    };
    cluster.json(&["apply", "-f", "units"]);
    assert_eq!(names(), ["override", "override.b.service"]);
    cluster.json(&["delete", "-f", "units"]);
    assert_eq!(names().len(), 0);
}

#[test]
fn kinds_are_found_by_kubectls_spellings_and_list_all_returns_every_resource() {
    let cluster = Cluster::up(&["--topology", "solo", "--nodes", "1"]);
    let service = |version: &str| json!({"apiVersion": version, "kind": "Service", "metadata": {"name": "web"}});
    for document in [config_map("hello"), service("v1"), service("example.com/v1")] {
        assert_eq!(cluster.apply(&document).code, 0);
    }
    for spelling in [&["cm/hello"][..], &["configmap", "hello"], &["ConfigMaps", "hello"]] {
        let got = cluster.json(&[&["get"], spelling].concat());
        assert_eq!(got["metadata"]["name"], "hello", "{spelling:?}");
    }
    assert_eq!(cluster.json(&["list", "cm"])["items"].as_array().unwrap().len(), 1);
    assert_eq!(cluster.json(&["list", "all"])["items"].as_array().unwrap().len(), 3);
    let empty = cluster.run(&["list", "gadgets"]);
    assert!(
        empty.stderr.contains("ConfigMap, Service and Service.example.com"),
        "{}",
        empty.stderr
    );
    for command in ["get", "delete"] {
        let both = cluster.run(&[command, "services/web"]);
        assert_eq!(both.code, 2, "{}", both.stdout);
        assert!(
            both.stderr.contains("Service and Service.example.com"),
            "{}",
            both.stderr
        );
    }
    assert_eq!(cluster.json(&["list", "all"])["items"].as_array().unwrap().len(), 3);
    let _watch = cluster.spawn(&["watch", "cm/hello", "-o", "json"], "watched");
    cluster.until_printed("watched", "bookmark");
    assert_eq!(cluster.run(&["delete", "cm/hello"]).code, 0);
    cluster.until_printed("watched", "deleted");

    let widget = "{kind: Widget, metadata: {name: w, labels: {version: 1}}}";
    let warning = cluster.run_with(&["apply", "-f", "-"], widget).stderr;
    assert!(warning.contains(r#"selectors ignore the label "version""#), "{warning}");
    cluster.json(&["delete", "widget", "w"]);
    let hint = cluster.run(&["history", "widget", "w"]).stderr;
    assert!(hint.contains("exactly as in its document"), "{hint}");
}

/// The fate of the answer to the second apply request that passes a [`relay`].
#[derive(Clone, Copy, PartialEq)]
enum SecondAnswer {
    /// The connection ends instead.
    Lost,
    /// It never arrives.
    Held,
}

/// Passes connections on to a node, and reports when the second answer is taken out.
fn relay(socket: &Path, node: PathBuf, second: SecondAnswer) -> mpsc::Receiver<()> {
    let listener = UnixListener::bind(socket).unwrap();
    let (taken, is_taken) = mpsc::channel();
    std::thread::spawn(move || {
        let applies = Arc::new(AtomicUsize::new(0));
        for client in listener.incoming() {
            let (mut client, mut node) = (client.unwrap(), UnixStream::connect(&node).unwrap());
            let (mut answers, mut back) = (node.try_clone().unwrap(), client.try_clone().unwrap());
            let (applies, taken) = (Arc::clone(&applies), taken.clone());
            let is_second = Arc::new(AtomicBool::new(false));
            let is_answer_taken = Arc::clone(&is_second);
            std::thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(read @ 1..) = client.read(&mut buffer) {
                    if buffer.starts_with(b"POST /v1/resources ") {
                        let before = applies.fetch_add(1, Ordering::SeqCst);
                        is_second.store(before == 1, Ordering::SeqCst);
                    }
                    if node.write_all(&buffer[..read]).is_err() {
                        break;
                    }
                }
                drop(node.shutdown(Shutdown::Both));
            });
            std::thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(read @ 1..) = answers.read(&mut buffer) {
                    if is_answer_taken.load(Ordering::SeqCst) {
                        taken.send(()).unwrap_or_default();
                        match second {
                            SecondAnswer::Lost => break,
                            SecondAnswer::Held => continue,
                        }
                    }
                    if back.write_all(&buffer[..read]).is_err() {
                        break;
                    }
                }
                drop(back.shutdown(Shutdown::Both));
            });
        }
    });
    is_taken
}

#[test]
fn an_apply_that_is_interrupted_or_gets_no_answer_reports_what_is_stored() {
    let cluster = Cluster::up(&["--topology", "solo", "--nodes", "1"]);
    for (second, what) in [(SecondAnswer::Lost, "lost"), (SecondAnswer::Held, "held")] {
        // Three requests: of one resource, of three, and of one.
        let document = |(number, bytes): (usize, &usize)| {
            let mut document = config_map(&format!("{what}-{number}"));
            document["data"]["pad"] = "x".repeat(*bytes).into();
            document.to_string()
        };
        let sizes = [1_100_000, 1_100_000, 1, 1, 1_100_000];
        let text: Vec<String> = sizes.iter().enumerate().map(document).collect();
        std::fs::write(cluster.path("many.json"), text.join("\n")).unwrap();
        let socket = cluster.path(what);
        let taken = relay(&socket, cluster.path("cluster/nodes/node-1/control.sock"), second);
        let socket = socket.display().to_string();
        let mut child = cluster
            .command(&["--endpoint", &socket, "apply", "-f", "many.json", "-o", "json"])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        taken.recv_timeout(PATIENCE).unwrap();
        let mut stderr = BufReader::new(child.stderr.take().unwrap());
        if second == SecondAnswer::Held {
            let interrupt = || {
                Command::new("kill")
                    .args(["-INT", &child.id().to_string()])
                    .status()
                    .unwrap()
            };
            interrupt();
            let mut line = String::new();
            stderr.read_line(&mut line).unwrap();
            assert!(line.contains("Ctrl-C again"), "{line}");
            interrupt();
        }
        let mut error = String::new();
        stderr.read_to_string(&mut error).unwrap();
        let ran = Ran::of(&child.wait_with_output().unwrap());
        assert_eq!(ran.code, 4, "{error}");
        assert!(error.contains("4 of 5 resources are stored"), "{error}");
        let results = ran.json()["results"].as_array().unwrap().clone();
        let names: Vec<&str> = results.iter().map(|one| one["name"].as_str().unwrap()).collect();
        assert_eq!(
            names,
            (0..4).map(|number| format!("{what}-{number}")).collect::<Vec<_>>()
        );
        assert!(results.iter().all(|one| one["action"] == "created"), "{results:?}");
    }
}

#[test]
fn a_watch_names_the_namespace_and_outlasts_a_hung_node_and_a_restart() {
    let up = ["--topology", "quorum-3m", "--nodes", "3"];
    let cluster = Cluster::up(&up);
    cluster.whole();
    let is_printed = |name: &str| {
        let applied = cluster.run_with(&["apply", "-n", "prod", "-f", "-"], &config_map(name).to_string());
        assert_eq!(applied.code, 0, "{}", applied.stderr);
        cluster.until_printed("watched", &format!(r#""name":"{name}","namespace":"prod""#));
    };
    let _watch = cluster.spawn(&["watch", "cm", "-A", "-o", "json"], "watched");
    cluster.until_printed("watched", "bookmark");
    is_printed("first");

    // The first of the folder, whom commands ask first.
    cluster.json(&["pause", "node-1"]);
    cluster.until("another leader", |status| {
        node(status, "node-1")["membership"] == "dead" && node(status, "node-1")["leader"] == false
    });
    is_printed("paused");
    cluster.json(&["resume", "node-1"]);

    cluster.json(&["down"]);
    cluster.json(&[&["up", "--detach"][..], &up].concat());
    is_printed("restarted");
}

//! The commands that need no cluster, driven as a script would drive them: exit codes, stdout, stderr.

mod declarations;
mod flags;
mod simulate;

use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use revoada_attest::{
    Block, BlockBody, Digest, NodeKey, Role, Transition, TransitionChain, TransitionKind, TrustedKeys,
};
use revoada_core::resource::{Resource, ResourceFormat};
use revoada_core::snapshot::{SnapshotHeader, SnapshotWriter, section};
use serde_json::Value;

struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let path = self.path(name);
        std::fs::write(&path, content).unwrap();
        path.display().to_string()
    }

    fn run(&self, arguments: &[&str]) -> Ran {
        self.run_with(arguments, b"")
    }

    fn run_with(&self, arguments: &[&str], stdin: &[u8]) -> Ran {
        let mut child = command(self.0.path())
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // A command that does not read its stdin may have ended before it is written.
        let _ = child.stdin.take().unwrap().write_all(stdin);
        Ran::of(child.wait_with_output().unwrap())
    }
}

fn command(dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_revoada"));
    command
        .env("REVOADA_DIR", dir.join("no-cluster"))
        .env("XDG_CONFIG_HOME", dir.join("config"))
        .env_remove("REVOADA_ENDPOINT")
        .env_remove("REVOADA_CONTEXT")
        .env_remove("RUST_LOG");
    command
}

struct Ran {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Ran {
    fn of(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap(),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {} {}", self.stdout, self.stderr))
    }

    fn error(&self) -> Value {
        let value: Value =
            serde_json::from_str(&self.stderr).unwrap_or_else(|error| panic!("{error}: {}", self.stderr));
        value["error"].clone()
    }
}

const DECLARATION: &str = "apiVersion: revoada.dev/v1\nkind: Cluster\nname: lab\nstrategy: homelab-3node\n\
                           face: {kind: pure-raft}\ntopology: {kind: quorum-3m}\n";

/// A chain of one admission, and the keys that verify it.
fn chain() -> (Vec<u8>, String) {
    let key = NodeKey::from_seed([7; 32]);
    let cluster = Digest::from_bytes([1; 32]);
    let mut chain = TransitionChain::new(cluster);
    let body = BlockBody {
        cluster,
        index: 0,
        parent: cluster,
        term: 1,
        time_ms: 1,
        proposer: key.id(),
        transition: Transition {
            node: key.id(),
            name: "node-1".to_owned(),
            kind: TransitionKind::Admit,
            from: None,
            to: Some(Role::ControlPlane),
            reason: "the first".to_owned(),
        },
    };
    chain.append(Block::seal(body, &key), 1).unwrap();
    let mut trust = TrustedKeys::of_cluster(cluster);
    trust.insert(key.id(), "node-1");
    (chain.export(), trust.to_string())
}

#[test]
fn offline_verification_of_a_chain_distinguishes_corruption_from_truncation() {
    let folder = Folder::new();
    let (bytes, keys) = chain();
    let trust = folder.write("keys", keys);
    let whole = folder.write("chain", &bytes);
    let verify = |file: &str, heads: &[&str]| {
        let mut arguments = vec!["chain", "verify", file, "--trust", &trust, "-o", "json"];
        heads.iter().for_each(|head| arguments.extend(["--head", head]));
        folder.run(&arguments)
    };
    let ran = verify(&whole, &[]);
    assert_eq!(ran.code, 0, "{} {}", ran.stdout, ran.stderr);
    assert_eq!((&ran.json()["valid"], &ran.json()["blocks"]), (&true.into(), &1.into()));
    let head = ran.json()["head"].as_str().unwrap().to_owned();

    assert_eq!(verify(&whole, &[&head]).code, 0);
    let unseen = verify(&whole, &[&head, &"ab".repeat(32)]);
    assert_eq!(
        (unseen.code, &unseen.json()["problems"][0]["kind"]),
        (1, &"truncated".into())
    );

    let cut = verify(&folder.write("cut", &bytes[..bytes.len() - 1]), &[]);
    assert_eq!((cut.code, &cut.json()["problems"][0]["kind"]), (1, &"truncated".into()));

    let mut changed = bytes.clone();
    let middle = changed.len() / 2;
    changed[middle] ^= 1;
    let changed = verify(&folder.write("changed", changed), &[]);
    assert_eq!(
        (changed.code, &changed.json()["problems"][0]["kind"]),
        (1, &"digest".into())
    );

    let no_keys = folder.write("no-keys", "hello");
    assert_eq!(folder.run(&["chain", "verify", &whole, "--trust", &no_keys]).code, 2);
    assert_eq!(verify(&whole, &["12"]).code, 2);
    assert_eq!(folder.run(&["chain", "verify", &whole]).code, 2);
}

fn snapshot() -> Vec<u8> {
    let header = SnapshotHeader {
        revision: 7,
        declaration: "a declaration".to_owned(),
        created_by: "a test".to_owned(),
    };
    let document = r#"{"kind":"A","metadata":{"name":"a"}}"#;
    let resource = Resource::parse(document.into(), ResourceFormat::Json).unwrap();
    let mut writer = SnapshotWriter::new(Vec::new(), header).unwrap();
    writer
        .entry(&resource.reference, resource.format, &resource.document)
        .unwrap();
    writer.finish().unwrap().sink
}

#[test]
fn a_snapshot_is_inspected_offline_and_one_with_a_flipped_bit_is_refused() {
    let folder = Folder::new();
    let bytes = snapshot();
    let whole = folder.write("whole.snap", &bytes);
    let ran = folder.run(&["snapshot", "inspect", &whole, "-o", "json"]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    let shown = ran.json();
    assert_eq!((&shown["revision"], &shown["entries"]), (&7.into(), &1.into()));
    assert_eq!(
        (&shown["format"], &shown["declaration"]),
        (&1.into(), &"a declaration".into())
    );
    assert_eq!(shown["bytes"], bytes.len());

    let mut flipped = bytes.clone();
    flipped[30] ^= 4;
    for (name, damaged) in [("cut", &bytes[..bytes.len() - 3]), ("flipped", &flipped[..])] {
        let file = folder.write(name, damaged);
        let ran = folder.run(&["snapshot", "inspect", &file, "-o", "json"]);
        assert_eq!((ran.code, ran.stdout.as_str()), (2, ""), "{name}");
        assert!(!ran.error()["causes"].as_array().unwrap().is_empty(), "{name}");
        // It is not sent anywhere either.
        assert_eq!(folder.run(&["snapshot", "restore", &file, "--yes"]).code, 2, "{name}");
    }
}

#[test]
fn neither_a_plan_nor_a_question_creates_the_folder_that_the_migration_creates() {
    let folder = Folder::new();
    let source = folder.write("whole.snap", snapshot());
    let target = folder.path("new");
    let to = format!("folder:{}", target.display());
    let migrate = |how: &str| folder.run(&["migrate", "--from", &source, "--to", &to, how, "-o", "json"]);
    let planned = migrate("--plan");
    assert_eq!(planned.code, 0, "{}", planned.stderr);
    assert_eq!(planned.json()["new"][0]["name"], "a");
    assert!(!target.exists());
    let asked = folder.run(&["migrate", "--from", &source, "--to", &to]);
    assert!(asked.stderr.contains("needs a confirmation"), "{}", asked.stderr);
    assert!(!target.exists(), "it is created once that is confirmed");
    let migrated = migrate("--yes");
    assert_eq!(migrated.code, 0, "{}", migrated.stderr);
    assert!(target.is_dir());
    let to_itself = folder.run(&["migrate", "--from", &to, "--to", &format!("{to}/../new")]);
    assert!(
        to_itself.code == 2 && to_itself.stderr.contains("both the source"),
        "{}",
        to_itself.stderr
    );
}

#[test]
fn a_migration_into_a_backup_warns_of_what_the_file_loses() {
    let folder = Folder::new();
    let header = SnapshotHeader {
        revision: 1,
        declaration: String::new(),
        created_by: "a test".to_owned(),
    };
    let mut backup = SnapshotWriter::new(Vec::new(), header).unwrap();
    backup.section(section::CHAIN, b"blocks").unwrap();
    let backup = folder.write("backup.snap", backup.finish().unwrap().sink);
    let (source, new) = (folder.write("whole.snap", snapshot()), folder.path("new.snap"));
    for (to, warns) in [(&*backup, true), (new.to_str().unwrap(), false)] {
        let asked = folder.run(&["migrate", "--from", &source, "--to", to]);
        assert!(asked.stderr.contains("needs a confirmation"), "{}", asked.stderr);
        assert_eq!(asked.stderr.contains("is a backup"), warns, "{}", asked.stderr);
    }
}

#[test]
fn a_folder_or_stdout_is_refused_where_a_file_is_needed() {
    let folder = Folder::new();
    // Without the refusal, a command replaces this link and not the device.
    std::os::unix::fs::symlink("/dev/null", folder.path("device")).unwrap();
    let device = folder.path("device").display().to_string();
    for (command, remedy) in [
        ("migrate --from .", "folder:."),
        ("migrate --from folder:old --to new/", "folder:new/"),
        ("snapshot save -", "name a file"),
        ("snapshot export-etcd -", "name a file"),
        ("chain export -", "name a file"),
        ("chain export device", "name a file"),
        ("kubeconfig --out device", "name a file"),
        ("token rotate operator --to device", "name a file"),
    ] {
        let words = command
            .split(' ')
            .map(|word| if word == "device" { &device } else { word });
        let ran = folder.run(&Vec::from_iter(words));
        assert!(
            ran.code == 2 && ran.stderr.contains(remedy),
            "{command}: {}",
            ran.stderr
        );
    }
}

#[test]
fn a_bad_second_document_is_named_before_a_cluster_is_looked_for() {
    let folder = Folder::new();
    let text = "kind: A\nmetadata: {name: a}\n---\nkind: A\nmetadata: {name: ../b}\n";
    let file = folder.write("two.yaml", text);
    let ran = folder.run(&["apply", "-f", &file]);
    assert_eq!(ran.code, 2);
    let first = ran.stderr.lines().next().unwrap();
    assert!(
        first.starts_with("error: ") && first.contains("two.yaml, document 2, line 4"),
        "{first}"
    );

    let too_large = format!("kind: A\nmetadata: {{name: a}}\npad: {}\n", "x".repeat(1_600_000));
    for (what, bytes) in [
        ("not UTF-8", &b"kind: A\nmetadata: {name: \xff}\n"[..]),
        ("no kind", b"metadata: {name: a}\n"),
        ("too large", too_large.as_bytes()),
        ("empty", b""),
    ] {
        let ran = folder.run_with(&["apply", "-f", "-", "-o", "json"], bytes);
        assert_eq!((ran.code, ran.stdout.as_str()), (2, ""), "{what}: {}", ran.stderr);
        assert_eq!(ran.error()["kind"], "invalid", "{what}");
    }
}

#[test]
fn without_a_cluster_a_command_exits_3_and_suggests_up() {
    let folder = Folder::new();
    for arguments in [
        &["status"][..],
        &["get", "A", "a"],
        &["down"],
        &["kill", "node-1"],
        &["drill", "kill-leader"],
        &["bench", "put"],
        &["top"],
    ] {
        let ran = folder.run(arguments);
        assert_eq!(
            (ran.code, ran.stdout.as_str()),
            (3, ""),
            "{arguments:?}: {}",
            ran.stderr
        );
        assert!(ran.stderr.contains("revoada up"), "{arguments:?}: {}", ran.stderr);
    }
    let nobody = folder.path("nobody.sock").display().to_string();
    let ran = folder.run(&["status", "--endpoint", &nobody, "-o", "json"]);
    assert_eq!((ran.code, &ran.error()["kind"]), (3, &"unavailable".into()));
}

#[test]
fn wrong_usage_exits_2_and_is_json_where_json_was_asked_for() {
    let folder = Folder::new();
    let token = folder.write("token", "secret");
    for arguments in [
        &["bogus", "-o", "json"][..],
        &["get", "A", "-ojson"],
        &["list", "A", "-l", "a in (", "--output=json"],
        &["up", "--topology", "phalanxx", "-o", "json"],
        &["up", "--nodes", "2", "-o", "json"],
        &[
            "status",
            "--endpoint",
            "http://x",
            "--token",
            &token,
            "--ca",
            &token,
            "-o",
            "json",
        ],
    ] {
        let ran = folder.run(arguments);
        assert_eq!(ran.code, 2, "{arguments:?}: {}", ran.stderr);
        assert_eq!(ran.error()["kind"], "invalid", "{arguments:?}");
    }
    assert!(
        !folder.path("no-cluster").exists(),
        "a refused `up` leaves nothing behind"
    );
    // The URL of an etcd API is refused before a token is asked for.
    let ran = folder.run(&["status", "--endpoint", "http://127.0.0.1:2379"]);
    assert!(
        ran.stderr.contains("not an https URL") && ran.stderr.contains("--endpoint FOLDER"),
        "{}",
        ran.stderr
    );
}

#[test]
fn an_argument_that_is_not_utf_8_is_refused_and_a_path_that_is_not_is_read() {
    let folder = Folder::new();
    let strange = std::ffi::OsStr::from_bytes(b"\xff.yaml");
    std::fs::write(folder.0.path().join(strange), DECLARATION).unwrap();
    let path = folder.0.path().join(strange);
    let read = command(folder.0.path()).arg("check").arg(path).output().unwrap();
    assert_eq!(Ran::of(read).code, 0);
    let refused = command(folder.0.path())
        .args(["get", "A"])
        .arg(strange)
        .output()
        .unwrap();
    assert_eq!(refused.status.code(), Some(2));
}

#[test]
fn a_broken_pipe_on_stdout_is_no_error_and_a_full_disk_is_one() {
    let folder = Folder::new();
    let mut child = command(folder.0.path())
        .args(["completions", "zsh"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stderr.as_slice()), (Some(0), &b""[..]));

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let invalid = folder.write("cluster.yaml", format!("{DECLARATION}\nunknown: 1\n"));
    let checked = command(folder.0.path())
        .args(["check", &invalid])
        .stdout(writer)
        .status();
    assert_eq!(checked.unwrap().code(), Some(1), "the answer is still no");

    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let output = command(folder.0.path())
        .args(["completions", "bash"])
        .stdout(full)
        .stderr(Stdio::piped())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stderr.starts_with(b"error: cannot write to stdout\n"));
}

#[test]
fn keys_and_a_cluster_file_are_made_by_hand() {
    let folder = Folder::new();
    let declaration = folder.write("cluster.yaml", DECLARATION);
    let (cluster_file, token) = (folder.path("genesis.json"), folder.path("token"));
    let (cluster_file, token) = (cluster_file.display().to_string(), token.display().to_string());
    let create = [
        "cluster-file",
        "create",
        "--declaration",
        &declaration,
        "--out",
        &cluster_file,
        "--token",
        &token,
    ];
    let mut arguments: Vec<String> = create.map(str::to_owned).to_vec();
    for number in 1..=3 {
        let key = folder.path(&format!("node-{number}/node.key")).display().to_string();
        let made = folder.run(&["key", &key, "-o", "json"]);
        assert_eq!((made.code, &made.json()["made"]), (0, &true.into()), "{}", made.stderr);
        let again = folder.run(&["key", &key]).stdout;
        assert_eq!(again.trim(), made.json()["id"].as_str().unwrap());
        arguments.extend([
            "--member".to_owned(),
            format!("node-{number}={},zone=z{number}", again.trim()),
        ]);
    }
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let fewer = folder.run(&arguments[..arguments.len() - 2]);
    assert_eq!(fewer.code, 2, "{}", fewer.stdout);
    let made = folder.run(&arguments);
    assert_eq!(made.code, 0, "{}", made.stderr);
    assert_eq!(std::fs::read_to_string(&token).unwrap().trim().len(), 64);
    let shown = folder
        .run(&["cluster-file", "show", &cluster_file, "-o", "json"])
        .json();
    assert_eq!(shown["founders"].as_array().unwrap().len(), 3);
    assert_eq!(shown["token"], true);

    assert_eq!(folder.run(&arguments).stderr, "", "the same file may be written again");
    let run_with = |from: &str, to: &str| {
        let changed: Vec<String> = arguments.iter().map(|argument| argument.replace(from, to)).collect();
        folder.run(&Vec::from_iter(changed.iter().map(String::as_str)))
    };
    let other = run_with("zone=z3", "zone=z4");
    assert!(
        other.code == 0 && other.stderr.contains("refuse the new one"),
        "{}",
        other.stderr
    );
    assert_eq!(run_with(&cluster_file, &declaration).code, 6);
    assert_eq!(std::fs::read_to_string(&declaration).unwrap(), DECLARATION);
}

#[test]
fn help_has_the_commands_in_groups_and_the_global_options_once() {
    let folder = Folder::new();
    let first = folder.run(&["--help"]);
    assert_eq!((first.code, first.stderr.as_str()), (0, ""));
    let all = folder.run(&["help", "all"]);
    assert_eq!((all.code, all.stderr.as_str()), (0, ""));
    for (group, is_common) in [("Applications", true), ("Servers", true), ("Tools", false)] {
        let heading = format!("\n {group}\n");
        assert_eq!(first.stdout.contains(&heading), is_common, "{}", first.stdout);
        assert!(all.stdout.contains(&heading), "{}", all.stdout);
    }
    assert_eq!(first.stdout.matches("--endpoint <").count(), 1, "{}", first.stdout);
    // Without arguments it is an error with the same text, also where the environment names a folder, as here.
    let bare = folder.run(&[]);
    assert_eq!((bare.code, bare.stdout.as_str()), (2, ""));
    assert_eq!(bare.stderr, first.stdout);

    let apply = folder.run(&["-o", "json", "apply", "--dir", "x", "--help"]);
    assert_eq!((apply.code, apply.stderr.as_str()), (0, ""));
    assert!(!apply.stdout.contains("--endpoint <"), "{}", apply.stdout);
    assert!(apply.stdout.ends_with("(see revoada --help)\n"), "{}", apply.stdout);
    assert_eq!(folder.run(&["help", "apply"]).stdout, apply.stdout);
    let incomplete = folder.run(&["chain"]);
    assert_eq!(incomplete.code, 2);
    assert!(incomplete.stderr.contains("\nCommands:\n"), "{}", incomplete.stderr);
}

#[test]
fn manual_pages_and_completions_are_generated() {
    let folder = Folder::new();
    let pages = folder.path("man");
    let ran = folder.run(&["man", &pages.display().to_string()]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert!(pages.join("revoada.1").exists() && pages.join("revoada-up.1").exists());
    let page = std::fs::read_to_string(pages.join("revoada-up.1")).unwrap();
    assert!(
        page.contains("endpoint"),
        "a page has all options of its command: {page}"
    );
    let first = folder.run(&["man"]);
    assert!(first.stdout.contains(".TH revoada 1"), "{}", first.stdout);
    assert!(!folder.path("no-cluster").exists(), "pages are no part of a cluster");
    let completions = folder.run(&["completions", "bash"]).stdout;
    assert!(completions.contains("kill-leader") && completions.contains("cluster-file"));
}

#[test]
fn an_up_with_invalid_arguments_leaves_no_folder_behind() {
    let folder = Folder::new();
    let wrong = [
        ["--node-arg", "colour=red"],
        ["--node-arg", "listen=nowhere"],
        ["--topology", "hexagon"],
        ["--nodes", "3"],
    ];
    for arguments in wrong {
        let ran = folder.run(&[&["up", "--detach", "-o", "json"], &arguments[..]].concat());
        assert_eq!(ran.code, 2, "{arguments:?}: {}", ran.stderr);
        assert_eq!(ran.stdout, "");
        assert!(!folder.path("no-cluster").exists(), "{arguments:?}");
    }
    let ran = folder.run(&["up", "--topology", "phalanx", "--nodes", "4"]);
    assert!(
        ran.stderr.contains("phalanx requires at least 5 nodes"),
        "{}",
        ran.stderr
    );
    assert!(ran.stderr.contains("hint: --topology"), "{}", ran.stderr);
}

#[test]
fn top_accepts_json_output_and_refuses_name_output() {
    let folder = Folder::new();
    let ran = folder.run(&["top", "-o", "name"]);
    assert_eq!(ran.code, 2, "{}", ran.stderr);
    assert_eq!(folder.run(&["top", "-o", "json"]).code, 3);
}

#[test]
fn a_name_that_no_resource_can_have_is_refused_before_a_cluster_is_looked_for() {
    let folder = Folder::new();
    let long = "a".repeat(254);
    for name in ["", "..", "a/b", &long] {
        for arguments in [["get", "A", name], ["delete", "A", name], ["watch", "A", name]] {
            let ran = folder.run(&[&arguments[..], &["-o", "json"]].concat());
            assert_eq!(ran.code, 2, "{arguments:?}: {}", ran.stderr);
            let causes = ran.error()["causes"].to_string();
            assert!(causes.contains("metadata.name"), "{arguments:?}: {causes}");
        }
    }
    for arguments in [["get", "A", "a"], ["watch", "A", "a"]] {
        assert_eq!(folder.run(&[&arguments[..], &["-n", "a/b"]].concat()).code, 2);
    }
    assert_eq!(folder.run(&["list", "A", "-n", ".."]).code, 2);
    assert_eq!(
        folder.run(&["get", "A", "fine"]).code,
        3,
        "there is no cluster, and the name is one"
    );
}

#[test]
fn the_log_of_a_node_that_runs_as_a_service_comes_from_the_journal() {
    let folder = Folder::new();
    // A child writes it: a file that this process has open for writing while it forks cannot be executed.
    let install = |script: &str| {
        let mut command = Command::new("install");
        command
            .arg(folder.write("script", script))
            .arg(folder.0.path().join("journalctl"));
        assert!(command.status().unwrap().success());
    };
    install("#!/bin/sh\necho \"$@\"\n");
    let logs = |arguments: &[&str]| {
        let mut command = command(folder.0.path());
        command.args(["logs", "node/node-1"]).args(arguments);
        Ran::of(command.env("PATH", folder.0.path()).output().unwrap())
    };
    assert_eq!(logs(&[]).stdout, "--unit revoada --no-pager\n");
    assert_eq!(
        logs(&["-n", "5", "-f"]).stdout,
        "--unit revoada --no-pager --lines 5 --follow\n"
    );
    let refused = logs(&["-n", "default"]);
    assert_eq!(refused.code, 2, "{}", refused.stderr);
    assert!(refused.stderr.contains("-n is the number of"), "{}", refused.stderr);
    install("#!/bin/sh\n");
    let empty = logs(&[]);
    assert_eq!(empty.code, 1, "{}", empty.stderr);
    assert!(empty.stderr.contains("no entries for the service"), "{}", empty.stderr);
}

#[test]
fn installed_files_are_for_all_users_whatever_the_umask_is() {
    let root = tempfile::tempdir().unwrap();
    let mut install = Command::new("sh");
    install.args([
        "-c",
        r#"umask 077 && exec "$0" install --root "$1""#,
        env!("CARGO_BIN_EXE_revoada"),
    ]);
    let ran = Ran::of(install.arg(root.path()).output().unwrap());
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    for (path, mode) in [("usr/share/man", 0o755), ("usr/share/man/man1/revoada.1", 0o644)] {
        let found = std::fs::metadata(root.path().join(path)).unwrap();
        assert_eq!(std::os::unix::fs::MetadataExt::mode(&found) & 0o777, mode, "{path}");
    }
}

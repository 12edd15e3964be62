//! Flags that a command cannot act on: it refuses them before it changes anything, or warns.

use super::{Folder, Ran, command};

#[test]
fn a_folder_with_the_default_name_does_not_select_the_node_of_the_system() {
    let folder = Folder::new();
    let mut leave = command(folder.0.path());
    leave
        .args(["leave", "--dir", "./.revoada"])
        .current_dir(folder.0.path());
    let ran = Ran::of(leave.output().unwrap());
    assert!(
        ran.stderr.contains(".revoada/node.yaml does not exist"),
        "{}",
        ran.stderr
    );
}

#[test]
fn a_node_whose_data_was_moved_is_neither_deleted_nor_joined_again() {
    let folder = Folder::new();
    for name in ["no-cluster", "disk"] {
        std::fs::create_dir(folder.path(name)).unwrap();
    }
    folder.write("disk/node.key", "");
    let config = "{name: a, folder: ../disk, cluster_file: genesis.json, listen: '127.0.0.1:1'}";
    folder.write("no-cluster/node.yaml", config);
    for words in [&["leave", "--force", "--yes"][..], &["join"]] {
        let ran = folder.run(words);
        assert!(ran.stderr.contains("a has its data in"), "{}", ran.stderr);
    }
    assert!(folder.path("no-cluster/node.yaml").exists());
    let status = folder.run(&["status"]);
    assert!(status.stderr.contains("disk/control.sock"), "{}", status.stderr);
}

#[test]
fn a_format_that_a_change_cannot_print_is_refused_before_the_cluster_is_asked() {
    let folder = Folder::new();
    for words in [
        &["remove", "a"][..],
        &["join-token", "create"],
        &["delete", "ConfigMap/a"],
    ] {
        let ran = folder.run(&[words, &["-o", "unit"]].concat());
        assert!(ran.stderr.contains("does not support -o unit"), "{}", ran.stderr);
    }
}

#[test]
fn a_migration_names_the_flags_that_its_places_ignore() {
    let folder = Folder::new();
    let ran = folder.run(&[
        "migrate",
        "--from",
        "missing.db",
        "--kubeconfig",
        "a",
        "--skip-hash-check",
    ]);
    let warnings: Vec<_> = ran.stderr.lines().filter(|line| line.starts_with("warning")).collect();
    assert_eq!(
        warnings,
        ["warning: --kubeconfig has no effect: it applies only to kube://"]
    );
}

#[test]
fn the_journal_of_this_machine_is_not_shown_as_the_log_of_another() {
    let ran = Folder::new().run(&["logs", "node/a", "--endpoint", "https://127.0.0.1:1"]);
    assert!(
        ran.stderr.contains("does not serve the log of a node"),
        "{}",
        ran.stderr
    );
}

#[test]
fn a_flag_for_compose_files_warns_beside_other_files() {
    let folder = Folder::new();
    let file = folder.write("a.yaml", "{kind: ConfigMap, metadata: {name: a}}");
    for verb in ["apply", "delete"] {
        let ran = folder.run(&[verb, "-f", &file, "-p", "shop"]);
        assert!(ran.stderr.contains("--project-name has no effect"), "{}", ran.stderr);
    }
}

#[test]
fn a_snapshot_that_is_no_regular_file_is_not_called_damaged() {
    let ran = Folder::new().run(&["snapshot", "inspect", "/dev/null"]);
    assert!(ran.stderr.contains("is not a regular file"), "{}", ran.stderr);
}

#[test]
fn an_empty_filter_does_not_release_all_data_of_a_job() {
    for flag in ["--node", "--group"] {
        let ran = Folder::new().run(&["job", "release-data", "db", flag, "", "--yes"]);
        assert!(ran.code == 2 && ran.stderr.contains(flag), "{}", ran.stderr);
    }
}

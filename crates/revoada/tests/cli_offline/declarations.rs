//! Declarations in files: `check`, and the commands that refuse an invalid one before they need a cluster.

use serde_json::Value;

use super::{DECLARATION, Folder, Ran, command};

#[test]
fn a_valid_declaration_has_an_id_and_a_digest_and_exits_0() {
    let folder = Folder::new();
    let file = folder.write("cluster.yaml", DECLARATION);
    let ran = folder.run(&["check", &file, "-o", "json"]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    let verdict = ran.json();
    assert!(verdict["id"].as_str().unwrap().ends_with("/homelab-3node/quorum-3m"));
    assert_eq!(verdict["digest"].as_str().unwrap().len(), 64);
    assert_eq!(verdict["findings"].as_array().unwrap().len(), 0);
}

#[test]
fn an_invalid_declaration_exits_1_and_lists_all_errors() {
    let folder = Folder::new();
    let text = DECLARATION.replace("quorum-3m", "phalanxx") + "colour: red\n";
    let ran = folder.run_with(&["check", "-", "-o", "json"], text.as_bytes());
    assert_eq!(ran.code, 1, "{}", ran.stderr);
    let verdict = ran.json();
    assert_eq!((&verdict["id"], &verdict["digest"]), (&Value::Null, &Value::Null));
    let findings = verdict["findings"].as_array().unwrap();
    let codes: Vec<&str> = findings
        .iter()
        .map(|finding| finding["code"].as_str().unwrap())
        .collect();
    assert_eq!(codes, ["unknown-name", "unknown-field"]);
}

#[test]
fn only_a_manifest_gets_the_hint_for_resources() {
    let has_hint = |text: &str| {
        let ran = Folder::new().run_with(&["check", "-"], text.as_bytes());
        assert_ne!(ran.code, 0, "{text}");
        (ran.stdout + &ran.stderr).contains("hint: to validate resources, run `revoada apply --dry-run")
    };
    let manifest = "apiVersion: apps/v1\nkind: Deployment\nmetadata: { name: a }\n";
    assert!(has_hint(manifest));
    assert!(has_hint(&format!("{manifest}---\n{manifest}")));
    assert!(!has_hint(&DECLARATION.replace("kind: Cluster", "kind: cluster")));
    assert!(!has_hint(&format!("{DECLARATION}name: [\n")));
}

#[test]
fn an_unsupported_value_does_not_hide_the_errors_of_the_backend() {
    let text =
        DECLARATION.replace("homelab-3node", "{name: lab, placement: latency-aware}") + "backend: {kind: memory}\n";
    let verdict = Folder::new()
        .run_with(&["check", "-", "-o", "json"], text.as_bytes())
        .json();
    let findings = verdict["findings"].as_array().unwrap();
    let paths: Vec<&str> = findings
        .iter()
        .map(|finding| finding["path"].as_str().unwrap())
        .collect();
    assert_eq!(paths, ["strategy.placement", "backend.kind"]);
}

#[test]
fn check_and_up_refuse_the_same_api() {
    let folder = Folder::new();
    let text = DECLARATION.replace("kind: pure-raft", "kind: nomad") + "backend: {kind: nomad-http}\n";
    let file = folder.write("cluster.yaml", &text);
    let ran = folder.run(&["check", &file, "-o", "json"]);
    assert_eq!(ran.code, 1, "{}", ran.stderr);
    let verdict = ran.json();
    assert_eq!((&verdict["id"], &verdict["digest"]), (&Value::Null, &Value::Null));
    let found = &verdict["findings"][0];
    assert_eq!(found["code"], "not-served");
    let refused = folder.run(&["up", "--declaration", &file, "-o", "json"]);
    assert_eq!(refused.error()["message"], found["message"]);
}

#[test]
fn commands_that_need_a_valid_declaration_print_each_error_once() {
    let folder = Folder::new();
    let file = folder.write("cluster.yaml", &(DECLARATION.to_owned() + "colour: red\n"));
    for command in [&["up", "--declaration", &file][..], &["simulate", &file]] {
        let ran = folder.run(command);
        assert_eq!(ran.code, 1, "{}", ran.stderr);
        assert_eq!(ran.stderr.matches("unknown-field").count(), 1, "{}", ran.stderr);
        assert!(ran.stderr.contains("remove it"), "{}", ran.stderr);
    }
}

#[test]
fn up_does_not_advise_another_number_of_nodes_if_none_works() {
    let folder = Folder::new();
    let file = folder.write("cluster.yaml", &(DECLARATION.to_owned() + "backend: {kind: memory}\n"));
    for nodes in ["1", "3"] {
        let ran = folder.run(&["up", "--declaration", &file, "--nodes", nodes]);
        assert!(ran.stderr.contains("or the topology solo"), "{}", ran.stderr);
    }
}

#[test]
fn no_cluster_is_created_with_half_a_credential() {
    let folder = Folder::new();
    let backend = "backend: {kind: etcd, endpoints: ['127.0.0.1:1'], user: root}\n";
    let file = folder.write("cluster.yaml", &(DECLARATION.to_owned() + backend));
    let ran = folder.run(&["up", "--detach", "--declaration", &file]);
    assert_eq!(ran.code, 1, "{}", ran.stderr);
    assert!(
        ran.stderr.contains("backend.passwordFile[missing-field]"),
        "{}",
        ran.stderr
    );
}

#[test]
fn check_reports_components_missing_from_the_declared_folder() {
    let folder = Folder::new();
    let text = DECLARATION.replace("kind: pure-raft", "kind: kubernetes, programs: /nowhere");
    let file = folder.write("cluster.yaml", &text);
    let ran = folder.run(&["check", &file, "-o", "json"]);
    assert_eq!(ran.code, 1, "{}", ran.stderr);
    let verdict = ran.json();
    let findings = verdict["findings"].as_array().unwrap();
    assert_eq!(findings.len(), 3, "{findings:?}");
    assert!(findings.iter().all(|finding| finding["code"] == "program-missing"));
}

#[test]
fn check_exits_2_for_a_malformed_or_unreadable_file() {
    let folder = Folder::new();
    let file = folder.write("cluster.json", "{");
    assert_eq!(folder.run(&["check", &file]).code, 2);
    let ran = folder.run(&[
        "check",
        &folder.path("nowhere.yaml").display().to_string(),
        "-o",
        "json",
    ]);
    assert_eq!(ran.code, 2);
    assert_eq!(ran.error()["kind"], "invalid");
    assert!(ran.error()["message"].as_str().unwrap().contains("nowhere.yaml"));
    assert!(!ran.error()["causes"].as_array().unwrap().is_empty());
    assert_eq!(folder.run(&["check"]).code, 2);
}

#[test]
fn apply_explains_why_a_file_is_not_a_usable_declaration() {
    let folder = Folder::new();
    let refused = |arguments: &[&str]| {
        let ran = folder.run(arguments);
        assert!(ran.code == 1 || ran.code == 2, "{}: {}", ran.code, ran.stderr);
        assert!(
            !ran.stderr.contains("metadata.name") && !ran.stderr.contains("can be started"),
            "{}",
            ran.stderr
        );
        ran.stderr
    };
    let lower = folder.write("lower.yaml", DECLARATION.replace("Cluster", "cluster"));
    assert!(refused(&["apply", "-f", &lower]).contains("write Cluster"));
    let version = folder.write("version.yaml", DECLARATION.replace("revoada.dev/v1", "v1"));
    assert!(refused(&["apply", "-f", &version]).contains("write revoada.dev/v1"));
    let two = folder.write(
        "two.yaml",
        format!("{DECLARATION}\n---\nkind: A\nmetadata: {{name: a}}\n"),
    );
    assert!(refused(&["apply", "-f", &two]).contains("it has 2 documents"));
    let directory = folder.path("").display().to_string();
    assert!(refused(&["apply", "-f", &directory]).contains("declares a cluster"));
    let ended = folder.write("ended.yaml", format!("{DECLARATION}\n---\n"));
    assert_eq!(
        folder.run(&["apply", "-f", &ended]).code,
        3,
        "only the cluster is missing"
    );
}

#[test]
fn a_declaration_to_change_is_printed_in_each_format() {
    let folder = Folder::new();
    let printed = |format: &str| folder.run(&["init", "lab", "--print", "-o", format]);
    assert_eq!(printed("json").json()["name"], "lab");
    assert!(printed("yaml").stdout.contains("# ") && printed("hcl").stdout.contains("name = \"lab\""));
    assert_eq!(printed("table").code, 2);
}

#[test]
fn init_without_the_components_of_kubernetes_writes_nothing_and_can_print() {
    let folder = Folder::new();
    let init = |more: &[&str]| {
        let mut command = command(folder.0.path());
        command
            .env("PATH", folder.0.path())
            .args(["init", "--api", "kubernetes", "--dir"]);
        Ran::of(command.arg(folder.path("node")).args(more).output().unwrap())
    };
    let refused = init(&[]);
    assert!(
        refused.code == 1 && refused.stderr.contains("kube-apiserver"),
        "{}",
        refused.stderr
    );
    assert!(init(&["--print"]).stdout.contains("kind: kubernetes"));
    assert!(!folder.path("node").exists());
}

#[test]
fn the_schema_and_the_explanations_need_no_file() {
    let folder = Folder::new();
    let schema = folder.run(&["check", "--schema"]);
    assert_eq!(schema.code, 0);
    assert!(schema.json()["$schema"].is_string());
    let explained = folder.run(&["check", "--explain", "-o", "json"]).json();
    let codes = explained["codes"].as_array().unwrap();
    assert!(codes.iter().any(|code| code["code"] == "consensus-size-even"));
    assert!(
        codes
            .iter()
            .all(|code| !code["explanation"].as_str().unwrap().is_empty())
    );
}

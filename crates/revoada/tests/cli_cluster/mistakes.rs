//! The warnings and hints after common mistakes.

use serde_json::json;

use super::Cluster;

#[test]
fn a_common_mistake_gets_a_warning_or_a_hint() {
    let cluster = Cluster::up(&["--topology", "solo", "--nodes", "1"]);
    let stderr = |line: &str, code: i32| {
        let ran = cluster.run(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(ran.code, code, "{line}: {}", ran.stderr);
        ran.stderr
    };
    for (file, kind) in [("a.json", "ConfigMap"), ("lower.json", "secret")] {
        let document = json!({"kind": kind, "metadata": {"name": "a", "namespace": "prod"}});
        std::fs::write(cluster.path(file), document.to_string()).unwrap();
    }
    for line in [
        "apply -f a.json",
        "delete -f a.json -n prod --dry-run",
        "token create --as ada --role view",
        "token create --as ada --role view",
    ] {
        assert!(!stderr(line, 0).contains("warning"), "{line}");
    }
    let mut missing = Vec::new();
    for (line, code, expected) in [
        ("apply -f lower.json", 0, "secret is another kind than Secret"),
        ("delete -f a.json -n dev --dry-run", 0, "prod, which overrides -n dev"),
        ("get cm a -n default", 1, "`revoada list KIND -A`"),
        ("delete cm a", 1, "`revoada list KIND -A`"),
        ("list cm -n default", 0, "-A searches all namespaces"),
        ("apply -f a.json --if-revision 999", 6, "pass its current revision"),
        ("delete -f a.json --if-revision 999", 6, "pass its current revision"),
        // The watch is refused after its warning, because that revision does not exist yet.
        ("watch all --from 1000000", 2, "`watch` follows one kind"),
        ("token create --as ada --role admin", 2, "a token never adds to them"),
        ("list cm --endpoint node-1", 3, "or a node's folder"),
        ("list cm --endpoint cluster", 3, "pass it as --dir"),
        ("list cm --endpoint .", 3, "no node is running there"),
    ] {
        let printed = stderr(line, code);
        if !printed.contains(expected) {
            missing.push(format!("{line}: {printed}"));
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn up_names_migrate_if_the_backend_of_a_running_cluster_cannot_grow() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let declaration = "apiVersion: revoada.dev/v1\nkind: Cluster\nname: lab\nstrategy: {consensus: {size: 1}}\n\
                       face: {kind: pure-raft}\ntopology: {kind: solo}\nbackend: {kind: memory}\n";
    std::fs::write(&file, declaration).unwrap();
    let cluster = Cluster::up(&["--declaration", file.path().to_str().unwrap()]);
    let ran = cluster.run(&["up", "--detach", "--topology", "quorum-3m", "--nodes", "3"]);
    assert_ne!(ran.code, 0);
    assert!(ran.stderr.contains("`revoada migrate`"), "{}", ran.stderr);
}

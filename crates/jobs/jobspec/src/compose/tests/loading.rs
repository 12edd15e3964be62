//! Projects in several files. The expected trees are what `docker compose config` prints, in the short forms.

use super::*;

impl ComposeProject {
    fn tree(&self, text: &str) -> Value {
        self.with_input(text, load_compose).unwrap().tree
    }
}

#[test]
fn a_later_file_overrides_an_earlier_one_by_the_rule_of_each_key() {
    let text = "
name: first
services:
  a:
    image: one
    build: ./src
    command: [a, b]
    environment: [A=1, B=1, C=1]
    volumes: ['/x:/x', '/y:/y']
    ports: ['80:80']
    dns: 1.1.1.1
    depends_on: [b]
    healthcheck: {test: [CMD, a], interval: 5s}
  b: {image: b}
+++
name: Second
services:
  a:
    image: two
    build: {target: prod}
    command: [c]
    environment: {B: 2, C: }
    volumes: [{type: tmpfs, target: /x}]
    ports: ['80:80', '81:81']
    dns: [8.8.8.8]
    depends_on: {c: {condition: service_healthy}}
    healthcheck: {test: [CMD, b]}
  b:";
    let model = empty().with_input(text, load_compose).unwrap();
    let expected = json!({
        "image": "two", "build": {"context": "./src", "target": "prod"}, "command": ["c"],
        "environment": {"A": "1", "B": "2", "C": null}, "volumes": [{"type": "tmpfs", "target": "/x"}, "/y:/y"],
        "ports": ["80:80", "81:81"], "dns": ["1.1.1.1", "8.8.8.8"],
        "depends_on": {"b": {"condition": "service_started"}, "c": {"condition": "service_healthy"}},
        "healthcheck": {"test": ["CMD", "b"], "interval": "5s"},
    });
    assert_eq!(model.tree["services"], json!({"a": expected, "b": {"image": "b"}}));
    assert_eq!(model.name, "second");
}

#[test]
fn reset_deletes_a_value_and_override_replaces_it() {
    let base = "services: {a: {image: a, ports: ['1:1'], dns: [x], environment: [A=1, B=1]}, b: {image: b}}";
    let over = "services:\n  a: {ports: !reset [], dns: !override [y], environment: {A: !reset null}}\n  b: !reset\n";
    let expected = json!({"a": {"image": "a", "dns": ["y"], "environment": {"B": "1"}}});
    for separator in ["+++", "---"] {
        let tree = empty().tree(&format!("{base}\n{separator}\n{over}"));
        assert_eq!(tree["services"], expected);
    }
}

#[test]
fn a_lone_carriage_return_ends_a_comment() {
    let text = "# note\rservices:\r  a: {image: a}\r---\nservices:\n  b: {image: b}\n";
    assert!(is_compose_file(text));
    assert_eq!(empty().admit(text).job.task_groups.len(), 2);
}

#[test]
fn an_extended_service_keeps_the_paths_of_its_file() {
    let common = "
services:
  root: {image: '${TAG}', build: ., env_file: app.env, volumes: ['../data:/d', 'named:/n'], ports: ['1:1']}
  base: {extends: root, labels: [a=1]}
  other: {image: '${UNSET:?}'}";
    let project = ComposeProject::new(&[("lib/common.yaml", common)], &[("TAG", "t")]);
    let tree = project.tree(
        "services: {a: {extends: {file: lib/common.yaml, service: base}, ports: !reset []}, b: {extends: a, image: b}}",
    );
    let mut expected = json!({
        "image": "t", "build": "./lib", "env_file": "./lib/app.env", "volumes": ["./data:/d", "named:/n"], "labels": ["a=1"],
    });
    assert_eq!(tree["services"]["a"], expected);
    expected["image"] = "b".into();
    assert_eq!(tree["services"]["b"], expected);
}

#[test]
fn an_included_project_has_its_own_folder_and_variables() {
    let db = "name: db\nservices: {db: {image: 'pg:${TAG}', build: {target: x}, environment: [OWN, TAG], secrets: [s]}}
secrets: {s: {file: pass}, t: {environment: OWN}}";
    let files = [
        ("db/compose.yaml", db),
        ("db/.env", "TAG=inner\nOWN=own\n"),
        ("db/pass", "hunter2"),
        ("more.yaml", "services: {db: {volumes: ['./conf:/c']}}"),
    ];
    let project = ComposeProject::new(&files, &[("TAG", "outer")]);
    let absolute = project.folder.path().join("db/compose.yaml");
    for path in ["db/compose.yaml", absolute.to_str().unwrap()] {
        let text =
            format!("include: [{{path: [{path}, more.yaml]}}]\nservices: {{web: {{image: w, depends_on: [db]}}}}");
        let expected = json!({
            "image": "pg:outer", "build": {"target": "x", "context": "./db"}, "environment": ["OWN=own", "TAG"],
            "secrets": ["s"], "volumes": ["./db/conf:/c"],
        });
        let tree = project.tree(&text);
        assert_eq!(tree["services"]["db"], expected);
        assert_eq!(tree["secrets"]["t"]["content"], "own");
        let secrets = project.admit(&text).translated.secrets;
        assert_eq!(json!(secrets), json!({"nomad/jobs/myshop/db": {"s": "hunter2"}}));
    }
}

#[test]
fn files_that_never_end_or_are_broken_are_refused_by_name() {
    let doubling = (0..30).map(|at| (format!("{at}.yaml"), format!("include: [{0}.yaml, {0}.yaml]", at + 1)));
    let doubling: Vec<_> = doubling.collect();
    let mut files = Vec::from_iter(doubling.iter().map(|(name, text)| (name.as_str(), text.as_str())));
    files.extend([
        ("30.yaml", "services: {}"),
        ("x/loop.yaml", "include: [../x/loop.yaml]"),
        ("broken.yaml", "services:\n  a: b: c\n"),
    ]);
    let project = ComposeProject::new(&files, &[]);
    for (text, expected) in [
        ("include: [0.yaml]", "expand to more than"),
        ("include: [x/loop.yaml]", "forms a cycle"),
        ("include: [broken.yaml]", "broken.yaml, line 2, column 7: invalid YAML"),
        ("include: ['oci://a/b']", "is not a local file"),
        ("services: {a: {extends: b}, b: {extends: a}}", "forms a cycle"),
    ] {
        let problems = project.problems(text);
        assert!(problems.contains(expected), "{text}: {problems}");
    }
}

#[test]
fn a_merge_key_may_have_its_tag() {
    let read =
        |key: &str| crate::compose::yaml::parse(&format!("a: &common {{x: 1}}\nb:\n  {key}: *common\n")).unwrap();
    assert_eq!(read("!!merge <<"), read("<<"));
    assert_eq!(read("!!merge <<")[0]["b"]["x"], "1");
}

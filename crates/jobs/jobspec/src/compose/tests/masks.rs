//! The masks of a translated file.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::ComposeProject;
use crate::admission::tests::TARGET;
use crate::{JobMasks, admit_job};

const FILE: &str = r#"
services:
  db:
    image: redis:8
    entrypoint: [run, hunter-of-entrypoint]
    command: [--requirepass, hunter-of-command]
    environment: {PLAIN: "${WORD}"}
    env_file: app.env
    healthcheck: {test: "ping hunter-of-check"}
    labels:
      team: storage
      source: "https://hunter-of-url@example.org"
      traefik.http.middlewares.a.basicauth.users: hunter-of-label
      traefik.http.routers.a.rule: Header(`X-Id`, `hunter-of-rule`)
    deploy: {labels: {traefik.http.middlewares.b.headers.customrequestheaders.x-id: hunter-of-header}}
    volumes: ["./tls.key:/tls.key:ro", "./raw:/raw:ro", "./data:/data"]
    configs: [settings]
    x-revoada: {backup: {dump: "save hunter-of-dump"}}
configs:
  settings: {content: hunter-of-config}
"#;

fn project(word: &str) -> ComposeProject {
    let files = [
        ("app.env", "OTHER=hunter-of-env-file"),
        ("tls.key", "{{ hunter-of-key"),
        ("data/seed", "hunter-of-folder"),
    ];
    let project = ComposeProject::new(&files, &[("WORD", word)]);
    std::fs::write(project.folder.path().join("raw"), b"\xffhunter").unwrap();
    project
}

#[test]
fn a_masked_job_has_no_value_command_or_file_and_cannot_be_submitted() {
    let job = project("hunter-of-variable").admit(FILE).job;
    let masked = JobMasks::default().mask(&job).unwrap();
    for hidden in [
        "hunter".to_owned(),
        STANDARD.encode("hunter-of-folder"),
        STANDARD.encode(b"\xffhunter"),
        blake3::hash(b"{{ hunter-of-key").to_hex()[..32].to_owned(),
    ] {
        assert!(job.text().contains(&hidden), "{hidden}");
        assert!(!masked.text().contains(&hidden), "{hidden}: {}", masked.text());
    }
    for shown in ["redis:8", r#""team":"storage""#, r#""PLAIN":"(masked)""#, "/tls.key"] {
        assert!(masked.text().contains(shown), "{shown}: {}", masked.text());
    }
    let refusal = admit_job(masked.to_value(), TARGET).unwrap_err().to_string();
    assert!(refusal.contains("is masked, because"), "{refusal}");
}

#[test]
fn masked_versions_differ_where_their_values_do() {
    let mut masks = JobMasks::default();
    let shown = ["a", "b", "a", "c"].map(|word| {
        let masked = masks.mask(&project(word).admit(FILE).job).unwrap();
        let environment = &masked.task_groups[0].tasks[0].env;
        assert_eq!(environment["OTHER"], "(masked)");
        environment["PLAIN"].clone()
    });
    assert_eq!(shown, ["(masked)", "(masked 2)", "(masked)", "(masked 3)"]);
}

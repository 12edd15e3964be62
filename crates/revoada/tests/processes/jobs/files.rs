//! The inputs of job files and Compose files, on their way from the command line to the stored job.

use serde_json::{Value, json};

use super::JobsRig;
use super::rig::printed;

const JOB: &str = r#"
variable "id" {}
variable "tag" {}
job "placeholder" {
  id = var.id
  group "g" {
    count = 0
    task "t" {
      driver = "docker"
      config { image = "localhost/a:${var.tag}" }
      template {
        destination = "local/a"
        data        = file("a.tpl")
      }
    }
  }
}
"#;

#[tokio::test]
async fn the_command_line_reads_variables_and_files_and_the_server_reads_none() {
    let mut rig = JobsRig::prepare("solo", 1);
    rig.start().await;
    let run = |line: &str| printed(&rig.command(0, &Vec::from_iter(line.split(' '))).output().unwrap());
    let task = |job: &str| {
        let stored = rig.call(0, "GET", &format!("/v1/job/{job}"), &Value::Null);
        stored.map(|job| job["TaskGroups"][0]["Tasks"][0].clone())
    };
    rig.file("a.hcl", JOB);
    rig.file("a.vars", "id = \"web\"\ntag = 1\ntypo = 1\n");
    let template = rig.file("a.tpl", "{{ unheardOf }}");
    assert!(run("apply -f a.hcl").contains("--var id=VALUE"));
    assert!(run("apply -f a.hcl --var di=web").contains("the variables are: id, tag"));
    let applied = run("apply -f a.hcl --var-file a.vars --var tag=2");
    assert!(
        applied.contains("typo has no effect") && applied.contains("\"unheardOf\" not defined"),
        "{applied}"
    );
    let stored = task("web").unwrap();
    assert_eq!(stored["Config"]["image"], "localhost/a:2");
    assert_eq!(stored["Templates"][0]["EmbeddedTmpl"], "{{ unheardOf }}");
    run("delete -f a.hcl --var-file a.vars");
    assert!(task("web").is_err());

    let reading = json!({"JobHCL": format!("job \"j\" {{ name = file({template:?}) }}")});
    rig.is_refused(0, "POST", "/v1/jobs/parse", &reading, "filesystem function disabled")
        .await;
    let large = json!({"Job": {"ID": "x".repeat(20 << 20)}});
    rig.is_refused(0, "POST", "/v1/jobs", &large, "larger than").await;

    rig.file(
        "compose.yaml",
        "name: shop\nservices: {a: {image: localhost/a:1, scale: 0}}",
    );
    rig.file("prod.yaml", "services: {a: {image: localhost/a:2}}");
    run("apply -f compose.yaml -f prod.yaml");
    assert_eq!(task("shop").unwrap()["Config"]["image"], "localhost/a:2");
    rig.file("prod.yaml", "services:\n  a: b: c\n");
    let refused = run("apply -f compose.yaml -f prod.yaml");
    assert!(refused.contains("error: prod.yaml, line 2, column 7"), "{refused}");
}

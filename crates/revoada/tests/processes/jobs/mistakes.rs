//! Commands that name another job, or other data, than the user means.

use serde_json::{Value, json};

use super::rig::printed;
use super::{JobsRig, raw_job};
use crate::support::{PATIENCE, until};

#[tokio::test]
async fn a_compose_file_neither_deletes_nor_replaces_an_unrelated_job_of_its_name() {
    let mut rig = JobsRig::prepare("solo", 1);
    rig.start().await;
    let mut job = raw_job("db", "true");
    job["TaskGroups"][0]["Count"] = json!(0);
    rig.submit(0, &job).await;
    rig.file("compose.yaml", "{name: db, services: {pg: {image: localhost/pg}}}");
    let stderr = |arguments: &[&str], code: i32| {
        let output = rig.command(0, arguments).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let exists = || rig.call(0, "GET", "/v1/job/db", &Value::Null).is_ok();
    let released = stderr(&["job", "release-data", "db", "--group", "typo", "--yes"], 0);
    assert!(released.contains("no data matches --group"), "{released}");

    let (apply, delete) = (["apply", "-f", "compose.yaml"], ["delete", "-f", "compose.yaml"]);
    let other = "not created from a Compose file";
    assert!(stderr(&delete, 6).contains(other) && exists());
    for replacing in [&apply[..], &["deploy", "--yes"][..]] {
        let refusal = stderr(replacing, 2);
        assert!(
            refusal.contains(other) && refusal.contains("--project-name"),
            "{refusal}"
        );
    }
    stderr(&["job", "stop", "--purge", "db"], 0);
    stderr(&apply, 0);
    stderr(&delete, 0);
    assert!(!exists());
}

#[tokio::test]
async fn two_projects_in_folders_of_the_same_name_are_not_merged() {
    let mut rig = JobsRig::prepare("solo", 1);
    rig.start().await;
    let files = ["a/docker/compose.yaml", "b/docker/compose.yaml"];
    for file in files {
        std::fs::create_dir_all(rig.cluster.path().join(file).parent().unwrap()).unwrap();
        rig.file(file, "services: {db: {image: localhost/pg}}");
    }
    let apply = ["apply", "-f", files[0], "-f", files[1]];
    let refusal = printed(&rig.command(0, &apply).output().unwrap());
    assert!(refusal.contains("have the project name docker"), "{refusal}");
    assert!(rig.call(0, "GET", "/v1/job/docker", &Value::Null).is_err());
    rig.revoada(0, &[&apply[..], &["--project-name", "one"]].concat());
    rig.call(0, "GET", "/v1/job/one", &Value::Null).unwrap();
}

#[tokio::test]
async fn a_file_that_repeats_a_service_in_a_job_of_its_own_is_refused() {
    let mut rig = JobsRig::prepare("solo", 1);
    rig.start().await;
    rig.file("compose.yaml", "{name: shop, services: {web: {image: localhost/a}}}");
    for (service, is_refused) in [("web", true), ("other", false)] {
        let text = format!("{{name: prod, services: {{{service}: {{image: localhost/b}}}}}}");
        rig.file("prod.yaml", &text);
        let apply = ["apply", "--dry-run", "-f", "compose.yaml", "-f", "prod.yaml"];
        let output = printed(&rig.command(0, &apply).output().unwrap());
        assert_eq!(output.contains("Job/prod"), !is_refused, "{output}");
        assert_eq!(output.contains("both jobs would run a service"), is_refused, "{output}");
    }
}

#[tokio::test]
async fn a_second_writer_on_a_volume_needs_a_confirmation() {
    let mut rig = JobsRig::prepare("solo", 1);
    rig.start().await;
    for (name, volume, code, count) in [
        ("named", "rows:/data", 2, 0),
        ("reader", "rows:/data:ro", 0, 2),
        ("anonymous", "/data", 0, 2),
    ] {
        let service = json!({"image": "localhost/pg", "scale": 0, "volumes": [volume]});
        let project = json!({"name": name, "services": {"db": service}, "volumes": {"rows": {}}});
        rig.file("compose.yaml", &project.to_string());
        rig.revoada(0, &["apply", "-f", "compose.yaml"]);
        let output = rig.command(0, &["job", "scale", name, "2"]).output().unwrap();
        let text = printed(&output);
        assert_eq!(output.status.code(), Some(code), "{text}");
        assert_eq!(
            text.contains("will write to the volume named_rows"),
            code == 2,
            "{text}"
        );
        let job = rig.call(0, "GET", &format!("/v1/job/{name}"), &Value::Null).unwrap();
        assert_eq!(job["TaskGroups"][0]["Count"], count);
    }
    rig.revoada(0, &["job", "scale", "named", "2", "--yes"]);
}

#[tokio::test]
async fn a_port_leads_a_check_neither_to_another_machine_nor_to_another_program() {
    let mut rig = JobsRig::prepare("solo", 1);
    rig.start().await;
    let other_program = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let number = other_program.local_addr().unwrap().port();
    let submit = async |id: &str, port: Value| {
        let mut job = raw_job(id, "exec sleep 600");
        let check = json!({"Name": "c", "Type": "tcp", "Interval": 1_000_000_000, "Timeout": 1_000_000_000});
        let group = &mut job["TaskGroups"][0];
        group["Networks"] = json!([{"ReservedPorts": [port]}]);
        group["Services"] = json!([{"Name": id, "Provider": "nomad", "PortLabel": "a", "Checks": [check]}]);
        rig.submit(0, &job).await;
    };
    let shows = async |path: &str, text: &str| {
        until(text, PATIENCE, async || {
            let answer = rig.call(0, "GET", path, &Value::Null)?.to_string();
            answer.contains(text).then_some(()).ok_or(answer)
        })
        .await;
    };
    // An address for documentation. The task never starts, so no check runs.
    submit("far", json!({"Label": "a", "Value": 9200, "HostIP": "203.0.113.7"})).await;
    shows("/v1/job/far/allocations", "which this node does not have").await;
    submit(
        "udp",
        json!({"Label": "a", "Value": number, "HostNetwork": "loopback", "Protocol": "udp"}),
    )
    .await;
    let allocation = rig.runs(0, "udp", 1).await.remove(0);
    let checks = format!("/v1/client/allocation/{}/checks", allocation["ID"].as_str().unwrap());
    shows(&checks, "open only for UDP").await;
}

#[tokio::test]
async fn a_command_without_a_former_file_or_profile_asks_before_it_removes_a_service() {
    let mut rig = JobsRig::prepare("solo", 1);
    rig.start().await;
    let (web, mail) = (
        "{image: localhost/a, scale: 0}",
        "{image: localhost/b, scale: 0, profiles: [mail]}",
    );
    rig.file(
        "compose.yaml",
        &format!("{{name: shop, services: {{web: {web}, mail: {mail}}}}}"),
    );
    rig.file("more.yaml", &format!("services: {{extra: {web}}}"));
    let plain = ["apply", "-f", "compose.yaml"];
    rig.revoada(0, &[&plain[..], &["-f", "./more.yaml", "--profile", "mail"]].concat());
    rig.revoada(0, &[&plain[..], &["-f", "more.yaml", "--profile", "mail"]].concat());
    let question =
        "the file more.yaml and the profile mail, and this one removes the service extra and the service mail";
    for (command, code) in [
        (&plain[..], 2),
        (&["deploy", "--yes"][..], 2),
        (&["deploy", "--dry-run"][..], 0),
    ] {
        let output = rig.command(0, command).output().unwrap();
        let text = printed(&output);
        assert_eq!(output.status.code(), Some(code), "{text}");
        assert!(text.contains(question) && text.contains("--allow-removal"), "{text}");
    }
    rig.revoada(0, &[&plain[..], &["--allow-removal"]].concat());
    let job = rig.call(0, "GET", "/v1/job/shop", &Value::Null).unwrap();
    assert_eq!(job["TaskGroups"].as_array().unwrap().len(), 1);
}

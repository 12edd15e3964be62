//! Commands that name another job, or other data, than the user means.

use serde_json::{Value, json};

use super::{JobsRig, raw_job};

#[tokio::test]
async fn a_compose_file_deletes_no_unrelated_job_of_its_name_and_warns_when_it_replaces_one() {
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
    assert!(stderr(&apply, 0).contains(other));
    assert!(!stderr(&apply, 0).contains(other));
    stderr(&delete, 0);
    assert!(!exists());
}

//! The ends of containers that Docker or a mirrored volume has caused.

use std::time::{SystemTime, UNIX_EPOCH};

use super::*;
use crate::clock::unix_time_ns;
use crate::containers::interruption::{EndedContainer, TaskInterruption};

/// Plays a rootless Docker, which is down while `down` exists. `live` has its setting `live-restore`.
const DOCKER_SCRIPT: &str = r#"#!/bin/sh
PATH=/usr/bin:/bin; cd "$HOME"
[ ! -e down ] || { echo 'Cannot connect to the Docker daemon at unix:///run/docker.sock.' >&2; exit 1; }
case $2 in *json*) echo '{"ServerVersion": "26.1.5", "SecurityOptions": ["name=rootless"]}';; *Live*) cat live;; esac
"#;

async fn reason(machine: &TestMachine, control: &ContainerControl, exit_code: i32) -> Option<TaskInterruption> {
    let ended = EndedContainer {
        of: &machine.task(json!({}), 0).of,
        task: "web",
        control,
        started_ns: unix_time_ns() - 60_000_000_000,
        checks_mounts: exit_code != 0,
    };
    machine.drivers.interruption_of(&ended).await
}

#[tokio::test]
async fn the_end_of_a_container_is_put_down_to_a_docker_that_is_down_or_has_just_restarted() {
    let (machine, control) = (TestMachine::scripted(), ContainerControl::default());
    machine.install("docker", DOCKER_SCRIPT);
    machine.write("live", "false");
    let pid_file = std::fs::File::create(machine.home.path().join("docker.pid")).unwrap();
    for before in [UNIX_EPOCH, SystemTime::now() - Duration::from_secs(90)] {
        pid_file.set_modified(before).unwrap();
        assert_eq!(reason(&machine, &control, 0).await, None);
    }
    pid_file.set_modified(SystemTime::now()).unwrap();
    assert_eq!(reason(&machine, &control, 0).await, Some(TaskInterruption::Docker));
    machine.write("live", "true");
    assert_eq!(reason(&machine, &control, 0).await, None);
    machine.write("down", "");
    assert_eq!(reason(&machine, &control, 0).await, Some(TaskInterruption::Docker));
}

#[tokio::test]
async fn a_failure_on_a_mirrored_volume_whose_engine_is_gone_is_put_down_to_that() {
    let machine = TestMachine::scripted();
    let control = ContainerControl {
        copies: vec![machine.home.path().join("copy")],
        ..ContainerControl::default()
    };
    assert_eq!(reason(&machine, &control, 1).await, Some(TaskInterruption::Mirror));
    assert_eq!(reason(&machine, &control, 0).await, None);
}

//! Measurement: the time to start a Pod.
//!
//! `cargo test --release -p revoada-bridges --features containers --test bridge_containers -- --ignored --nocapture figures`

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::{container, on_a_machine, sh};

const ROUNDS: usize = 7;

#[test]
#[ignore = "long: needs podman, runc, busybox, dbus-daemon"]
fn a_container_starts_within_a_second_beyond_what_podman_takes() {
    on_a_machine(
        "figures::a_container_starts_within_a_second_beyond_what_podman_takes",
        |world| async move {
            let backend = world.open().await;
            let mut by_hand = Vec::new();
            let mut by_us = Vec::new();
            for round in 0..ROUNDS {
                // For comparison: the same two containers by podman alone.
                let began = Instant::now();
                sh("podman run --detach --name infra --ipc=shareable --pull=never localhost/revoada-pause:1").await;
                sh("podman run --detach --name alone --network=container:infra --ipc=container:infra --pull=never localhost/bb:1 sleep 1000").await;
                by_hand.push(began.elapsed());
                sh("podman rm --force --time=0 alone && podman rm --force --time=0 infra").await;

                let name = format!("p{round}");
                let began = Instant::now();
                backend
                .apply(&format!("kind: Pod\nmetadata: {{name: {name}}}\nspec:\n  terminationGracePeriodSeconds: 0\n  containers: [{{name: a, image: 'localhost/bb:1', command: [sleep, '1000']}}]\n"))
                .await;
                let runs = |status: &Value| container(status, "a")["state"]["running"].is_object();
                backend.until(&name, "running", runs).await;
                by_us.push(began.elapsed());
                backend.delete(&name).await;
            }
            by_hand.sort_unstable();
            by_us.sort_unstable();
            let (podman, whole) = (by_hand[ROUNDS / 2], by_us[ROUNDS / 2]);
            let beyond = whole.saturating_sub(podman);
            let all = |times: &[Duration]| times.iter().map(Duration::as_millis).collect::<Vec<_>>();
            println!(
                "from apply to running {} ms, of which podman takes {} ms and the rest {} ms (medians of {ROUNDS})",
                whole.as_millis(),
                podman.as_millis(),
                beyond.as_millis(),
            );
            println!("all: {:?}, podman: {:?}", all(&by_us), all(&by_hand));
            assert!(beyond <= Duration::from_secs(1), "{beyond:?}");
        },
    );
}

#[test]
#[ignore = "long: needs podman, runc, busybox, dbus-daemon"]
fn the_end_of_a_container_is_told_within_a_tenth_of_a_second_beyond_what_podman_takes() {
    on_a_machine(
        "figures::the_end_of_a_container_is_told_within_a_tenth_of_a_second_beyond_what_podman_takes",
        |world| async move {
            let backend = world.open().await;
            let (mut by_hand, mut by_us) = (Vec::new(), Vec::new());
            for round in 0..ROUNDS {
                let name = format!("p{round}");
                backend
                    .apply(&format!("kind: Pod\nmetadata: {{name: {name}}}\nspec:\n  restartPolicy: Never\n  containers: [{{name: a, image: 'localhost/bb:1', command: [sleep, '1000']}}]\n"))
                    .await;
                backend.ready(&name).await;
                let container = format!("revoada_default_{name}_a");
                let process = format!("podman inspect --format '{{{{.State.Pid}}}}' {container}");
                // For comparison by podman alone: waiting for the exit, and asking for the exit code.
                sh("podman run --detach --name alone --pull=never localhost/bb:1 sleep 1000").await;
                let alone = sh(&process.replace(&container, "alone")).await;
                let began = Instant::now();
                sh(&format!(
                    "kill -9 {alone}; podman wait alone; podman container inspect alone"
                ))
                .await;
                by_hand.push(began.elapsed());
                sh("podman rm --force --time=0 alone").await;

                let process = sh(&process).await;
                let began = Instant::now();
                sh(&format!("kill -9 {process}")).await;
                backend.until(&name, "over", |status| status["phase"] == "Failed").await;
                by_us.push(began.elapsed());
            }
            by_hand.sort_unstable();
            by_us.sort_unstable();
            let (podman, whole) = (by_hand[ROUNDS / 2], by_us[ROUNDS / 2]);
            let beyond = whole.saturating_sub(podman);
            println!(
                "from the end of a container to its status {} ms, of which podman takes {} ms and the rest {} ms (medians of {ROUNDS})",
                whole.as_millis(),
                podman.as_millis(),
                beyond.as_millis(),
            );
            assert!(beyond <= Duration::from_millis(100), "{beyond:?}");
        },
    );
}

//! Checks against servers and scripts that the tests start.

use std::sync::atomic::{AtomicUsize, Ordering};

use revoada_scheduler::AllocatedPort;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::*;
use crate::fixtures::{SampleTask, WAIT_MAX, web_server};

const HOUR_NS: u64 = 3_600_000_000_000;

struct CheckedTask {
    sample: SampleTask,
    running: watch::Sender<Vec<RunningTask>>,
    health: watch::Receiver<ServiceHealth>,
    restarts: mpsc::UnboundedReceiver<String>,
}

impl CheckedTask {
    fn start(port: u16, checks: Value) -> Self {
        let service = json!({"Name": "web-${meta.rack}", "PortLabel": "http",
            "Tags": ["old"], "CanaryTags": ["new"], "Checks": checks});
        let sample = SampleTask::changed(json!({"Services": [service]}), |_, allocation| {
            allocation.canary = true;
            allocation.ports = vec![AllocatedPort {
                label: "http".into(),
                value: port,
                to: 80,
                host_ip: "0.0.0.0".into(),
                ..AllocatedPort::default()
            }];
        });
        let (running, tasks) = watch::channel(vec![sample.running(1)]);
        let ((publisher, health), (asker, restarts)) =
            (watch::channel(ServiceHealth::default()), mpsc::unbounded_channel());
        let restart = Box::new(move |task: &str, reason| drop(asker.send(format!("{task}: {reason}"))));
        tokio::spawn(keep(vec![sample.task.clone()], tasks, publisher, restart, &|_| false));
        Self {
            sample,
            running,
            health,
            restarts,
        }
    }

    async fn until(&mut self, condition: fn(&ServiceHealth) -> bool) -> ServiceHealth {
        timeout(WAIT_MAX, self.health.wait_for(condition))
            .await
            .unwrap()
            .unwrap()
            .clone()
    }
}

#[tokio::test]
async fn a_failing_check_is_retried_long_before_its_interval() {
    let requests = AtomicUsize::new(0);
    let port = web_server(move |request| {
        let is_right =
            request.starts_with("POST /r4 ") && request.contains("host: site\r\n") && request.ends_with("ping");
        let is_ready = is_right && requests.fetch_add(1, Ordering::Relaxed) > 0;
        (if is_ready { "204 No Content" } else { "503 Busy" }.into(), Vec::new())
    })
    .await;
    let http = json!({"Type": "http", "Path": "/${meta.rack}", "Method": "POST", "Body": "ping", "Header": {"Host": ["site"]},
        "Interval": HOUR_NS, "CheckRestart": {"Limit": 2}});
    let mut checked = CheckedTask::start(
        port,
        json!([http, {"Type": "tcp", "PortLabel": "80", "Interval": HOUR_NS}]),
    );
    let health = checked.until(|health| health.passing).await;
    let service = &health.services[0];
    assert_eq!(
        (&*service.name, &*service.address, service.port, service.healthy),
        ("web-r4", "127.0.0.1", port, true)
    );
    assert_eq!((&*service.tags[0], health.results[0].status_code), ("new", 204));
    assert!(checked.restarts.is_empty());
    checked.running.send_replace(Vec::new());
    checked.until(|health| health.services.is_empty()).await;
}

#[tokio::test]
async fn a_check_that_keeps_failing_restarts_its_task_once_for_each_start() {
    let script = json!({"Name": "c", "Type": "script", "Command": "sh", "Args": ["-c", "echo sick >&2; exit 2"],
        "Interval": 1, "OnUpdate": "ignore", "CheckRestart": {"Limit": 2}});
    let mut checked = CheckedTask::start(0, json!([script]));
    for pid in [2, 3] {
        let reason = timeout(WAIT_MAX, checked.restarts.recv()).await.unwrap().unwrap();
        assert_eq!(reason, "t: healthcheck: check \"c\" unhealthy");
        let health = checked.health.borrow().clone();
        assert_eq!(
            (health.passing, health.services[0].healthy, &*health.results[0].output),
            (true, false, "sick\n")
        );
        checked.running.send_replace(vec![checked.sample.running(pid)]);
    }
}

#[tokio::test]
async fn a_new_timestamp_alone_wakes_nobody() {
    let sample = SampleTask::new(json!({"Services": [{"Name": "s", "Checks": [{"Type": "tcp"}]}]}));
    let (mut board, (publisher, mut health)) = (CheckBoard::default(), watch::channel(ServiceHealth::default()));
    board.update(std::slice::from_ref(&sample.task), &[sample.running(1)], &[], &|_| {
        false
    });
    board.publish(&publisher);
    assert!(!health.borrow_and_update().passing);
    board.checks[0].result.timestamp_s = 7;
    board.publish(&publisher);
    assert_eq!(
        (health.has_changed().unwrap(), health.borrow().results[0].timestamp_s),
        (false, 7)
    );
}

#[tokio::test]
async fn a_script_has_limits_of_time_and_output() {
    let sample = SampleTask::new(json!({}));
    let (task, shell) = (sample.running(1), |script: &str| {
        ["sh".into(), "-c".into(), script.to_owned()]
    });
    let exit = run_script(&task, &shell("yes | head -c 200000; exit 3"), WAIT_MAX)
        .await
        .unwrap();
    assert_eq!((exit.code, exit.output.len()), (3, 1_024));
    let late = run_script(&task, &shell("sleep 60"), Duration::from_millis(20)).await;
    assert_eq!(late.unwrap_err(), "the script timed out after 20ms");
}

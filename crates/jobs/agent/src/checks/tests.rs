//! Checks against servers and scripts that the tests start.

use std::sync::atomic::{AtomicUsize, Ordering};

use http_body_util::BodyExt as _;
use hyper_util::rt::{TokioExecutor, TokioIo};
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
        let sample = SampleTask::changed(json!({"Services": [service]}), |job, allocation| {
            job["TaskGroups"][0]["Meta"] = json!({"revoada.ordered-init": "true"});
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
        let all = vec![sample.task.clone()];
        tokio::spawn(async move {
            let (pauses, starts) = (&PauseGate::default(), &StartQueue::new(1));
            keep(
                all,
                tasks,
                publisher,
                restart,
                &|_| false,
                CheckLimits { pauses, starts },
            )
            .await;
        });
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

#[tokio::test]
async fn liveness_begins_at_the_first_success_of_the_startup_probe_which_then_rests() {
    let script = |name: &str, script: &str, limit: u32| json!({"Name": name, "Type": "script", "Command": "sh", "Args": ["-c", script], "Interval": 1, "CheckRestart": {"Limit": limit}});
    let startup = script(STARTUP_CHECK, "echo startup >> runs; test $(wc -l < runs) = 3", 1_000);
    let mut checked = CheckedTask::start(
        0,
        json!([startup, script("livenessProbe", "echo liveness >> runs; false", 2)]),
    );
    let reason = timeout(WAIT_MAX, checked.restarts.recv()).await.unwrap().unwrap();
    assert_eq!(reason, "t: healthcheck: check \"livenessProbe\" unhealthy");
    let runs = checked.sample.read("t/runs");
    let later = runs.strip_prefix("startup\nstartup\nstartup\nliveness\n");
    assert!(later.is_some_and(|later| !later.contains("startup")), "{runs}");

    let mut checked = CheckedTask::start(0, json!([script(STARTUP_CHECK, "false", 2)]));
    let reason = timeout(WAIT_MAX, checked.restarts.recv()).await.unwrap().unwrap();
    assert_eq!(reason, "t: healthcheck: check \"startupProbe\" unhealthy");
}

/// Answers gRPC's health check: the server is serving, the service `sick` is not, and others are unknown.
async fn health_service(
    request: hyper::Request<hyper::body::Incoming>,
) -> hyper::Result<hyper::Response<axum::body::Body>> {
    assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
    let status = match &request.collect().await?.to_bytes()[..] {
        b"\0\0\0\0\0" => 1,
        b"\0\0\0\0\x06\x0a\x04sick" => 2,
        _ => {
            return Ok(hyper::Response::builder()
                .header("grpc-status", "5")
                .body(Default::default())
                .unwrap());
        }
    };
    let trailers = hyper::HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
    let message = http_body_util::Full::new(bytes::Bytes::from(vec![0, 0, 0, 0, 2, 8, status]));
    let body = message.with_trailers(std::future::ready(Some(Ok(trailers))));
    Ok(hyper::Response::new(axum::body::Body::new(body)))
}

#[tokio::test]
async fn a_grpc_check_passes_only_for_a_service_that_is_serving() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(socket), hyper::service::service_fn(health_service)));
        }
    });
    let checks =
        ["", "sick", "other"].map(|service| json!({"Type": "grpc", "GRPCService": service, "Interval": HOUR_NS}));
    let mut checked = CheckedTask::start(port, json!(checks));
    let has_run = |health: &ServiceHealth| health.results.iter().filter(|one| one.timestamp_s > 0).count() == 3;
    let results = checked.until(has_run).await.results;
    assert_eq!(
        Vec::from_iter(results.iter().map(|one| (one.status, &*one.output))),
        [
            (CheckStatus::Success, "nomad: grpc ok"),
            (CheckStatus::Failure, "nomad: the server reports NOT_SERVING"),
            (
                CheckStatus::Failure,
                "nomad: the server does not know the service \"other\""
            ),
        ]
    );
}

#[tokio::test]
async fn a_hook_reaches_no_port_but_those_of_its_allocation() {
    let port = web_server(|_| ("200 OK".into(), Vec::new())).await;
    let task = CheckedTask::start(port, json!([])).sample.running(1);
    let call = |label: String| ServiceCheck {
        kind: "http".into(),
        port_label: label,
        ..ServiceCheck::default()
    };
    assert_eq!(run_hook(&task, call("http".into())).await, Ok(()));
    let refused = run_hook(&task, call(port.to_string())).await.unwrap_err();
    assert!(refused.contains("the group has no port"), "{refused}");
}

/// Returns the board of a task whose image has a check with the interval of 30 s.
fn board_with_image_check(timing: &str) -> CheckBoard {
    let sample = SampleTask::changed(json!({"Meta": {"revoada.image-check": timing}}), |_, _| {});
    let mut running = sample.running(1);
    running.image_check = crate::image_check::ImageCheck::parse(&json!({"Test": ["CMD", "up"]}), &Value::Null);
    let mut board = CheckBoard::default();
    board.update(std::slice::from_ref(&sample.task), &[running], &[], &|_| false);
    board
}

fn record(check: &mut ActiveCheck, passes: bool) -> NextRun {
    let outcome = ProbeOutcome {
        status: if passes {
            CheckStatus::Success
        } else {
            CheckStatus::Failure
        },
        output: String::new(),
        status_code: 0,
    };
    check.record(outcome, Duration::ZERO)
}

#[tokio::test]
async fn the_check_of_an_image_fails_only_after_its_retries() {
    let check = &mut board_with_image_check("retries=2").checks[0];
    let verdicts = [false, false, false, true, false, true, false, false].map(|passes| {
        record(check, passes);
        match (check.result.status, check.result.is_failing) {
            (CheckStatus::Success, _) => "healthy",
            (_, false) => "starting",
            (_, true) => "unhealthy",
        }
    });
    assert_eq!(
        verdicts.join(" "),
        "starting starting starting healthy healthy healthy healthy unhealthy"
    );
}

#[tokio::test(start_paused = true)]
async fn extra_tries_neither_use_up_the_retries_nor_delay_the_verdict() {
    let until_unhealthy = async |pause: fn(NextRun) -> Duration| {
        let (check, mut runs) = (&mut board_with_image_check("retries=3").checks[0], 0);
        loop {
            let next = record(check, false);
            runs += 1;
            if check.result.is_failing {
                return (check.started.elapsed().as_secs(), runs);
            }
            tokio::time::advance(pause(next)).await;
        }
    };
    assert_eq!(until_unhealthy(|next| next.earliest).await, (75, 121));
    assert_eq!(
        until_unhealthy(|next| next.latest).await,
        (75, 4),
        "no extra try gets a turn"
    );
}

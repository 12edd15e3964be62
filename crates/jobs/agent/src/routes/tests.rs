//! Requests in, answers out, with one allocation in a temporary folder.

use std::os::unix::fs::symlink;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::{SinkExt as _, StreamExt as _};
use parking_lot::Mutex;
use revoada_core::go_syntax::query_escape;
use revoada_scheduler::TaskPhase;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::*;
use crate::duplex::body_of;
use crate::fixtures::{SampleTask, WAIT_MAX};

struct SampleHost {
    sample: SampleTask,
    phase: Mutex<TaskPhase>,
}

#[async_trait]
impl AllocationHost for SampleHost {
    fn folder(&self) -> PathBuf {
        self.sample.path("")
    }
    fn machine(&self) -> NodeFingerprint {
        NodeFingerprint::default()
    }
    fn allocation(&self, id: WorkId) -> Option<Arc<AllocationContext>> {
        (id == WorkId(1)).then(|| self.sample.task.of.clone())
    }
    fn task_state(&self, _: WorkId, _: &str) -> Option<TaskState> {
        Some(TaskState {
            phase: *self.phase.lock(),
            ..TaskState::default()
        })
    }
    fn has_ended(&self, _: WorkId) -> bool {
        false
    }
    fn running(&self, _: WorkId, _: &str) -> Option<RunningTask> {
        Some(self.sample.running(1))
    }
    fn checks(&self, _: WorkId) -> Vec<CheckResult> {
        Vec::new()
    }
    async fn restart(&self, _: WorkId, task: Option<&str>, all: bool) -> Result<(), String> {
        task.map_or(Ok(()), |task| Err(format!("{task} {all}")))
    }
    async fn signal(&self, _: WorkId, task: Option<&str>, signal: &str) -> Result<(), String> {
        Err(format!("{task:?} {signal}"))
    }
    async fn collect(&self, _: Option<WorkId>) -> Result<(), String> {
        Ok(())
    }
    async fn connect(&self, _: WorkId, port: u16) -> io::Result<Box<dyn ByteStream>> {
        let (near, mut far) = tokio::io::duplex(64);
        tokio::spawn(async move {
            let byte = far.read_u8().await?;
            far.write_all(format!("{port} {}", char::from(byte)).as_bytes()).await
        });
        Ok(Box::new(near))
    }
}

impl SampleHost {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            sample: SampleTask::new(json!({})),
            phase: Mutex::default(),
        })
    }

    fn write(&self, path: &str, text: &str) {
        let file = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.sample.path(path));
        io::Write::write_all(&mut file.unwrap(), text.as_bytes()).unwrap();
    }

    async fn send(self: &Arc<Self>, method: &str, path: &str, body: Body) -> Response {
        let uri = format!("/v1/client/{}", path.replace("ID", &WorkId(1).to_string()));
        let request = Request::builder().method(method).uri(uri).body(body).unwrap();
        route(self.clone(), request)
            .await
            .unwrap_or_else(ClientRefusal::into_answer)
    }

    /// Returns the status and the body of an answer.
    async fn call(self: &Arc<Self>, method: &str, path: &str, body: &'static str) -> String {
        let (head, body) = self.send(method, path, body.into()).await.into_parts();
        let body = timeout(WAIT_MAX, axum::body::to_bytes(body, usize::MAX))
            .await
            .unwrap()
            .unwrap();
        format!("{} {}", head.status.as_u16(), String::from_utf8_lossy(&body))
    }

    async fn json(self: &Arc<Self>, path: &str) -> Value {
        serde_json::from_str(self.call("GET", path, "").await.strip_prefix("200 ").unwrap()).unwrap()
    }

    async fn exec(self: &Arc<Self>, query: &str, command: &[&str]) -> WebSocketStream<DuplexStream> {
        let path = format!(
            "allocation/ID/exec?task=t&{query}&command={}",
            query_escape(&json!(command).to_string())
        );
        let (client, far) = tokio::io::duplex(4_096);
        let (reader, mut writer) = tokio::io::split(far);
        let mut answer = self
            .send("GET", &path, body_of(Box::new(reader)))
            .await
            .into_body()
            .into_data_stream();
        tokio::spawn(async move {
            while let Some(Ok(bytes)) = answer.next().await {
                drop(writer.write_all(&bytes).await);
            }
        });
        WebSocketStream::from_raw_socket(client, Role::Client, None).await
    }
}

/// Sends messages, and returns the output, the errors, and the last two messages.
async fn converse(socket: &mut WebSocketStream<DuplexStream>, messages: &[Value]) -> [String; 4] {
    for message in messages {
        socket.send(Message::text(message.to_string())).await.unwrap();
    }
    let mut seen: [String; 4] = Default::default();
    loop {
        let message = timeout(WAIT_MAX, socket.next()).await.unwrap().unwrap().unwrap();
        if let Message::Close(Some(frame)) = message {
            seen[3] = format!("{} {}", frame.code, frame.reason);
            return seen;
        }
        seen[2] = message.to_string();
        let message: Value = serde_json::from_str(&seen[2]).unwrap();
        for (text, name) in seen.iter_mut().zip(["stdout", "stderr"]) {
            *text +=
                &String::from_utf8(STANDARD.decode(message[name]["data"].as_str().unwrap_or("")).unwrap()).unwrap();
        }
    }
}

#[tokio::test]
async fn files_are_served_except_secrets_and_what_lies_outside() {
    let host = SampleHost::new();
    host.write("t/local/f", "0123456789");
    host.write("t/secrets/s", "secret");
    host.write("../outside", "outside");
    symlink("../secrets", host.sample.path("t/local/hidden")).unwrap();
    symlink(host.sample.top.path(), host.sample.path("t/local/out")).unwrap();
    for (path, expected) in [
        ("cat/ID?path=t/local/f", "200 0123456789"),
        ("readat/ID?path=/t/local/f&offset=2&limit=3", "200 234"),
        ("readat/ID?path=t/local/f&offset=8&limit=-1", "200 89"),
        (
            "stream/ID?path=t/local/f&origin=end&offset=1&follow=false",
            r#"200 {"Data":"OQ==","File":"t/local/f","Offset":10}"#,
        ),
        ("cat/ID?path=/t/executor.out", "200 "),
        (
            "cat/ID?path=t/secrets/s",
            "500 Reading secret file prohibited: t/secrets/s",
        ),
        (
            "cat/ID?path=t/local/hidden/s",
            "500 Reading secret file prohibited: t/local/hidden/s",
        ),
        (
            "ls/ID?path=alloc/../t/private",
            "500 Reading private file prohibited: alloc/../t/private",
        ),
        ("cat/ID?path=../outside", "500 Path escapes the alloc directory"),
        (
            "cat/ID?path=t/local/out/outside",
            "500 Path escapes the alloc directory",
        ),
        ("stat/ID?path=no", "404 stat no: no such file or directory"),
        ("stream/ID?path=no", "400 stat no: no such file or directory"),
        ("cat/ID?path=t", "400 file \"t\" is a directory"),
        ("stat/ID", "400 must provide a file name"),
        ("logs/", "400 must provide a valid alloc id"),
        ("logs/ID?task=x&type=stdout", "400 unknown task name \"x\""),
        (
            "logs/ID?task=t&type=stdout",
            "404 task \"t\" not started yet. No logs available",
        ),
    ] {
        assert_eq!(host.call("GET", &format!("fs/{path}"), "").await, expected, "{path}");
    }
    let (listed, stat) = (
        host.json("fs/ls/ID").await,
        host.json("fs/stat/ID?path=t/local/f").await,
    );
    assert_eq!(
        json!([listed[0]["Name"], listed[1]["IsDir"], stat["Size"]]),
        json!(["alloc", true, 10])
    );
    assert!(stat["FileMode"].as_str().unwrap().starts_with("-rw-"));
}

#[tokio::test]
async fn offsets_count_across_the_files_that_rotation_has_left() {
    let host = SampleHost::new();
    host.write("alloc/logs/t.stdout.9", "abc");
    host.write("alloc/logs/t.stdout.10", "def");
    host.write("t/secrets/s", "secret");
    symlink("../../t/secrets/s", host.sample.path("alloc/logs/t.stdout.11")).unwrap();
    for (query, expected) in [
        ("", "abcdef"),
        ("offset=4", "ef"),
        ("offset=9", ""),
        ("origin=end&offset=4", "cdef"),
        ("origin=end&offset=99", "abcdef"),
    ] {
        let answer = host
            .call("GET", &format!("fs/logs/ID?task=t&type=stdout&plain=True&{query}"), "")
            .await;
        assert_eq!(answer, format!("200 {expected}"), "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_waits_for_the_log_crosses_rotations_and_ends_with_the_task() {
    let host = SampleHost::new();
    let answer = host
        .send("GET", "fs/logs/ID?task=t&type=stderr&follow=1", Body::empty())
        .await;
    let mut frames = answer.into_body().into_data_stream().map(Result::unwrap);
    assert_eq!(frames.next().await.unwrap(), "{}");
    host.write("alloc/logs/t.stderr.0", "a");
    assert_eq!(
        frames.next().await.unwrap(),
        r#"{"Data":"YQ==","File":"alloc/logs/t.stderr.0","Offset":1}"#
    );
    host.write("alloc/logs/t.stderr.0", "b");
    host.write("alloc/logs/t.stderr.1", "c");
    std::fs::remove_file(host.sample.path("alloc/logs/t.stderr.0")).unwrap();
    *host.phase.lock() = TaskPhase::Dead;
    assert_eq!(
        frames.next().await.unwrap(),
        r#"{"Data":"Yg==","File":"alloc/logs/t.stderr.0","Offset":2}"#
    );
    assert_eq!(
        frames.next().await.unwrap(),
        r#"{"Data":"Yw==","File":"alloc/logs/t.stderr.1","Offset":1}"#
    );
    assert!(frames.next().await.is_none());
}

#[tokio::test]
async fn requests_about_an_allocation_reach_the_agent() {
    let host = SampleHost::new();
    for (method, path, body, expected) in [
        ("PUT", "restart", "", r#"200 {"Index":0}"#),
        ("POST", "restart", r#"{"TaskName":"x","AllTasks":true}"#, "500 x true"),
        ("PUT", "signal", r#"{"Task":"","Signal":"SIGHUP"}"#, "500 None SIGHUP"),
        ("PUT", "signal", "", "400 Failed to decode body: Request body is empty"),
        ("GET", "signal", "", "405 Invalid method"),
        ("GET", "checks", "", "200 null"),
        ("GET", "gc", "", "200 "),
        ("POST", "connect?port=80", "x", "200 80 x"),
    ] {
        assert_eq!(
            host.call(method, &format!("allocation/ID/{path}"), body).await,
            expected
        );
    }
    let (task, machine) = tokio::join!(host.json("allocation/ID/stats"), host.json("stats"));
    assert_eq!(task["Tasks"]["t"]["ResourceUsage"]["MemoryStats"]["RSS"], 4_096);
    assert!(machine["Memory"]["Used"].as_u64() > Some(0) && machine["DiskStats"][0]["Size"].is_u64());
    assert_eq!(machine["CPU"][0]["CPU"], "cpu0");
}

#[tokio::test]
async fn exec_carries_input_output_and_the_exit_code() {
    let host = SampleHost::new();
    let mut socket = host
        .exec(
            "ws_handshake=true",
            &["sh", "-c", "cat; yes | head -c 200000; echo bad >&2; exit 3"],
        )
        .await;
    let messages = [
        json!({"version": 1, "auth_token": ""}),
        json!({}),
        json!({"stdin": {"data": "aGk="}}),
        json!({"stdin": {"close": true}}),
    ];
    let [output, rest @ ..] = converse(&mut socket, &messages).await;
    assert_eq!((&output[..4], output.len()), ("hiy\n", 200_002));
    assert_eq!(rest, ["bad\n", r#"{"exited":true,"result":{"exit_code":3}}"#, "1000 "]);
    let refused = converse(&mut host.exec("", &["./absent"]).await, &[]).await;
    assert!(refused[3].starts_with("1011 failed to start command"), "{refused:?}");
}

#[tokio::test]
async fn exec_gives_a_controlling_terminal_of_the_clients_size() {
    let host = SampleHost::new();
    let mut socket = host
        .exec("tty=true", &["sh", "-c", "read line; stty size < /dev/tty"])
        .await;
    let seen = converse(
        &mut socket,
        &[
            json!({"tty_size": {"height": 31, "width": 99}}),
            json!({"stdin": {"data": "Cg=="}}),
        ],
    )
    .await;
    assert_eq!(seen, ["\r\n31 99\r\n", "", r#"{"exited":true,"result":{}}"#, "1000 "]);
}

#[tokio::test]
async fn a_terminal_has_its_size_before_the_first_message() {
    let host = SampleHost::new();
    let mut socket = host.exec("tty=true&height=40&width=0", &["stty", "size"]).await;
    assert_eq!(converse(&mut socket, &[]).await[0], "40 80\r\n");
}

#[tokio::test]
async fn a_command_and_its_detached_children_are_killed_when_the_client_leaves() {
    let host = SampleHost::new();
    let fifo = host.sample.path("t/alive");
    rustix::fs::mknodat(
        rustix::fs::CWD,
        &fifo,
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RWXU,
        0,
    )
    .unwrap();
    let mut alive = tokio::net::unix::pipe::OpenOptions::new().open_receiver(&fifo).unwrap();
    let script = "exec 3> alive; env -i sleep 60 & setsid sh -c 'echo up; read never < alive' & wait";
    let mut socket = host.exec("", &["sh", "-c", script]).await;
    timeout(WAIT_MAX, socket.next()).await.unwrap();
    drop(socket);
    assert_eq!(timeout(WAIT_MAX, alive.read(&mut [0])).await.unwrap().unwrap(), 0);
}

//! The routes of the logs of Pods, and of commands in them.
//!
//! Only a backend that runs containers supports them, so it brings these routes, and the native API does not know them.
//! They are for operators, as all of the native API is. Rejected: another method in the trait of all backends, which
//! one of eight could implement.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Query, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Extension, Router};
use bytes::{Bytes, BytesMut};
use futures::{SinkExt as _, StreamExt as _, stream};
use hyper_util::rt::TokioIo;
use revoada_api::{Failure, NativeCaller};
use revoada_bridges::containers::SupervisedSystemdBackend;
use revoada_bridges::containers::attach::{AttachError, ExecOptions, LogOptions, StandardStreams};
use revoada_core::access::{AccessRequest, AccessVerb};
use revoada_core::error::ErrorKind;
use revoada_core::resource::ResourceRef;
use revoada_store::StoreError;
use revoada_store::access::CallerStanding;
use revoada_store::audit::AuditTrail;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::process::{ChildStderr, ChildStdin, ChildStdout};
use tokio::time::{MissedTickBehavior, interval};

use super::machine::MachineBackend;
use crate::pods::EXEC_PROTOCOL;
use crate::pods::wire::{CHUNK_BYTES, Message, messages};

/// The Pods of the machine, where this node serves them.
type MachinePods = Arc<MachineBackend<SupervisedSystemdBackend>>;

/// Interval of empty messages to the caller of a command, which detect that the caller has disconnected.
const CALLER_PING_INTERVAL: Duration = Duration::from_secs(1);

/// `GET /v1/pods/{name}/logs` and, by upgrade, `GET /v1/pods/{name}/exec`.
pub(crate) fn routes(pods: MachinePods) -> Router {
    Router::new()
        .route("/v1/pods/{name}/logs", get(logs))
        .route("/v1/pods/{name}/exec", get(exec))
        .with_state(pods)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LogsParameters {
    #[serde(default)]
    namespace: String,
    container: Option<String>,
    #[serde(default)]
    follow: bool,
    tail: Option<usize>,
    #[serde(default)]
    timestamps: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExecParameters {
    #[serde(default)]
    namespace: String,
    container: Option<String>,
    /// The command's words, as a list in JSON.
    command: String,
    /// The caller sends input for the command.
    #[serde(default)]
    stdin: bool,
}

fn pod(name: String, namespace: String) -> ResourceRef {
    ResourceRef {
        group: String::new(),
        kind: "Pod".to_owned(),
        namespace,
        name,
    }
}

fn refused(error: &AttachError) -> Failure {
    let kind = match error {
        AttachError::NoContainers { .. } | AttachError::NoSuchContainer { .. } => ErrorKind::NotFound,
        AttachError::Which { .. } => ErrorKind::Invalid,
        AttachError::Refused { .. } | AttachError::Engine { .. } => ErrorKind::Unavailable,
    };
    Failure::of(kind, error)
}

/// Refuses a caller without the permission. The future resolves when the caller loses it.
async fn allow(
    NativeCaller(caller): &NativeCaller,
    verb: AccessVerb,
    resource: &'static str,
    pod: &ResourceRef,
) -> Result<impl Future<Output = StoreError> + Send + use<>, Failure> {
    let (caller, pod) = (caller.clone(), pod.clone());
    let decide = move |standing: &CallerStanding| {
        standing.require(&AccessRequest {
            verb,
            group: "",
            resource,
            namespace: &pod.namespace,
            name: &pod.name,
        })
    };
    caller.check(&decide).await?;
    Ok(async move { caller.lost(decide).await })
}

/// Records the request in the audit log; if the log of `audit: true` fails, the request is refused.
async fn write_down(
    audit: &AuditTrail,
    NativeCaller(caller): &NativeCaller,
    verb: &'static str,
    pod: &ResourceRef,
) -> Result<(), Failure> {
    let written = audit.asked(caller, verb, pod.to_string()).await;
    written.map_err(|failed| {
        let message = "the request is refused, because the audit log cannot record it";
        Failure::because(ErrorKind::Unavailable, message, &failed)
    })
}

async fn logs(
    State(pods): State<MachinePods>,
    caller: NativeCaller,
    Extension(audit): Extension<AuditTrail>,
    Path(name): Path<String>,
    Query(wanted): Query<LogsParameters>,
) -> Result<Response, Failure> {
    let pod = pod(name, wanted.namespace);
    let revoked = allow(&caller, AccessVerb::Get, "pods/log", &pod).await?;
    if audit.is_full() {
        write_down(&audit, &caller, "logs", &pod).await?;
    }
    let containers = pods.here()?.containers();
    let options = LogOptions {
        follow: wanted.follow,
        tail: wanted.tail,
        timestamps: wanted.timestamps,
    };
    let session = containers.logs(&pod, wanted.container.as_deref(), options, StandardStreams::Piped);
    let mut session = session.await.map_err(|error| refused(&error))?;
    let streams = (session.stdout(), session.stderr());
    // The session is held as long as it is read: dropping it ends it.
    let text = stream::try_unfold((streams, session), |((mut stdout, mut stderr), session)| async move {
        let (mut out, mut errors) = (BytesMut::new(), BytesMut::new());
        while stdout.is_some() || stderr.is_some() {
            let read = tokio::select! {
                read = chunk(&mut stdout, &mut out), if stdout.is_some() => read,
                read = chunk(&mut stderr, &mut errors), if stderr.is_some() => read,
            };
            if let Some(bytes) = read {
                return Ok(Some((bytes, ((stdout, stderr), session))));
            }
        }
        // The output that was sent cannot be taken back; a body that ends with an error shows that it is incomplete.
        match session.ended().await {
            Ok(0) => Ok(None),
            Ok(code) => Err(io::Error::other(format!("the log ended with code {code}"))),
            Err(error) => Err(io::Error::other(error)),
        }
    });
    let kind = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
    Ok((kind, Body::from_stream(text.take_until(revoked))).into_response())
}

async fn exec(
    State(pods): State<MachinePods>,
    caller: NativeCaller,
    Extension(audit): Extension<AuditTrail>,
    Path(name): Path<String>,
    Query(wanted): Query<ExecParameters>,
    mut request: Request,
) -> Result<Response, Failure> {
    let pod = pod(name, wanted.namespace);
    let revoked = allow(&caller, AccessVerb::Create, "pods/exec", &pod).await?;
    write_down(&audit, &caller, "exec", &pod).await?;
    let command: Vec<String> = serde_json::from_str(&wanted.command)
        .map_err(|error| Failure::because(ErrorKind::Invalid, "the command is not a list of words", &error))?;
    let asked = request
        .headers()
        .get(header::UPGRADE)
        .map(|protocol| protocol.as_bytes());
    if asked != Some(EXEC_PROTOCOL.as_bytes()) {
        return Err(Failure::invalid(format!(
            "request a connection to the command with the header `upgrade: {EXEC_PROTOCOL}`"
        )));
    }
    let Some(upgrade) = request.extensions_mut().remove::<hyper::upgrade::OnUpgrade>() else {
        let message = "this connection cannot be upgraded";
        return Err(Failure::new(ErrorKind::Unsupported, message));
    };
    let containers = pods.here()?.containers();
    let options = ExecOptions {
        streams: StandardStreams::Piped,
        stdin: wanted.stdin,
        tty: false,
    };
    let session = containers.exec(&pod, wanted.container.as_deref(), &command, options);
    let mut session = session.await.map_err(|error| refused(&error))?;
    tokio::spawn(async move {
        let streams = CommandStreams {
            stdin: session.stdin(),
            stdout: session.stdout(),
            stderr: session.stderr(),
        };
        let ended = async { session.ended().await.map_err(|error| error.to_string()) };
        match upgrade.await {
            Ok(connection) => tokio::select! {
                () = copy_streams(streams, ended, TokioIo::new(connection)) => {}
                error = revoked => tracing::info!(%error, "stopped a command in a Pod"),
            },
            Err(error) => tracing::debug!(%error, "a connection was not upgraded to a command's"),
        }
    });
    let headers = [(header::CONNECTION, "upgrade"), (header::UPGRADE, EXEC_PROTOCOL)];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

/// The streams of a command.
struct CommandStreams {
    stdin: Option<ChildStdin>,
    stdout: Option<ChildStdout>,
    stderr: Option<ChildStderr>,
}

/// Copies the streams between a command and its caller, until either has ended. `ended` gives the command's exit code,
/// and ends the command when it is dropped.
async fn copy_streams(
    streams: CommandStreams,
    ended: impl Future<Output = Result<i32, String>>,
    connection: impl AsyncRead + AsyncWrite,
) {
    let (mut sink, mut received) = messages(connection).split();
    let CommandStreams {
        mut stdin,
        mut stdout,
        mut stderr,
    } = streams;
    let input = async {
        while let Some(Ok(message)) = received.next().await {
            match Message::decode(message.freeze()) {
                Ok(Message::Input(bytes)) => {
                    // A command that reads no more has closed it; its output still comes.
                    if let Some(open) = &mut stdin
                        && open.write_all(&bytes).await.is_err()
                    {
                        stdin = None;
                    }
                }
                Ok(Message::EndOfInput) => stdin = None,
                Ok(_) | Err(_) => return,
            }
        }
    };
    let output = async {
        let (mut out, mut errors) = (BytesMut::new(), BytesMut::new());
        let mut ended = pin!(ended);
        // While a command does not read its input, nobody reads from the connection, and only a write shows that the
        // caller has disconnected.
        let mut asks = interval(CALLER_PING_INTERVAL);
        asks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let message = tokio::select! {
                read = chunk(&mut stdout, &mut out), if stdout.is_some() => read.map(Message::Output),
                read = chunk(&mut stderr, &mut errors), if stderr.is_some() => read.map(Message::Errors),
                ended = &mut ended, if stdout.is_none() && stderr.is_none() => {
                    let last = ended.map_or_else(Message::Failed, Message::Ended);
                    // The caller may have disconnected.
                    let _ = sink.send(last.encode()).await;
                    let _ = sink.close().await;
                    return;
                }
                _ = asks.tick() => Some(Message::Output(Bytes::new())),
            };
            if let Some(message) = message
                && sink.send(message.encode()).await.is_err()
            {
                return;
            }
        }
    };
    tokio::select! {
        // The command has ended, or the caller has disconnected.
        () = output => {}
        // The caller has disconnected, which ends the command.
        () = input => {}
    }
}

/// The next bytes of a stream, which becomes `None` at its end.
async fn chunk<R: AsyncRead + Unpin>(stream: &mut Option<R>, buffer: &mut BytesMut) -> Option<Bytes> {
    let open = stream.as_mut()?;
    buffer.reserve(CHUNK_BYTES);
    match open.read_buf(buffer).await {
        Ok(count) if count > 0 => Some(buffer.split().freeze()),
        Ok(_) | Err(_) => {
            *stream = None;
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use revoada_core::declaration::BackendKind;
    use revoada_store::MemoryBackend;
    use revoada_store::access::testing;
    use revoada_store::audit::AuditLog;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(30);

    async fn run_script(script: &str, connection: tokio::io::DuplexStream) {
        let mut command = tokio::process::Command::new("sh");
        command.args(["-c", script]).kill_on_drop(true);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut command = command.spawn().unwrap();
        let streams = CommandStreams {
            stdin: command.stdin.take(),
            stdout: command.stdout.take(),
            stderr: command.stderr.take(),
        };
        let ended = async move { Ok(command.wait().await.unwrap().code().unwrap()) };
        copy_streams(streams, ended, connection).await;
    }

    #[tokio::test]
    async fn a_command_receives_stdin_and_returns_stdout_stderr_and_its_exit_code() {
        let (here, there) = tokio::io::duplex(1 << 16);
        let running = tokio::spawn(run_script("cat; echo no >&2; exit 7", there));
        let mut caller = messages(here);
        for message in [Message::Input("words".into()), Message::EndOfInput] {
            caller.send(message.encode()).await.unwrap();
        }
        let (mut out, mut errors, mut code) = (Vec::new(), Vec::new(), None);
        while let Some(message) = caller.next().await {
            match Message::decode(message.unwrap().freeze()).unwrap() {
                Message::Output(bytes) => out.extend(bytes),
                Message::Errors(bytes) => errors.extend(bytes),
                Message::Ended(ended) => code = Some(ended),
                other => panic!("{other:?}"),
            }
        }
        assert_eq!((&*out, &*errors, code), (&b"words"[..], &b"no\n"[..], Some(7)));
        running.await.unwrap();
    }

    #[tokio::test]
    async fn a_command_ends_when_its_caller_has_gone() {
        let (here, there) = tokio::io::duplex(1 << 16);
        let running = tokio::spawn(run_script("cat", there));
        drop(here);
        tokio::time::timeout(PATIENCE, running).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_command_that_reads_nothing_ends_when_its_caller_has_gone() {
        let (here, there) = tokio::io::duplex(1 << 16);
        let running = tokio::spawn(run_script("exec sleep 1000", there));
        let mut caller = messages(here);
        // More than the pipe to the command holds, so that the rest waits.
        for _ in 0..8 {
            let message = Message::Input(vec![b'a'; 32 * 1024].into());
            let sent = tokio::time::timeout(Duration::from_secs(1), caller.send(message.encode()));
            if sent.await.is_err() {
                break;
            }
        }
        drop(caller);
        tokio::time::timeout(PATIENCE, running).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn logs_and_exec_requests_are_audited_in_order_before_they_run_and_without_the_command() {
        let folder = tempfile::tempdir().unwrap();
        let lock = folder.path().join("machine.lock");
        // Another node serves the machine, so both requests fail here, before they reach a container.
        let held = std::fs::File::create(&lock).unwrap();
        held.lock().unwrap();
        let never = Box::new(|| -> futures::future::BoxFuture<'static, _> { Box::pin(std::future::pending()) });
        let pods = MachineBackend::open(BackendKind::SupervisedSystemd, &lock, "node-2", true, never);
        let path = folder.path().join("audit.log");
        let log = AuditLog::open(&path, Arc::new(|| 7)).unwrap();
        let pods: MachinePods = Arc::new(pods.await.unwrap());
        let caller = || NativeCaller(revoada_store::access::AuthenticatedCaller::local(7));
        let audit = AuditTrail::new(log, &testing::backends(Arc::new(MemoryBackend::new())).access);
        let audited = || Extension(audit.clone());
        let name = || Path("web".to_owned());
        let records = || -> Vec<String> {
            let written = std::fs::read_to_string(&path).unwrap();
            let summary = |line: &str| {
                let record: serde_json::Value = serde_json::from_str(line).unwrap();
                let text = |field: &str| record[field].as_str().unwrap().to_owned();
                format!("{} {} {}", record["sequence"], text("verb"), text("outcome"))
            };
            written.lines().map(summary).collect()
        };
        let wanted = LogsParameters {
            namespace: "a".to_owned(),
            container: None,
            follow: false,
            tail: None,
            timestamps: false,
        };
        let refused = logs(State(Arc::clone(&pods)), caller(), audited(), name(), Query(wanted)).await;
        refused.unwrap_err();
        assert_eq!(records(), ["1 open ok", "2 logs asked"]);
        let wanted = ExecParameters {
            namespace: String::new(),
            container: None,
            command: r#"["secret"]"#.to_owned(),
            stdin: false,
        };
        let refused = exec(
            State(pods),
            caller(),
            audited(),
            name(),
            Query(wanted),
            Request::default(),
        )
        .await;
        refused.unwrap_err();
        assert_eq!(records(), ["1 open ok", "2 logs asked", "3 exec asked"]);
        let written = std::fs::read_to_string(path).unwrap();
        for line in [
            r#""who":"uid 7","address":"uid 7","api":"control-socket","verb":"logs","reference":"Pod a/web""#,
            r#""verb":"exec","reference":"Pod web""#,
        ] {
            assert!(written.contains(line), "{written}");
        }
        assert!(!written.contains("secret"));
    }
}

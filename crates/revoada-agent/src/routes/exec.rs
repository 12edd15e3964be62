//! `alloc exec`: a command in a task, whose input and output travel as JSON in the messages of a WebSocket.
//!
//! Input and output flow independently, and each waits for its reader. The command is killed when the client leaves.

use std::io;
use std::os::fd::OwnedFd;
use std::process::Stdio;

use axum::body::Body;
use axum::response::IntoResponse as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::stream::{BoxStream, SplitSink, SplitStream};
use futures::{SinkExt as _, StreamExt as _};
use rustix::pty::{self, OpenptFlags};
use rustix::termios::{Winsize, tcsetwinsize};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::net::unix::pipe;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use super::AllocationHost;
use super::limits::{
    EXEC_BYTES_AFTER_EXIT_MAX, EXEC_CLOSE_TIME_MAX, EXEC_HEARTBEAT, EXEC_MESSAGE_BYTES_MAX, FRAME_BYTES_MAX,
    REQUEST_TIME_MAX,
};
use super::request::{ClientAnswer, ClientQuery, ClientRefusal};
use crate::driver::{CommandLine, RunningTask};
use crate::duplex::{BodyDuplex, stream_of};
use crate::subprocess::{OUTPUT_AFTER_EXIT, OutputPipe, SessionLeader};
use crate::task::AllocationContext;

/// The longest reason in a close frame (RFC 6455, section 5.5).
const REASON_BYTES_MAX: usize = 123;
/// The character that ends the input of a terminal.
const END_OF_INPUT: u8 = 4;

type ClientSink = SplitSink<WebSocketStream<DuplexStream>, Message>;
type ClientMessages = SplitStream<WebSocketStream<DuplexStream>>;
/// Pieces of output, each with the name of its stream. An empty one ends that stream.
type CommandOutput = BoxStream<'static, (&'static str, Vec<u8>)>;

/// A request for a command.
struct ExecRequest {
    /// The task, or the reason why it takes no command.
    task: Result<RunningTask, String>,
    command: Vec<String>,
    tty: bool,
    /// The first message has the client's token, which the leader has dealt with.
    has_handshake: bool,
}

pub(super) fn answer(
    host: &dyn AllocationHost,
    of: &AllocationContext,
    query: &ClientQuery,
    body: Body,
) -> ClientAnswer {
    let command = serde_json::from_str(query.text("command").unwrap_or("[]"));
    let request = ExecRequest {
        task: running_task(host, of, query.text("task").unwrap_or_default()),
        command: command
            .map_err(|error| ClientRefusal::invalid(format!("failed to parse command as a JSON list: {error}")))?,
        tty: query.flag("tty", false)?,
        has_handshake: query.flag("ws_handshake", false)?,
    };
    let BodyDuplex {
        stream,
        outgoing: answer,
    } = stream_of(body);
    tokio::spawn(serve(stream, request));
    Ok(answer.into_response())
}

fn running_task(host: &dyn AllocationHost, of: &AllocationContext, name: &str) -> Result<RunningTask, String> {
    if name.is_empty() {
        return Err("must provide task name".into());
    }
    if !of.group.tasks.iter().any(|task| task.name == name) {
        return Err(format!("unknown task name {name:?}"));
    }
    host.running(of.allocation.id, name)
        .ok_or_else(|| format!("task {name:?} is not running."))
}

async fn serve(stream: DuplexStream, request: ExecRequest) {
    let limits = WebSocketConfig::default()
        .max_message_size(Some(EXEC_MESSAGE_BYTES_MAX))
        .max_frame_size(Some(EXEC_MESSAGE_BYTES_MAX));
    let (mut sink, mut messages) = WebSocketStream::from_raw_socket(stream, Role::Server, Some(limits))
        .await
        .split();
    let (code, reason) = match run(request, &mut sink, &mut messages).await {
        Ok(()) => (CloseCode::Normal, String::new()),
        Err(reason) => (CloseCode::Error, reason),
    };
    let reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].into();
    let close = async {
        drop(sink.send(Message::Close(Some(CloseFrame { code, reason }))).await);
        while let Some(Ok(_)) = messages.next().await {}
    };
    drop(timeout(EXEC_CLOSE_TIME_MAX, close).await);
}

async fn run(request: ExecRequest, sink: &mut ClientSink, messages: &mut ClientMessages) -> Result<(), String> {
    if request.has_handshake {
        let first = timeout(REQUEST_TIME_MAX, receive(messages)).await;
        first
            .map_err(|_| "the client sent no handshake message")??
            .ok_or("the client disconnected")?;
    }
    let task = request.task?;
    if request.command.is_empty() {
        return Err("command is not present".into());
    }
    let line = task.driver.exec(&task, &request.command, request.tty).await?;
    let started = if request.tty {
        start_on_terminal(&line)
    } else {
        start_on_pipes(&line)
    };
    let (program, input, output) = started.map_err(|error| format!("failed to start command: {error}"))?;
    tokio::select! {
        ended = forward_output(program, output, sink) => ended,
        left = forward_input(messages, input, request.tty) => left,
    }
}

fn start_on_pipes(line: &CommandLine) -> io::Result<(SessionLeader, pipe::Sender, CommandOutput)> {
    let (its_input, input) = io::pipe()?;
    let (output, errors) = (OutputPipe::open()?, OutputPipe::open()?);
    let streams = [its_input.into(), output.writer.into(), errors.writer.into()];
    let program = SessionLeader::start(line, streams, false)?;
    let both = futures::stream::select(pieces("stdout", output.reader), pieces("stderr", errors.reader));
    Ok((program, pipe::Sender::from_owned_fd(input.into())?, both.boxed()))
}

fn start_on_terminal(line: &CommandLine) -> io::Result<(SessionLeader, pipe::Sender, CommandOutput)> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let ours = pty::openpt(flags)?;
    pty::unlockpt(&ours)?;
    let theirs: OwnedFd = pty::ioctl_tiocgptpeer(&ours, flags)?;
    resize(&ours, &Value::Null);
    rustix::io::ioctl_fionbio(&ours, true)?;
    let streams = [theirs.try_clone()?, theirs.try_clone()?, theirs].map(Stdio::from);
    let program = SessionLeader::start(line, streams, true)?;
    let output = pieces("stdout", pipe::Receiver::from_owned_fd_unchecked(ours.try_clone()?)?);
    Ok((program, pipe::Sender::from_owned_fd_unchecked(ours)?, output))
}

fn resize(terminal: &dyn std::os::fd::AsFd, size: &Value) {
    let cells = |name: &str, default| {
        size[name]
            .as_u64()
            .and_then(|cells| cells.try_into().ok())
            .unwrap_or(default)
    };
    let size = Winsize {
        ws_row: cells("height", 24),
        ws_col: cells("width", 80),
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    // Pipes have no size.
    tcsetwinsize(terminal, size).ok();
}

fn pieces(name: &'static str, reader: pipe::Receiver) -> CommandOutput {
    futures::stream::unfold(Some(reader), move |reader| async move {
        let (mut reader, mut piece) = (reader?, Vec::with_capacity(FRAME_BYTES_MAX));
        // A terminal ends with an error.
        let has_more = reader.read_buf(&mut piece).await.is_ok_and(|count| count > 0);
        Some(((name, piece), has_more.then_some(reader)))
    })
    .boxed()
}

/// Returns the client's next message; none once it has left.
async fn receive(messages: &mut ClientMessages) -> Result<Option<Value>, String> {
    loop {
        match messages.next().await.transpose().map_err(|error| error.to_string())? {
            None | Some(Message::Close(_)) => return Ok(None),
            Some(message @ (Message::Text(_) | Message::Binary(_))) => {
                return serde_json::from_slice(&message.into_data())
                    .map(Some)
                    .map_err(|error| format!("invalid message: {error}"));
            }
            Some(_) => {}
        }
    }
}

/// Passes on input and sizes until the client leaves.
async fn forward_input(messages: &mut ClientMessages, input: pipe::Sender, tty: bool) -> Result<(), String> {
    let mut input = Some(input);
    while let Some(message) = receive(messages).await? {
        let Some(writer) = &mut input else { continue };
        if message["tty_size"].is_object() {
            resize(writer, &message["tty_size"]);
        }
        let data = STANDARD.decode(message["stdin"]["data"].as_str().unwrap_or_default());
        let mut data = data.map_err(|error| format!("invalid input: {error}"))?;
        let closes = message["stdin"]["close"] == true;
        data.extend((closes && tty).then_some(END_OF_INPUT));
        if writer.write_all(&data).await.is_err() || closes && !tty {
            input = None;
        }
    }
    Ok(())
}

async fn send(sink: &mut ClientSink, message: Value) -> Result<(), String> {
    sink.send(Message::text(message.to_string()))
        .await
        .map_err(|error| error.to_string())
}

fn output_json(name: &str, piece: &[u8]) -> Value {
    match piece {
        [] => json!({name: {"close": true}}),
        _ => json!({name: {"data": STANDARD.encode(piece)}}),
    }
}

/// Passes on the output, and then the exit code.
async fn forward_output(
    mut program: SessionLeader,
    output: CommandOutput,
    sink: &mut ClientSink,
) -> Result<(), String> {
    let mut output = output.fuse();
    let code = loop {
        tokio::select! {
            code = program.wait() => break code.map_err(|error| error.to_string())?,
            Some((name, piece)) = output.next() => send(sink, output_json(name, &piece)).await?,
            () = sleep(EXEC_HEARTBEAT) => send(sink, json!({})).await?,
        }
    };
    // Only the time without output counts, since a slow client must get all of it.
    let (mut patience, mut late_bytes) = (OUTPUT_AFTER_EXIT, 0);
    while late_bytes < EXEC_BYTES_AFTER_EXIT_MAX && !patience.is_zero() {
        let asked = tokio::time::Instant::now();
        let Ok(Some((name, piece))) = timeout(patience, output.next()).await else {
            break;
        };
        patience = patience.saturating_sub(asked.elapsed());
        late_bytes += piece.len();
        send(sink, output_json(name, &piece)).await?;
    }
    let result = if code == 0 {
        json!({})
    } else {
        json!({"exit_code": code})
    };
    send(sink, json!({"exited": true, "result": result})).await
}

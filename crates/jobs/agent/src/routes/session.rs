//! A command whose input and output travel as JSON in the messages of a WebSocket, in the format of `nomad alloc exec`.
//!
//! Input and output flow independently, and each waits for its reader.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::{BoxStream, SplitSink, SplitStream};
use futures::{SinkExt as _, StreamExt as _};
use rustix::pty::{self, OpenptFlags};
use rustix::termios::{Winsize, tcsetwinsize};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::net::unix::pipe;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use super::limits::{
    EXEC_BYTES_AFTER_EXIT_MAX, EXEC_CLOSE_TIME_MAX, EXEC_HEARTBEAT, EXEC_MESSAGE_BYTES_MAX, FRAME_BYTES_MAX,
    REQUEST_TIME_MAX,
};
use crate::driver::{CommandLine, ContainerControl};
use crate::signals;
use crate::subprocess::{self, OUTPUT_AFTER_EXIT, OutputPipe, SessionLeader};

/// The longest reason in a close frame (RFC 6455, section 5.5).
const REASON_BYTES_MAX: usize = 123;
/// The character that ends the input of a terminal.
const END_OF_INPUT: u8 = 4;
/// Time between two heartbeats while no command runs. Only a write shows then that the client has left.
const WAITING_HEARTBEAT: Duration = Duration::from_secs(1);
/// Time for a container to exit after a signal. As process 1, a program without a handler ignores it.
const STOP_TIME: Duration = Duration::from_secs(5);

type ClientSink = SplitSink<WebSocketStream<DuplexStream>, Message>;
type ClientMessages = SplitStream<WebSocketStream<DuplexStream>>;
/// Pieces of output, each with the name of its stream. An empty one ends that stream.
type CommandOutput = BoxStream<'static, (&'static str, Vec<u8>)>;

/// The size of a terminal, in characters. A side of 0 is unknown.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(default)]
pub(super) struct TerminalSize {
    pub height: u16,
    pub width: u16,
}

impl TerminalSize {
    fn apply(self, terminal: &dyn AsFd) {
        let or = |cells: u16, default| if cells == 0 { default } else { cells };
        let size = Winsize {
            ws_row: or(self.height, 24),
            ws_col: or(self.width, 80),
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        // Pipes have no size.
        tcsetwinsize(terminal, size).ok();
    }
}

/// A command that runs. Dropping it kills the command.
pub(super) struct StartedCommand {
    program: SessionLeader,
    /// None once it is closed.
    input: Option<pipe::Sender>,
    output: CommandOutput,
    has_terminal: bool,
}

impl StartedCommand {
    /// Starts a command on a terminal of this size, or else on pipes.
    pub fn start(line: &CommandLine, terminal: Option<TerminalSize>) -> Result<Self, String> {
        let started = terminal.map_or_else(|| Self::on_pipes(line), |size| Self::on_terminal(line, size));
        started.map_err(|error| format!("failed to start command: {error}"))
    }

    pub const fn has_terminal(&self) -> bool {
        self.has_terminal
    }

    /// Shows each piece of its output to `watch`, before that is sent.
    pub fn watch_output(&mut self, mut watch: impl FnMut(&'static str, &[u8]) + Send + 'static) {
        let output = std::mem::replace(&mut self.output, futures::stream::empty().boxed());
        let watched = output.inspect(move |(name, piece)| watch(name, piece));
        // Each connection reads it, also after its end.
        self.output = watched.fuse().boxed();
    }

    fn on_pipes(line: &CommandLine) -> io::Result<Self> {
        let (its_input, input) = io::pipe()?;
        let (output, errors) = (OutputPipe::open()?, OutputPipe::open()?);
        let streams = [its_input.into(), output.writer.into(), errors.writer.into()];
        Ok(Self {
            program: SessionLeader::start(line, streams, false)?,
            input: Some(pipe::Sender::from_owned_fd(input.into())?),
            output: futures::stream::select(pieces("stdout", output.reader), pieces("stderr", errors.reader)).boxed(),
            has_terminal: false,
        })
    }

    fn on_terminal(line: &CommandLine, size: TerminalSize) -> io::Result<Self> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let ours = pty::openpt(flags)?;
        pty::unlockpt(&ours)?;
        let theirs: OwnedFd = pty::ioctl_tiocgptpeer(&ours, flags)?;
        size.apply(&ours);
        rustix::io::ioctl_fionbio(&ours, true)?;
        let streams = [theirs.try_clone()?, theirs.try_clone()?, theirs].map(Stdio::from);
        Ok(Self {
            program: SessionLeader::start(line, streams, true)?,
            output: pieces("stdout", pipe::Receiver::from_owned_fd_unchecked(ours.try_clone()?)?),
            input: Some(pipe::Sender::from_owned_fd_unchecked(ours)?),
            has_terminal: true,
        })
    }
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

/// The input that a client has sent.
#[derive(Clone, Copy, Default)]
pub(super) struct ReceivedInput {
    /// The number of its messages with input that were passed on whole.
    pub messages: u64,
    /// It has sent a signal, so it wants the command to end.
    pub has_signal: bool,
}

/// The connection to the client of a command.
pub(super) struct CommandSession {
    pub input: ReceivedInput,
    sink: ClientSink,
    messages: ClientMessages,
}

impl CommandSession {
    /// Takes a WebSocket whose handshake is done.
    pub async fn open(stream: DuplexStream) -> Self {
        let limits = WebSocketConfig::default()
            .max_message_size(Some(EXEC_MESSAGE_BYTES_MAX))
            .max_frame_size(Some(EXEC_MESSAGE_BYTES_MAX));
        let (sink, messages) = WebSocketStream::from_raw_socket(stream, Role::Server, Some(limits))
            .await
            .split();
        let input = ReceivedInput::default();
        Self { input, sink, messages }
    }

    /// Waits for the client's first message.
    pub async fn first_message(&mut self) -> Result<Value, String> {
        let first = timeout(REQUEST_TIME_MAX, receive(&mut self.messages)).await;
        let first = first.map_err(|_| "the client sent no handshake message")??;
        first.ok_or_else(|| "the client disconnected".to_owned())
    }

    pub async fn send(&mut self, message: Value) -> Result<(), String> {
        send(&mut self.sink, message).await
    }

    /// Sends heartbeats and `notes` until `work` is done, or until the client has left.
    pub async fn wait_for<T>(
        &mut self,
        work: &mut BoxFuture<'_, T>,
        mut notes: BoxStream<'_, String>,
    ) -> Result<T, String> {
        loop {
            let message = tokio::select! {
                biased;
                Some(note) = notes.next() => json!({"note": note}),
                done = &mut *work => return Ok(done),
                () = sleep(WAITING_HEARTBEAT) => json!({}),
            };
            self.send(message).await?;
        }
    }

    /// Connects the client to a command. Returns the exit code; none if the client has left first, or has sent a signal
    /// that no `container` takes.
    pub async fn attach(
        &mut self,
        command: &mut StartedCommand,
        container: Option<&ContainerControl>,
    ) -> Result<Option<i32>, String> {
        tokio::select! {
            ended = forward_output(&mut command.program, &mut command.output, &mut self.sink) => ended.map(Some),
            left = forward_input(&mut self.messages, &mut self.input, &mut command.input, command.has_terminal, container) => {
                left.map(|()| None)
            }
        }
    }

    /// Sends the exit code or the reason why there is none, and closes the connection.
    pub async fn finish(mut self, outcome: Result<Option<i32>, String>) {
        if let Ok(Some(code)) = outcome {
            let result = if code == 0 {
                json!({})
            } else {
                json!({"exit_code": code})
            };
            drop(self.send(json!({"exited": true, "result": result})).await);
        }
        let (code, reason) = match outcome {
            Ok(_) => (CloseCode::Normal, String::new()),
            Err(reason) => (CloseCode::Error, reason),
        };
        let close = async {
            if reason.len() > REASON_BYTES_MAX {
                drop(self.send(json!({"error": reason})).await);
            }
            let reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].into();
            drop(self.sink.send(Message::Close(Some(CloseFrame { code, reason }))).await);
            while let Some(Ok(_)) = self.messages.next().await {}
        };
        drop(timeout(EXEC_CLOSE_TIME_MAX, close).await);
    }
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

async fn signal_container(container: &ContainerControl, name: &str) {
    let mut line = container.signal.clone();
    for word in &mut line.arguments {
        *word = word.replace("{signal}", name);
    }
    // The container may have exited meanwhile.
    drop(subprocess::output(&line).await);
}

/// Passes on input, sizes and signals until the client leaves. A container is killed [`STOP_TIME`] after a signal.
async fn forward_input(
    messages: &mut ClientMessages,
    so_far: &mut ReceivedInput,
    input: &mut Option<pipe::Sender>,
    tty: bool,
    container: Option<&ContainerControl>,
) -> Result<(), String> {
    let mut kill_at = None;
    loop {
        let received = tokio::select! {
            received = receive(messages) => received?,
            Some(()) = OptionFuture::from(kill_at.map(sleep_until)) => {
                if let Some(container) = container {
                    signal_container(container, "SIGKILL").await;
                }
                kill_at = None;
                continue;
            }
        };
        let Some(message) = received else { break };
        if let Some(name) = message["signal"].as_str() {
            so_far.has_signal = true;
            let Some(container) = container else { break };
            signal_container(container, &signals::parse(name)?.name).await;
            kill_at = Some(Instant::now() + STOP_TIME);
        }
        let count = u64::from(message["stdin"].is_object());
        let Some(writer) = input.as_mut() else {
            so_far.messages += count;
            continue;
        };
        if let Ok(size) = TerminalSize::deserialize(&message["tty_size"]) {
            size.apply(writer);
        }
        let data = STANDARD.decode(message["stdin"]["data"].as_str().unwrap_or_default());
        let mut data = data.map_err(|error| format!("invalid input: {error}"))?;
        let closes = message["stdin"]["close"] == true;
        data.extend((closes && tty).then_some(END_OF_INPUT));
        if writer.write_all(&data).await.is_err() || closes && !tty {
            *input = None;
        }
        so_far.messages += count;
    }
    Ok(())
}

async fn send(sink: &mut ClientSink, message: Value) -> Result<(), String> {
    sink.send(Message::text(message.to_string()))
        .await
        .map_err(|error| error.to_string())
}

pub(super) fn output_json(name: &str, piece: &[u8]) -> Value {
    match piece {
        [] => json!({name: {"close": true}}),
        _ => json!({name: {"data": STANDARD.encode(piece)}}),
    }
}

/// Passes on the output, and returns the exit code.
async fn forward_output(
    program: &mut SessionLeader,
    output: &mut CommandOutput,
    sink: &mut ClientSink,
) -> Result<i32, String> {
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
        let asked = Instant::now();
        let Ok(Some((name, piece))) = timeout(patience, output.next()).await else {
            break;
        };
        patience = patience.saturating_sub(asked.elapsed());
        late_bytes += piece.len();
        send(sink, output_json(name, &piece)).await?;
    }
    Ok(code)
}

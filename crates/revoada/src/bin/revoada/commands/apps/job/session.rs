//! The client's side of a command in a task, for `exec` and `run`: input, output, the terminal and signals.

use std::future::pending;
use std::io::{self, Write as _};
use std::time::Duration;

use futures::future::{OptionFuture, select_all};
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt as _, StreamExt as _};
use revoada::client::nomad::{NomadRequest, frame_field};
use revoada::client::nomad_answers::ExecFrame;
use revoada_core::error::ErrorKind;
use revoada_net::byte_stream::ByteStream;
use revoada_net::random::random_bytes;
use serde::Deserialize as _;
use serde_json::{Value, json};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::commands::apps::logs_exec;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{note, printable};
use crate::terminal::{TerminalMode, TerminalSize};

/// Silence after which the node counts as gone. It sends a heartbeat every 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The same for a command to which this process can return. Its node waits 40 s for that.
const SILENCE_BEFORE_RETURN: Duration = Duration::from_secs(25);
/// The longest time for a return, the longest for one attempt, and the pause between two.
const RETURN_TIME_MAX: Duration = Duration::from_secs(60);
const ATTEMPT_TIME_MAX: Duration = Duration::from_secs(8);
const ATTEMPT_PAUSE: Duration = Duration::from_millis(500);
/// The longest wait for the exit code of a one-off command after a signal. Its node kills it much sooner.
const STOP_WAIT_MAX: Duration = Duration::from_secs(45);
/// The signals that end a session, each with its name. The last one counts only with a terminal, so that `nohup` works.
const STOP_SIGNALS: [(SignalKind, &str); 4] = [
    (SignalKind::interrupt(), "SIGINT"),
    (SignalKind::terminate(), "SIGTERM"),
    (SignalKind::quit(), "SIGQUIT"),
    (SignalKind::hangup(), "SIGHUP"),
];

type NodeSocket = WebSocketStream<Box<dyn ByteStream>>;

/// Opens a WebSocket of Nomad's API, and returns the connection behind its handshake.
pub async fn open_socket(context: &CommandContext, request: &NomadRequest) -> Result<Box<dyn ByteStream>, CliError> {
    let nonce = random_bytes().map_err(|error| CliError::file("cannot generate random bytes", &error))?;
    let opened = Box::pin(context.call(async |client| client.nomad_socket(request, nonce).await)).await;
    Ok(Box::new(opened?))
}

/// The streams that a command gets from this process.
#[derive(Debug, Clone, Copy)]
pub struct CommandStreams {
    pub stdin: bool,
    pub tty: bool,
}

/// The connection to a command.
pub struct CommandSession<'a> {
    context: &'a CommandContext,
    socket: NodeSocket,
    /// It is a one-off command, which gets this process's signals.
    forwards_signals: bool,
    request: NomadRequest,
    /// The id by which this process returns to the command after a lost connection; none if the node offers no return.
    id: Option<String>,
}

impl<'a> CommandSession<'a> {
    pub async fn open(context: &'a CommandContext, request: &NomadRequest) -> Result<Self, CliError> {
        let stream = open_socket(context, request).await?;
        Ok(Self {
            context,
            socket: WebSocketStream::from_raw_socket(stream, Role::Client, None).await,
            forwards_signals: false,
            request: request.clone(),
            id: None,
        })
    }

    /// Asks for a one-off command, and prints the node's progress until it has started.
    pub async fn start(&mut self, command: &Value) -> Result<(), CliError> {
        // The receiving side reports a broken connection.
        drop(self.socket.send(Message::text(command.to_string())).await);
        self.forwards_signals = true;
        loop {
            let message = read_message(timeout(SILENCE_MAX, self.socket.next()).await.ok().flatten())?;
            if message["started"] == true {
                self.id = message["session"].as_str().map(str::to_owned);
                return Ok(());
            }
            if let Some(text) = message["note"].as_str() {
                note(printable(text));
            }
        }
    }

    /// Connects the command to this process until it exits, and returns its exit code. After a signal the code is 128 plus
    /// the signal's number, unless the command has exited by itself in time.
    pub async fn attach(self, streams: CommandStreams) -> CommandOutcome {
        let listened = match (streams.tty, self.forwards_signals) {
            (true, _) => &STOP_SIGNALS[..],
            (false, true) => &STOP_SIGNALS[..STOP_SIGNALS.len() - 1],
            (false, false) => &[],
        };
        let mut stops = listened
            .iter()
            .map(|(kind, _)| listen(*kind))
            .collect::<Result<Vec<_>, _>>()?;
        let resizes = streams.tty.then(|| listen(SignalKind::window_change())).transpose()?;
        let _raw = match streams.tty && streams.stdin {
            true => TerminalMode::raw()?,
            false => None,
        };
        let (forward, signals) = mpsc::channel(1);
        let forwards_signals = self.forwards_signals;
        let input = CommandInput {
            streams,
            stdin: streams.stdin.then(logs_exec::stdin),
            resizes,
            signals,
            sent: 0,
        };
        let mut received = None;
        let stopping = async {
            let (kind, name) = STOP_SIGNALS[next_of(&mut stops).await];
            received = u8::try_from(128 + kind.as_raw_value()).ok();
            if forwards_signals && forward.try_send(name).is_ok() {
                tokio::select! {
                    _ = next_of(&mut stops) => {}
                    () = sleep(STOP_WAIT_MAX) => {}
                }
            }
        };
        let outcome = tokio::select! {
            outcome = Box::pin(self.exchange(input)) => outcome,
            () = stopping => Err(closed()),
        };
        outcome.or_else(|error| received.map(CommandExit::Code).ok_or(error))
    }

    /// Passes on input and output until the command exits, over new connections if it can.
    async fn exchange(mut self, mut input: CommandInput) -> CommandOutcome {
        let (context, mut outputs) = (self.context, 0);
        let silence = if self.id.is_some() {
            SILENCE_BEFORE_RETURN
        } else {
            SILENCE_MAX
        };
        loop {
            let (mut sink, mut messages) = self.socket.split();
            // Input and output flow independently: a command may write much before it reads.
            let outcome = tokio::select! {
                outcome = print_output(context, &mut messages, silence, &mut outputs) => outcome,
                () = send_input(&mut sink, &mut input) => Err(closed()),
            };
            let (id, error) = match (self.id, outcome) {
                (Some(id), Err(error)) => (id, error),
                (_, outcome) => return outcome,
            };
            if error.kind() != ErrorKind::OutcomeUnknown {
                // Otherwise the node would wait for a return.
                let kill = Message::text(json!({"signal": "SIGKILL"}).to_string());
                drop(timeout(ATTEMPT_PAUSE, sink.send(kill)).await);
                return Err(error);
            }
            drop((sink, messages));
            note("the connection was lost; attaching to the command again");
            let position = json!({"position": {"session": id, "outputs": outputs, "inputs": input.sent}});
            let returned = timeout(RETURN_TIME_MAX, Self::reopen(context, &self.request, &position)).await;
            self = returned.map_err(|_| error)??;
        }
    }

    /// Returns to a one-off command. It tries until a leader or the node answers.
    async fn reopen(context: &'a CommandContext, request: &NomadRequest, position: &Value) -> Result<Self, CliError> {
        loop {
            match timeout(ATTEMPT_TIME_MAX, Self::open(context, request)).await {
                Ok(Ok(mut session)) => match timeout(ATTEMPT_TIME_MAX, session.start(position)).await {
                    Ok(Ok(())) => return Ok(session),
                    Ok(Err(error)) if error.kind() != ErrorKind::OutcomeUnknown => {
                        return Err(closed().with_causes_of(error));
                    }
                    _ => {}
                },
                Ok(Err(error)) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::NotFound) => {
                    return Err(closed().with_causes_of(error));
                }
                _ => {}
            }
            sleep(ATTEMPT_PAUSE).await;
        }
    }
}

/// The sources of the messages to a command. They outlive a connection.
struct CommandInput {
    streams: CommandStreams,
    /// None once it has ended.
    stdin: Option<mpsc::Receiver<Vec<u8>>>,
    resizes: Option<Signal>,
    signals: mpsc::Receiver<&'static str>,
    /// The number of the messages with input so far.
    sent: u64,
}

fn listen(kind: SignalKind) -> Result<Signal, CliError> {
    signal(kind).map_err(|error| CliError::because(ErrorKind::Unavailable, "cannot listen for signals", &error))
}

/// Waits for one of these signals, and returns its position.
async fn next_of(signals: &mut [Signal]) -> usize {
    if signals.is_empty() {
        return pending().await;
    }
    select_all(signals.iter_mut().map(|one| Box::pin(one.recv()))).await.1
}

fn closed() -> CliError {
    CliError::new(
        ErrorKind::OutcomeUnknown,
        "the connection closed before the command exited",
    )
}

/// Returns the JSON of a message, or the error that it reports.
fn read_message<E>(received: Option<Result<Message, E>>) -> Result<Value, CliError> {
    let refused = |reason: &str| CliError::new(ErrorKind::Unavailable, format!("the command has failed: {reason}"));
    match received.and_then(Result::ok).ok_or_else(closed)? {
        Message::Close(Some(close)) if !close.reason.is_empty() => Err(refused(&close.reason)),
        Message::Close(_) => Err(closed()),
        message => {
            let value: Value = serde_json::from_slice(&message.into_data()).unwrap_or_default();
            match value["error"].as_str() {
                Some(reason) => Err(refused(reason)),
                None => Ok(value),
            }
        }
    }
}

/// Prints the output until the command exits, and adds the messages that had some to `count`.
async fn print_output(
    context: &CommandContext,
    messages: &mut SplitStream<NodeSocket>,
    silence: Duration,
    count: &mut u64,
) -> CommandOutcome {
    loop {
        let message = read_message(timeout(silence, messages.next()).await.ok().flatten())?;
        *count += u64::from(message["stdout"].is_object() || message["stderr"].is_object());
        let frame = ExecFrame::deserialize(&message).unwrap_or_default();
        context.out.bytes(&frame.stdout.data)?;
        // A closed stderr is not an error.
        drop(io::stderr().lock().write_all(&frame.stderr.data));
        if let Some(code) = frame.exit_code() {
            return Ok(CommandExit::Code(u8::try_from(code).unwrap_or(1)));
        }
    }
}

/// Sends input, sizes and signals. It never returns: the receiving side reports a broken connection.
async fn send_input(sink: &mut SplitSink<NodeSocket, Message>, input: &mut CommandInput) {
    let CommandInput {
        streams,
        stdin,
        resizes,
        signals,
        sent,
    } = input;
    let size = || json!({"tty_size": TerminalSize::current()});
    let end = || json!({"stdin": {"close": true}});
    let mut message = match *streams {
        CommandStreams { tty: true, .. } => size(),
        CommandStreams { stdin: true, .. } => json!({}),
        _ => end(),
    };
    while sink.send(Message::text(message.to_string())).await.is_ok() {
        message = tokio::select! {
            biased;
            Some(name) = signals.recv() => json!({"signal": name}),
            Some(_) = OptionFuture::from(resizes.as_mut().map(Signal::recv)) => size(),
            Some(read) = OptionFuture::from(stdin.as_mut().map(mpsc::Receiver::recv)) => match read {
                Some(bytes) => json!({"stdin": {"data": frame_field(&bytes)}}),
                None => {
                    *stdin = None;
                    end()
                }
            },
            else => break,
        };
        *sent += u64::from(message["stdin"].is_object());
    }
    pending().await
}

//! Lets a one-off command outlive its connection, which passes through the leader and ends with its term.
//!
//! The command waits a short time for its client, who returns with the numbers of the messages that it has received and sent.
//! Output that it has missed is sent again. Lost input cannot be, so the command then fails rather than read a text with a hole.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_net::random::random_bytes;
use revoada_scheduler::WorkId;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::session::{CommandSession, StartedCommand, output_json};
use crate::driver::ContainerControl;

/// Time for which a command waits for its client. It covers the client's limit of silence, and an election.
const RETURN_TIME_MAX: Duration = Duration::from_secs(40);
/// The most output that is kept for a client who returns. The connections on its way hold less.
const KEPT_BYTES_MAX: usize = 8 << 20;
/// The memory that a kept piece takes besides its bytes.
const PIECE_BYTES: usize = 64;

/// The place at which a client has lost its command.
#[derive(Deserialize)]
pub(super) struct ClientPosition {
    /// The secret id from the message `started`.
    session: String,
    /// The number of the messages with output that it has received.
    outputs: u64,
    /// The number of the messages with input that it has sent.
    inputs: u64,
}

/// A client that has returned.
struct ReturnedClient {
    session: CommandSession,
    position: ClientPosition,
}

/// The commands to which a client can return, by the allocation that they copy and their secret id.
pub(super) struct AttachableCommands(Mutex<BTreeMap<(WorkId, String), mpsc::Sender<ReturnedClient>>>);

/// Those of this process. Their ids are random, so several agents can share it.
pub(super) static ATTACHABLE: AttachableCommands = AttachableCommands(Mutex::new(BTreeMap::new()));

impl AttachableCommands {
    /// Gives a connection to its command, or closes it with the reason. The leader has checked the permissions for `model`.
    pub(super) async fn hand_over(&self, model: WorkId, position: ClientPosition, session: CommandSession) {
        let command = self.0.lock().get(&(model, position.session.clone())).cloned();
        let client = ReturnedClient { session, position };
        let refused = match command {
            Some(command) => command.send(client).await.err().map(|unsent| unsent.0),
            None => Some(client),
        };
        if let Some(client) = refused {
            client.session.finish(Err("it has ended meanwhile".to_owned())).await;
        }
    }

    /// As [`CommandSession::attach`], over as many connections as the client needs. `session` is the last one.
    pub(super) async fn attach(
        &self,
        model: WorkId,
        session: &mut CommandSession,
        command: &mut StartedCommand,
        container: Option<&ContainerControl>,
    ) -> Result<Option<i32>, String> {
        let id = WorkId::of_bytes(&random_bytes().map_err(|error| error.to_string())?).to_string();
        let (sender, mut returns) = mpsc::channel(1);
        self.0.lock().retain(|_, other| !other.is_closed());
        self.0.lock().insert((model, id.clone()), sender);
        let sent = Arc::new(Mutex::new(SentOutput::default()));
        let record = Arc::clone(&sent);
        command.watch_output(move |name, piece| record.lock().push(name, piece));
        let started = json!({"started": true, "session": id});
        session.send(started.clone()).await?;
        loop {
            // The client may notice before the node that a connection is dead.
            let returned = tokio::select! {
                outcome = session.attach(command, container) => Err(outcome),
                Some(client) = returns.recv() => Ok(client),
            };
            let client = match returned {
                Ok(client) => client,
                Err(outcome) if matches!(outcome, Ok(Some(_))) || session.input.has_signal => return outcome,
                Err(outcome) => match timeout(RETURN_TIME_MAX, returns.recv()).await {
                    Ok(Some(client)) => client,
                    _ => return outcome,
                },
            };
            let (input, position) = (session.input, client.position);
            *session = client.session;
            session.input = input;
            if input.messages != position.inputs && !command.has_terminal() {
                return Err("it was killed, because a part of its input was lost with the connection".to_owned());
            }
            let missed = sent.lock().since(position.outputs);
            let missed = missed.ok_or("it was killed, because a part of its output was lost with the connection")?;
            for message in std::iter::once(started.clone()).chain(missed) {
                // The next round finds the connection broken.
                if session.send(message).await.is_err() {
                    break;
                }
            }
        }
    }
}

/// The newest pieces of a command's output.
#[derive(Default)]
struct SentOutput {
    /// The number of the pieces before them.
    forgotten: u64,
    pieces: VecDeque<(&'static str, Vec<u8>)>,
    bytes: usize,
}

impl SentOutput {
    fn push(&mut self, name: &'static str, piece: &[u8]) {
        self.bytes += piece.len() + PIECE_BYTES;
        self.pieces.push_back((name, piece.to_vec()));
        while self.bytes > KEPT_BYTES_MAX
            && let Some((_, oldest)) = self.pieces.pop_front()
        {
            self.bytes -= oldest.len() + PIECE_BYTES;
            self.forgotten += 1;
        }
    }

    /// Returns the messages after the first `count`; none if some of them are forgotten.
    fn since(&self, count: u64) -> Option<Vec<Value>> {
        let skipped = usize::try_from(count.checked_sub(self.forgotten)?).ok()?;
        let missed = self.pieces.iter().skip(skipped);
        Some(missed.map(|(name, piece)| output_json(name, piece)).collect())
    }
}

#[cfg(test)]
mod tests {
    use futures::{SinkExt as _, StreamExt as _};
    use tokio::io::DuplexStream;
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::Message;
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;
    use crate::driver::CommandLine;

    async fn connection() -> (WebSocketStream<DuplexStream>, CommandSession) {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let client = WebSocketStream::from_raw_socket(ours, Role::Client, None).await;
        (client, CommandSession::open(theirs).await)
    }

    async fn next(client: &mut WebSocketStream<DuplexStream>) -> Value {
        serde_json::from_slice(&client.next().await.unwrap().unwrap().into_data()).unwrap()
    }

    #[tokio::test]
    async fn a_command_outlives_its_connection_and_repeats_the_output_that_was_missed() {
        let line = CommandLine {
            program: "/bin/sh".into(),
            arguments: vec!["-c".to_owned(), "echo one; read line; exit 7".to_owned()],
            env: Default::default(),
            folder: None,
        };
        let (commands, mut command) = (&ATTACHABLE, StartedCommand::start(&line, None).unwrap());
        let (mut first, mut session) = connection().await;
        let client = async {
            let id = next(&mut first).await["session"].clone();
            let output = next(&mut first).await;
            drop(first);
            let (mut second, returned) = connection().await;
            let position = serde_json::from_value(json!({"session": id, "outputs": 0, "inputs": 0})).unwrap();
            commands.hand_over(WorkId(1), position, returned).await;
            assert_eq!(next(&mut second).await["started"], true);
            assert_eq!(next(&mut second).await, output);
            let end = json!({"stdin": {"close": true}}).to_string();
            second.send(Message::text(end)).await.unwrap();
            second
        };
        let both = async { tokio::join!(commands.attach(WorkId(1), &mut session, &mut command, None), client) };
        let (outcome, _open) = timeout(Duration::from_secs(30), Box::pin(both)).await.unwrap();
        assert_eq!(outcome, Ok(Some(7)));
    }

    #[test]
    fn output_that_is_forgotten_is_not_skipped() {
        let mut sent = SentOutput::default();
        sent.push("stdout", &vec![0; KEPT_BYTES_MAX - PIECE_BYTES]);
        sent.push("stderr", b"a");
        assert_eq!(
            (sent.since(0), sent.since(1)),
            (None, Some(vec![output_json("stderr", b"a")]))
        );
    }
}

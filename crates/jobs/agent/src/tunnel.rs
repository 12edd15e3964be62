//! One TCP connection inside a WebSocket, for `revoada port-forward`. The command and the agent run the same code.
//!
//! Binary messages carry the bytes, and an empty one ends its direction, as a FIN does. Text messages are heartbeats. An end
//! closes the WebSocket when both directions have ended, and then waits for the other end, so that no byte on the way is lost.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use futures::{SinkExt as _, StreamExt as _};
use revoada_net::byte_stream::ByteStream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_util::sync::CancellationToken;

/// The most bytes in one message.
const CHUNK_BYTES: usize = 32 << 10;
/// The longest message that is accepted.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Time between two heartbeats of an idle connection.
const HEARTBEAT: Duration = Duration::from_secs(10);
/// Silence after which the other end counts as gone.
const SILENCE_MAX: Duration = Duration::from_secs(45);
/// Time for the last bytes of a peer that no longer reads.
const LAST_BYTES_TIME: Duration = Duration::from_secs(2);

/// Carries the bytes of `connection` through `socket`, a WebSocket after its handshake, until both directions have ended.
///
/// # Errors
/// One of the two has broken before its end.
pub async fn tunnel(socket: Box<dyn ByteStream>, role: Role, connection: &mut dyn ByteStream) -> io::Result<()> {
    let limits = WebSocketConfig::default()
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    let (mut sink, mut messages) = WebSocketStream::from_raw_socket(socket, role, Some(limits))
        .await
        .split();
    let (mut reader, mut writer) = tokio::io::split(connection);
    let (has_sent_all, has_received_all) = (CancellationToken::new(), CancellationToken::new());
    let sending = async {
        loop {
            let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
            let message = tokio::select! {
                read = reader.read_buf(&mut chunk), if !has_sent_all.is_cancelled() => {
                    read?;
                    Message::Binary(chunk.freeze())
                }
                () = has_received_all.cancelled(), if has_sent_all.is_cancelled() => break,
                () = sleep(HEARTBEAT) => Message::text("{}"),
            };
            let is_last = message.is_empty();
            sink.send(message).await.map_err(io::Error::other)?;
            if is_last {
                has_sent_all.cancel();
            }
        }
        // The other end may have closed first.
        drop(sink.send(Message::Close(None)).await);
        std::future::pending::<io::Result<()>>().await
    };
    let receiving = async {
        loop {
            match timeout(SILENCE_MAX, messages.next()).await? {
                Some(Ok(Message::Binary(bytes))) if bytes.is_empty() => {
                    drop(writer.shutdown().await);
                    has_received_all.cancel();
                }
                Some(Ok(Message::Binary(bytes))) => {
                    if let Err(error) = writer.write_all(&bytes).await {
                        drop(timeout(LAST_BYTES_TIME, has_sent_all.cancelled()).await);
                        return Err(error);
                    }
                }
                None | Some(Err(_) | Ok(Message::Close(_))) if has_received_all.is_cancelled() => return Ok(()),
                None | Some(Err(_) | Ok(Message::Close(_))) => return Err(io::ErrorKind::ConnectionReset.into()),
                Some(Ok(_)) => {}
            }
        }
    };
    tokio::select! {
        biased;
        result = receiving => result,
        result = sending => result,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_answer_follows_a_closed_direction_and_a_long_silence() {
        let (near, far) = duplex(256);
        let ((mut client, mut local), (mut server, mut remote)) = (duplex(64), duplex(64));
        let asking = async {
            client.write_all(&[7; 100_000]).await.unwrap();
            client.shutdown().await.unwrap();
            client.read_u64().await.unwrap()
        };
        let answering = async {
            let count = tokio::io::copy(&mut server, &mut tokio::io::sink()).await.unwrap();
            sleep(3 * SILENCE_MAX).await;
            server.write_u64(count).await.unwrap();
            server.shutdown().await.unwrap();
        };
        let (count, (), one, other) = tokio::join!(
            asking,
            answering,
            tunnel(Box::new(near), Role::Client, &mut local),
            tunnel(Box::new(far), Role::Server, &mut remote),
        );
        assert_eq!((count, one.is_ok(), other.is_ok()), (100_000, true, true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_end_counts_as_gone() {
        let ((near, _far), (_client, mut local)) = (duplex(256), duplex(64));
        let ended = tunnel(Box::new(near), Role::Client, &mut local).await;
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}

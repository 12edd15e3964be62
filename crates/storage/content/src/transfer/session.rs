//! Answers the requests on an accepted connection.
//!
//! Requests run side by side, so one that waits for a chunk or a whole copy holds up no other. Only a few chunks are in memory
//! for one connection. Rejected: a task for each request, which would outlive its connection.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;

use bytes::Bytes;
use futures::future::{AbortHandle, Abortable};
use futures::stream::{FuturesUnordered, SplitSink, SplitStream};
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use revoada_attest::NodeId;
use revoada_core::error::ErrorKind;
use revoada_mesh::transport::FramedStream;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::{sleep, timeout};

use super::wire::{self, BlobReply, BlobRequest, ChunkRequestMode};
use super::{BlobExchange, BlobSource, limits};
use crate::ContentError;
use crate::store::OpenBlob;

struct BlobSession<'a> {
    exchange: &'a BlobExchange,
    peer: NodeId,
    chunks: &'a Semaphore,
    replies: mpsc::Sender<QueuedReply<'a>>,
}

struct QueuedReply<'a> {
    frame: Bytes,
    /// A chunk, and its place among those in memory.
    body: Option<(Bytes, SemaphorePermit<'a>)>,
}

/// Serves a connection until it ends or is idle.
pub(super) async fn serve(exchange: &BlobExchange, peer: NodeId, mut frames: Box<dyn FramedStream>) -> io::Result<()> {
    frames.allow(limits::FRAME_BYTES_MAX);
    let (sink, stream) = frames.split();
    let chunks = Semaphore::new(limits::SESSION_CHUNKS_MAX);
    let (replies, queue) = mpsc::channel(limits::SESSION_REPLIES_MAX);
    let session = BlobSession {
        exchange,
        peer,
        chunks: &chunks,
        replies,
    };
    tokio::select! {
        biased;
        ended = session.receive(stream) => ended,
        ended = send(sink, queue) => ended,
    }
}

async fn send(
    mut sink: SplitSink<Box<dyn FramedStream>, Bytes>,
    mut queue: mpsc::Receiver<QueuedReply<'_>>,
) -> io::Result<()> {
    while let Some(QueuedReply { frame, body }) = queue.recv().await {
        let sending = async {
            sink.feed(frame).await?;
            if let Some((encoded, _place)) = &body {
                sink.feed(encoded.clone()).await?;
            }
            sink.flush().await
        };
        timeout(limits::SESSION_IDLE_MAX, sending).await??;
        if body.is_some() {
            // A fast link always takes another chunk, and Raft runs on this thread.
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

impl BlobSession<'_> {
    async fn receive(&self, mut stream: SplitStream<Box<dyn FramedStream>>) -> io::Result<()> {
        let mut running = FuturesUnordered::new();
        let mut calls = BTreeMap::<u64, AbortHandle>::new();
        loop {
            let frame = tokio::select! {
                biased;
                Some(call) = running.next() => {
                    calls.remove(&call);
                    continue;
                }
                frame = stream.next() => frame,
                () = sleep(limits::SESSION_IDLE_MAX), if calls.is_empty() => None,
            };
            let Some(frame) = frame else {
                return Ok(());
            };
            let wire::CallFrame { call, message } = wire::decode(&frame?)?;
            if message == Some(BlobRequest::Cancel) {
                calls.get(&call).inspect(|running| running.abort());
            } else if running.len() > limits::CALLS_MAX {
                return Err(io::Error::other("it has too many open requests"));
            } else {
                let (abort, registration) = AbortHandle::new_pair();
                calls.insert(call, abort);
                running.push(Abortable::new(self.answer(call, message), registration).map(move |_| call));
            }
        }
    }

    async fn answer(&self, call: u64, request: Option<BlobRequest>) {
        let store = self.exchange.store();
        let reply = match request {
            Some(BlobRequest::Chunk {
                address,
                size_bytes,
                chunk,
                mode,
            }) => match store.open_blob(address, size_bytes) {
                Ok(blob) => return self.answer_chunk(call, &blob, chunk, mode).await,
                Err(error) => error.into(),
            },
            Some(BlobRequest::Probe { address }) => match store.stored(&address) {
                Some(_) => BlobReply::Offering,
                None => BlobReply::Lacking,
            },
            Some(BlobRequest::Copy {
                address,
                size_bytes,
                holders,
            }) => {
                let source = BlobSource {
                    address,
                    size_bytes,
                    holders,
                };
                self.copy(call, source).await
            }
            Some(BlobRequest::Holds { addresses }) => BlobReply::Holds {
                complete: addresses.iter().map(|address| store.has(address)).collect(),
            },
            Some(BlobRequest::Cancel) | None => ContentError::new(
                ErrorKind::Unsupported,
                "its version does not support the request; upgrade it",
            )
            .into(),
        };
        self.reply(call, &reply).await;
    }

    async fn reply(&self, call: u64, reply: &BlobReply) {
        let frame = wire::encode(call, reply);
        // The queue closes only with the connection.
        drop(self.replies.send(QueuedReply { frame, body: None }).await);
    }

    async fn copy(&self, call: u64, source: BlobSource) -> BlobReply {
        let mut fetching = pin!(self.exchange.fetch(source));
        loop {
            match timeout(limits::HEARTBEAT_PERIOD, &mut fetching).await {
                Ok(Ok(())) => return BlobReply::Copied,
                Ok(Err(error)) => return error.into(),
                Err(_) => self.reply(call, &BlobReply::Waiting).await,
            }
        }
    }

    async fn answer_chunk(&self, call: u64, blob: &OpenBlob, chunk: u32, mode: ChunkRequestMode) {
        if mode == ChunkRequestMode::Shared
            && let Some(node) = self.exchange.relay_for(blob, chunk, self.peer)
        {
            return self.reply(call, &BlobReply::Redirect { node }).await;
        }
        if mode == ChunkRequestMode::Direct {
            self.exchange.withdraw_relay_of(blob, chunk, self.peer);
        }
        if mode == ChunkRequestMode::Relayed
            && !blob.expects(chunk)
            && let Some(download) = self.exchange.downloads().find(&blob.layout().address)
            && download.wanted().iter().any(|range| range.contains(&chunk))
        {
            self.reply(call, &BlobReply::Waiting).await;
            // A chunk that has not arrived by then is reported as lacking.
            let _ = timeout(limits::PARKED_WAIT_MAX, download.until(&|| blob.expects(chunk))).await;
        }
        let Ok(place) = self.chunks.acquire().await else {
            return;
        };
        match self.exchange.local_chunk(blob, chunk, &[]).await {
            Ok(Some(found)) => {
                let frame = wire::encode(call, &BlobReply::Chunk);
                let body = Some((found.encoded, place));
                drop(self.replies.send(QueuedReply { frame, body }).await);
            }
            Ok(None) => self.reply(call, &BlobReply::Lacking).await,
            Err(error) => self.reply(call, &error.into()).await,
        }
    }
}

//! A client that measures how long the cluster accepts no write.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use revoada::client::{ClientOptions, Endpoint, FramedClient};
use revoada::core::error::ErrorKind;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::support::{PATIENCE, POLL_INTERVAL, config_map, until};

const WAITS: ClientOptions = ClientOptions {
    connect_timeout: Duration::from_secs(1),
    answer_timeout: Duration::from_secs(10),
    long_answer_timeout: Duration::from_secs(10),
};

/// A client that writes all the time, and turns to the next node whenever one has certainly not written.
pub struct SteadyWriter {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
    task: JoinHandle<WriterRecord>,
}

#[derive(Debug, Default)]
struct WriterRecord {
    /// Writes whose outcome the client does not know.
    failed: Vec<String>,
    longest_gap: Duration,
    /// The end of that gap: its time, as in the logs of the nodes, and the socket that took the write.
    gap_ended: String,
}

impl SteadyWriter {
    pub fn start(sockets: Vec<PathBuf>, number: usize) -> Self {
        let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let task = tokio::spawn(write(sockets, number, stop.clone(), acknowledged.clone()));
        Self {
            stop,
            acknowledged,
            task,
        }
    }

    pub async fn more(&self) {
        let enough = self.acknowledged.load(Ordering::SeqCst) + 20;
        until("more writes are acknowledged", PATIENCE, async || {
            let now = self.acknowledged.load(Ordering::SeqCst);
            if now >= enough { Ok(()) } else { Err(now.to_string()) }
        })
        .await;
    }

    /// Returns the number of acknowledged writes.
    pub async fn stops_without_a_loss(self) -> usize {
        self.stop.store(true, Ordering::SeqCst);
        let WriterRecord {
            failed,
            longest_gap,
            gap_ended,
        } = self.task.await.unwrap();
        println!("longest gap: {longest_gap:?}, until {gap_ended}");
        assert!(failed.is_empty(), "{failed:?}");
        assert!(longest_gap <= Duration::from_millis(500), "{longest_gap:?}");
        self.acknowledged.load(Ordering::SeqCst)
    }
}

async fn write(
    sockets: Vec<PathBuf>,
    writer: usize,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
) -> WriterRecord {
    let mut record = WriterRecord::default();
    let mut turn = writer;
    let mut connection: Option<FramedClient> = None;
    let mut last = Instant::now();
    while !stop.load(Ordering::SeqCst) {
        let client = match connection.take().filter(|connection| !connection.is_closed()) {
            Some(client) => client,
            None => {
                turn += 1;
                let endpoint = Endpoint::socket(&sockets[turn % sockets.len()]);
                match FramedClient::connect(endpoint, WAITS).await {
                    Ok(client) => client,
                    Err(_) => {
                        tokio::time::sleep(POLL_INTERVAL).await;
                        continue;
                    }
                }
            }
        };
        let number = acknowledged.load(Ordering::SeqCst);
        match client.apply(config_map(&format!("w{writer}-{number}"), "x")).await {
            Ok(_) => {
                acknowledged.fetch_add(1, Ordering::SeqCst);
                if last.elapsed() > record.longest_gap {
                    let (now, socket) = (SystemTime::now(), sockets[turn % sockets.len()].display());
                    record.longest_gap = last.elapsed();
                    record.gap_ended = format!("{} at {socket}", humantime::format_rfc3339_millis(now));
                }
                last = Instant::now();
                connection = Some(client);
            }
            Err(error) if error.kind() == ErrorKind::Unavailable => {}
            Err(error) => record.failed.push(format!("{error}: {:?}", error.causes())),
        }
    }
    record
}

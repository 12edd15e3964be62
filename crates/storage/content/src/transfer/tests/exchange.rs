//! The promises of the exchange's methods.

use std::time::{Duration, SystemTime};

use futures::{StreamExt as _, TryStreamExt as _};
use revoada_core::error::ErrorKind;
use tokio::time::{Instant, sleep, timeout};

use super::network::{CHUNK, NodeConduct, TestSwarm, id, sample, time_of};
use crate::ContentAddress;

const SETTLED: Duration = Duration::from_secs(2);

#[tokio::test(start_paused = true)]
async fn a_range_fetches_only_its_chunks() {
    let swarm = TestSwarm::start(2, 200).await;
    let bytes = sample(9 * CHUNK + 5);
    let source = swarm.add(&[0], &bytes).await;
    let exchange = swarm.exchange(1);
    for range in [
        CHUNK - 1..2 * CHUNK + 1,
        CHUNK..2 * CHUNK,
        7..7,
        9 * CHUNK + 1..9 * CHUNK + 5,
    ] {
        let parts = exchange
            .read(source.clone(), range.start as u64..range.end as u64)
            .await;
        let parts: Vec<_> = parts.unwrap().try_collect().await.unwrap();
        assert_eq!(parts.concat(), bytes[range]);
    }
    assert_eq!((swarm.sent(0), swarm.has(1, &source)), (3, false));
    let beyond = exchange.read(source.clone(), 0..source.size_bytes + 1).await;
    assert_eq!(beyond.err().unwrap().kind, ErrorKind::Invalid);
}

#[tokio::test(start_paused = true)]
async fn readers_share_a_download_and_a_connection_which_closes_when_it_is_idle() {
    let swarm = TestSwarm::start(2, 200).await;
    let bytes = sample(30 * CHUNK);
    let source = swarm.add(&[0], &bytes).await;
    tokio::try_join!(swarm.read(1, &source, &bytes), swarm.read(1, &source, &bytes)).unwrap();
    sleep(SETTLED).await;
    assert!(swarm.has(1, &source));
    assert_eq!(swarm.with(0, |node| (node.chunks_sent, node.sessions)), (30, 1));
    sleep(Duration::from_secs(25)).await;
    assert_eq!(swarm.with(0, |node| node.sessions), 0);
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_download_ends_and_resumes_after_a_restart() {
    let swarm = TestSwarm::start(2, 200).await;
    let bytes = sample(100 * CHUNK);
    let source = swarm.add(&[0], &bytes).await;
    assert!(timeout(time_of(40, 200), swarm.read(1, &source, &bytes)).await.is_err());
    sleep(SETTLED).await;
    let before = swarm.sent(0);
    assert!((35..60).contains(&before), "{before}");
    swarm.restart(1).await;
    assert!(!swarm.has(1, &source));
    swarm.exchange(1).fetch(source.clone()).await.unwrap();
    assert!(swarm.sent(0) - before < 66);
    let store = swarm.exchange(1).store().clone();
    sleep(SETTLED).await;
    assert!(store.delete(source.address, SystemTime::now()).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_damaged_copy_heals_after_a_local_read_and_after_a_request() {
    for reader in [0, 2] {
        let swarm = TestSwarm::start(3, 200).await;
        let bytes = sample(10 * CHUNK);
        let mut source = swarm.add(&[0, 1], &bytes).await;
        source.holders.truncate(1);
        swarm.harm(0, &source, "blob", |bytes| bytes[3 * CHUNK] ^= 1);
        swarm.read(reader, &source, &bytes).await.unwrap();
        sleep(SETTLED).await;
        assert!(swarm.has(0, &source));
        swarm.harm(0, &source, "blob", |healed| assert!(*healed == bytes));
    }
}

#[tokio::test(start_paused = true)]
async fn two_damaged_copies_make_a_whole_one_and_a_lost_chunk_ends_the_stream() {
    let swarm = TestSwarm::start(3, 200).await;
    let bytes = sample(10 * CHUNK);
    let source = swarm.add(&[0, 1], &bytes).await;
    swarm.harm(0, &source, "blob", |bytes| bytes[2 * CHUNK] ^= 1);
    swarm.harm(1, &source, "blob", |bytes| bytes.truncate(5 * CHUNK));
    swarm.read(2, &source, &bytes).await.unwrap();
    sleep(SETTLED).await;
    for node in 0..3 {
        swarm.harm(node, &source, "blob", |bytes| bytes[4 * CHUNK] ^= 1);
    }
    let exchange = swarm.exchange(0);
    let parts = exchange.read(source.clone(), 0..source.size_bytes).await.unwrap();
    let parts: Vec<bool> = parts.map(|part| part.is_ok()).collect().await;
    assert_eq!(parts, [true, true, true, true, false]);
    assert_eq!(swarm.exchange(2).holds(id(0), &[source.address]).await, Ok(vec![false]));
}

#[tokio::test(start_paused = true)]
async fn a_blob_is_found_on_any_member_and_one_that_nobody_has_fails_at_once() {
    let swarm = TestSwarm::start(40, 200).await;
    let bytes = sample(3 * CHUNK);
    let mut source = swarm.add(&[39], &bytes).await;
    source.holders = vec![id(1)];
    swarm.set_conduct(1, NodeConduct::Dead);
    swarm.read(0, &source, &bytes).await.unwrap();

    source.address = ContentAddress([0; 32]);
    let started = Instant::now();
    let error = swarm.exchange(0).read(source, 0..1).await.err().unwrap();
    assert!(error.message.contains("(node-1: connection refused)"), "{error}");
    assert!(started.elapsed() < Duration::from_millis(100));
    assert_eq!(swarm.exchange(0).store().list().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_copy_takes_as_long_as_it_needs_and_fails_soon_if_the_node_hangs() {
    let swarm = TestSwarm::start(3, 5).await;
    let exchange = swarm.exchange(0);
    for size in [0, 40 * CHUNK] {
        let source = swarm.add(&[0], &sample(size)).await;
        exchange.copy_to(id(1), source.clone()).await.unwrap();
        let mut addresses = vec![ContentAddress([0; 32]); 1500];
        addresses.push(source.address);
        let held = exchange.holds(id(1), &addresses).await.unwrap();
        assert_eq!(held.iter().position(|is_held| *is_held), Some(1500));
    }
    swarm.set_conduct(2, NodeConduct::Hanging);
    let source = swarm.add(&[0], &sample(1)).await;
    let started = Instant::now();
    let error = exchange.copy_to(id(2), source).await.unwrap_err();
    assert!(error.message.contains("node-2") && started.elapsed().as_secs() <= 6);
}

#[tokio::test(start_paused = true)]
async fn a_stop_fails_the_readers_and_closes_the_connections() {
    let swarm = TestSwarm::start(2, 200).await;
    let bytes = sample(100 * CHUNK);
    let source = swarm.add(&[0], &bytes).await;
    let stop = async {
        sleep(time_of(10, 200)).await;
        swarm.exchange(1).stop();
    };
    let (read, ()) = tokio::join!(swarm.read(1, &source, &bytes), stop);
    assert!(read.unwrap_err().message.contains("stopping"));
    sleep(SETTLED).await;
    assert_eq!(swarm.with(0, |node| node.sessions), 0);
    assert!(swarm.exchange(1).fetch(source).await.is_err());
}

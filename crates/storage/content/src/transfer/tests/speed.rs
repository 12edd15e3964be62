//! The traffic and the times of transfers, on virtual time.

use std::ops::Range;
use std::time::Duration;

use futures::TryStreamExt as _;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::network::{CHUNK, NodeConduct, TestSwarm, sample, time_of};

/// The result of a crowd's download, in multiples of one copy.
#[derive(Debug)]
struct CrowdFigures {
    sent: f64,
    slowest: f64,
}

/// Lets `readers` nodes read a blob of `holders` others, each `gap` after the one before it, on links of 200 Mbit/s.
async fn crowd(holders: usize, readers: usize, chunks: usize, gap: Duration) -> CrowdFigures {
    crowd_with(&vec![NodeConduct::Honest; holders], readers, chunks, gap).await
}

/// As [`crowd`], with one holder for each conduct.
async fn crowd_with(conducts: &[NodeConduct], readers: usize, chunks: usize, gap: Duration) -> CrowdFigures {
    let holders = conducts.len();
    let swarm = TestSwarm::start(holders + readers, 200).await;
    let bytes = sample(chunks * CHUNK);
    let source = swarm.add(&(0..holders).collect::<Vec<_>>(), &bytes).await;
    for (holder, conduct) in conducts.iter().enumerate() {
        swarm.set_conduct(holder, *conduct);
    }
    let read = async |reader: usize| {
        sleep(gap * reader as u32).await;
        swarm.read(holders + reader, &source, &bytes).await.unwrap()
    };
    let slowest = join_all((0..readers).map(read)).await.into_iter().max().unwrap();
    let figures = CrowdFigures {
        sent: (0..holders).map(|holder| swarm.sent(holder)).sum::<usize>() as f64 / chunks as f64,
        slowest: slowest.div_duration_f64(time_of(chunks, 200)),
    };
    println!("{holders} to {readers}, {chunks} chunks, {gap:?} apart: {figures:.2?}");
    figures
}

#[tokio::test(start_paused = true)]
async fn eight_nodes_get_64_mib_for_little_more_than_one_copy() {
    for (holders, gap_ms) in [(1, 0), (2, 7)] {
        let figures = crowd(holders, 8, 256, Duration::from_millis(gap_ms)).await;
        assert!(figures.sent <= 1.3 && figures.slowest <= 1.5, "{figures:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn thirty_two_nodes_get_64_mib_for_one_copy_in_less_than_the_time_of_two() {
    let figures = crowd(2, 32, 256, Duration::from_millis(3)).await;
    assert!(figures.sent <= 1.3 && figures.slowest < 2.0, "{figures:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_reads_a_range_does_not_hold_up_those_behind_it() {
    let swarm = TestSwarm::start(3, 200).await;
    swarm.with(1, |node| node.mbit_per_s = 20);
    let bytes = sample(40 * CHUNK);
    let source = swarm.add(&[0], &bytes).await;
    // The slow end of its download outlasts the timeout of the other node.
    let first = swarm.exchange(1);
    let range = |chunks: Range<usize>| (chunks.start * CHUNK) as u64..(chunks.end * CHUNK) as u64;
    // A read returns with its first chunk, so the holder names this node from now on.
    let _readers = join_all([0..2, 8..40].map(|chunks| first.read(source.clone(), range(chunks)))).await;
    let (started, second) = (Instant::now(), swarm.exchange(2));
    let parts = second.read(source.clone(), range(0..8)).await.unwrap();
    let parts: Vec<_> = parts.try_collect().await.unwrap();
    assert_eq!(parts.concat(), bytes[..8 * CHUNK]);
    let took = started.elapsed();
    assert!(took < Duration::from_millis(900), "{took:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "long: eight runs of 256 MiB to 8 nodes"]
async fn eight_nodes_get_256_mib_for_little_more_than_one_copy_however_they_start() {
    for holders in [1, 2] {
        for gap_ms in [0, 3, 40, 500] {
            let figures = crowd(holders, 8, 1024, Duration::from_millis(gap_ms)).await;
            assert!(figures.sent <= 1.3 && figures.slowest <= 1.5, "{figures:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_fast_link_reads_from_two_holders_at_once() {
    let swarm = TestSwarm::start(3, 200).await;
    swarm.with(2, |node| node.mbit_per_s = 1000);
    let bytes = sample(128 * CHUNK);
    let source = swarm.add(&[0, 1], &bytes).await;
    let took = swarm.read(2, &source, &bytes).await.unwrap();
    assert!(took < time_of(128, 350), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_lies_hangs_or_crawls_costs_about_a_second() {
    let cases = [
        (NodeConduct::Lying, 200, 50),
        (NodeConduct::Dead, 200, 50),
        (NodeConduct::Hanging, 200, 1100),
        (NodeConduct::Honest, 5, 1500),
    ];
    for (conduct, mbit_per_s, cost_ms) in cases {
        let swarm = TestSwarm::start(3, 200).await;
        let bytes = sample(128 * CHUNK);
        let source = swarm.add(&[0, 1], &bytes).await;
        swarm.set_conduct(0, conduct);
        swarm.with(0, |node| node.mbit_per_s = mbit_per_s);
        let took = swarm.read(2, &source, &bytes).await.unwrap();
        let allowed = time_of(128, 200) + Duration::from_millis(cost_ms);
        assert!(took < allowed, "{conduct:?}: {took:?}");
        // A second request may be on its way when the first chunk fails verification.
        assert!(conduct != NodeConduct::Lying || swarm.sent(0) <= 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_hanging_holder_costs_a_crowd_about_a_second_and_few_copies() {
    let (chunks, gap) = (32, Duration::from_millis(3));
    let usual = crowd(1, 8, chunks, gap).await;
    let (hanging, honest) = (NodeConduct::Hanging, NodeConduct::Honest);
    for conducts in [[hanging, honest], [honest, hanging]] {
        let figures = crowd_with(&conducts, 8, chunks, gap).await;
        let cost = time_of(chunks, 200).mul_f64(figures.slowest - usual.slowest);
        assert!(cost < Duration::from_millis(1300), "{conducts:?}: {cost:?}");
        assert!(figures.sent <= 1.3, "{conducts:?}: {figures:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_hangs_or_crawls_is_passed_by_those_behind_it() {
    // Behind the slow one to the end, they would lose more than 8 s.
    for (conduct, mbit_per_s, cost_ms) in [(NodeConduct::Hanging, 200, 1500), (NodeConduct::Honest, 40, 3000)] {
        let swarm = TestSwarm::start(4, 200).await;
        swarm.with(1, |node| node.mbit_per_s = mbit_per_s);
        let bytes = sample(200 * CHUNK);
        let source = swarm.add(&[0], &bytes).await;
        let others = async {
            sleep(Duration::from_millis(100)).await;
            swarm.set_conduct(1, conduct);
            tokio::join!(swarm.read(2, &source, &bytes), swarm.read(3, &source, &bytes))
        };
        let (_, (second, third)) = tokio::join!(swarm.read(1, &source, &bytes), others);
        let took = second.unwrap().max(third.unwrap());
        assert!(
            took < time_of(200, 200) + Duration::from_millis(cost_ms),
            "{conduct:?}: {took:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn slow_links_finish_without_much_waste() {
    for (holders, mbit_per_s) in [(&[0][..], 5), (&[0, 1], 5), (&[0, 1], 1)] {
        let swarm = TestSwarm::start(3, mbit_per_s).await;
        let bytes = sample(40 * CHUNK);
        let source = swarm.add(holders, &bytes).await;
        let took = swarm.read(2, &source, &bytes).await.unwrap();
        assert!(took < time_of(48, mbit_per_s), "{mbit_per_s} Mbit/s: {took:?}");
    }
}

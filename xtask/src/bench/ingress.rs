//! Compares the ingress process with nginx, Caddy and Traefik: requests per second of the proxy's own processor time, and
//! its memory.
//!
//! Each proxy has one processor and takes its turn in every round. Another nginx answers with 1 KiB, and h2load keeps 32
//! requests in flight. A ratio is the median of the rounds' ratios. No proxy keeps an access log, except in the case that measures it.

mod proxies;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::page::{BenchmarkRow, PromisedBound};
use super::{BenchmarkRun, process};
use crate::peers;
use proxies::{HOST, Proxy, ProxySetup};

const COMMAND: &str = "cargo xtask bench ingress";
/// Debian's h2load, and those of its libraries that a machine may lack.
const H2LOAD_PACKAGES: [&str; 5] = [
    "nghttp2-client",
    "libnghttp2-14",
    "libev4",
    "libjemalloc2",
    "libc-ares2",
];

/// The proxies of a round. The first one is compared with each of the others, whose goal follows.
const PROXIES: [(Proxy, &str, PromisedBound); 6] = [
    (Proxy::Revoada { routes: 10 }, "revoada", PromisedBound::None),
    (Proxy::Nginx, "nginx", PromisedBound::AtLeast(1.0)),
    (Proxy::Caddy, "Caddy", PromisedBound::AtLeast(3.0)),
    (Proxy::Traefik, "Traefik", PromisedBound::AtLeast(3.0)),
    (Proxy::Revoada { routes: 1_000 }, "1,000 routes", PromisedBound::None),
    (Proxy::RevoadaWithAccessLog, "the access log", PromisedBound::None),
];
const TRAEFIK: usize = 3;
const MANY_ROUTES: usize = 4;
const ACCESS_LOG: usize = 5;

/// The names of the protocols, with h2load's arguments and the scheme.
const PROTOCOLS: [(&str, &[&str], &str); 2] = [
    ("HTTP/1.1", &["--h1", "-c32"], "http"),
    ("HTTP/2 with TLS", &["-c8", "-m4"], "https"),
];

/// The figures of one proxy in one round.
struct Sample {
    /// Requests per processor second, for each protocol.
    rates: Vec<f64>,
    peak_bytes: f64,
}

pub fn measure(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    let (rounds, seconds) = bench.size.turns;
    let h2load = peers::debian_files(&H2LOAD_PACKAGES)?;
    let setup = ProxySetup::new(
        &bench.binary,
        peers::build(&[peers::PROXIES])?,
        bench.base.join("ingress"),
    )?;
    let sample = |proxy: Proxy| {
        let running = setup.start(proxy)?;
        let rate = |((_, arguments, scheme), port): (&(&str, &[&str], &str), u16)| {
            let before_us = process::cpu_us(running.pid())?;
            let mut load = h2load_command(&h2load)?;
            load.args(*arguments)
                .args(["-D", seconds, &format!("--connect-to=127.0.0.1:{port}")]);
            let requests = succeeded(load.arg(format!("{scheme}://{HOST}/products/12345")))?;
            Ok(requests * 1e6 / (process::cpu_us(running.pid())? - before_us))
        };
        let rates = PROTOCOLS.iter().zip(running.ports).map(rate).collect::<Result<_>>();
        Ok(Sample {
            rates: rates.with_context(|| format!("cannot measure {proxy:?}"))?,
            peak_bytes: process::memory_bytes(running.pid(), "VmHWM")?,
        })
    };
    let round = |_| {
        PROXIES
            .iter()
            .map(|(proxy, ..)| sample(*proxy))
            .collect::<Result<Vec<_>>>()
    };
    Ok(rows(&(0..rounds).map(round).collect::<Result<Vec<_>>>()?))
}

fn rows(rounds: &[Vec<Sample>]) -> Vec<BenchmarkRow> {
    let mut rows = Vec::new();
    let mut row = |name: String, goal, figure: &dyn Fn(&[Sample]) -> f64| {
        let mut figures: Vec<f64> = rounds.iter().map(|round| figure(round)).collect();
        figures.sort_by(f64::total_cmp);
        rows.push(BenchmarkRow::new(
            format!("ingress: {name}"),
            goal,
            figures[figures.len() / 2],
            COMMAND,
        ));
    };
    for (protocol, (name, ..)) in PROTOCOLS.iter().enumerate() {
        let (name, rate) = (format!("{name}, requests per processor second"), |sample: &Sample| {
            sample.rates[protocol]
        });
        row(name.clone(), PromisedBound::None, &|round| rate(&round[0]));
        for (peer, (_, peer_name, goal)) in PROXIES.iter().enumerate().take(MANY_ROUTES).skip(1) {
            row(format!("{name}, relative to {peer_name}"), *goal, &|round| {
                rate(&round[0]) / rate(&round[peer])
            });
        }
        let many = format!("{name} with 1,000 routes, relative to 10");
        row(many, PromisedBound::AtLeast(0.9), &|round| {
            rate(&round[MANY_ROUTES]) / rate(&round[0])
        });
        let logged = format!("{name} with the access log, relative to none");
        row(logged, PromisedBound::AtLeast(0.9), &|round| {
            rate(&round[ACCESS_LOG]) / rate(&round[0])
        });
    }
    row("peak memory, MB".to_owned(), PromisedBound::None, &|round| {
        round[0].peak_bytes / 1e6
    });
    let memory = "peak memory, relative to Traefik".to_owned();
    row(memory, PromisedBound::AtMost(0.25), &|round| {
        round[0].peak_bytes / round[TRAEFIK].peak_bytes
    });
    rows
}

fn h2load_command(files: &Path) -> Result<Command> {
    let folders = fs::read_dir(files.join("usr/lib")).context("h2load's packages have no libraries")?;
    let folders: Vec<PathBuf> = folders.flatten().map(|folder| folder.path()).collect();
    let mut command = Command::new(files.join("usr/bin/h2load"));
    command.env("LD_LIBRARY_PATH", std::env::join_paths(folders)?);
    Ok(command)
}

/// Runs h2load, and returns the number of requests. None of them may fail.
fn succeeded(h2load: &mut Command) -> Result<f64> {
    let output = h2load.output().context("cannot start h2load")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let count = |label| count_before(&text, label).with_context(|| format!("h2load printed no figures: {output:?}"));
    let requests = count("succeeded,")?;
    ensure!(
        requests > 0.0 && count("failed,")? + count("3xx,")? == 0.0,
        "requests have failed: {text}"
    );
    Ok(requests)
}

fn count_before(text: &str, label: &str) -> Option<f64> {
    let words: Vec<&str> = text.split_whitespace().collect();
    words.windows(2).find(|pair| pair[1] == label)?[0].parse().ok()
}

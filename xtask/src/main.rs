//! `cargo xtask`: checks, tests and measures this repository.
//!
//! It is written in Rust, so that a fresh machine needs only the toolchain. Rejected: shell scripts and make, which
//! need more tools to parse cargo's output, and are not checked before they run.

#![cfg_attr(not(test), warn(clippy::unwrap_used))]

mod bench;
mod cargo;
mod cli;
mod docs;
mod etcd_suite;
mod faults;
mod kubernetes_suite;
mod long;
mod package;
mod peers;
mod sim;
mod soak;
mod source;
mod test;
mod tidy;

use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask COMMAND; docs, sim, faults, soak, package and peers explain more with --help

  tidy                 checks the crate graph, purity, names, comments, texts, licences, formatting and lints
  test [--long] [--only STEP]…
                       runs everything that CI runs; with --long also what takes hours; STEP: a part of the
                       names that it prints behind ==>, to repeat those steps alone; it shares the build of
                       `cargo test` if there is one, and else builds without incremental state and line tables
  long                 runs drills in rows, and ten minutes of full load
  docs [--write] [PAGE]…
                       runs the commands of the manual, or writes the reference of the declaration
  bench [--quick] [PART]…
                       measures the release binary, and updates docs/benchmarks.md unless --quick shortens everything;
                       parts: writes five drills resources costs steady kubernetes simulation build;
                       without any, all and etcd
  bench etcd [--rounds N] [--only NAME]… [--quick] [-o json]
                       compares three nodes with three of etcd, side by side; NAME: the beginning of a case, as put-256
  sim [--seeds N] [--from S] [--scenario NAME] [--minutes M] [--nodes N] [-o json]
                       simulates clusters, one for each seed; a failure prints the command that repeats it
  faults [--times N] [--jobs ROUNDS] [--only NAME] [-o json]
                       runs the tests of real processes N times in a row
  soak --minutes M [--seed S] [-o json]
                       runs real processes under load and random faults, until Ctrl-C or for M minutes
  package [--only x86-64|arm64] [--out DIR]
                       builds a program without shared libraries, and a .deb, an .rpm and a container image of it
  etcd-suite [TEST]…   runs etcd's own end-to-end tests against revoada, all or the named ones
  kubernetes-suite [TEXT]…
                       runs Kubernetes' own conformance tests that need no Pods, on two clusters, one of which loses
                       nodes meanwhile; all, or those whose names contain TEXT
  peers [NAME]…        builds the real peers that tests and benchmarks use into the cache folder
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match words.as_slice() {
        [command, rest @ ..] if rest.iter().any(|word| ["--help", "-h"].contains(word)) => {
            print!("{}", usage_of(command));
            return ExitCode::SUCCESS;
        }
        ["tidy"] => tidy::run(),
        ["test", arguments @ ..] => match test::TestRunPlan::parse(arguments) {
            Some(plan) => test::run(&plan),
            None => return misused(),
        },
        ["long"] => long::alone(),
        ["etcd-suite", names @ ..] => etcd_suite::alone(names),
        ["kubernetes-suite", names @ ..] => kubernetes_suite::alone(names),
        ["bench", "etcd", arguments @ ..] => match bench::etcd::EtcdComparisonPlan::parse(arguments) {
            Some(plan) => bench::etcd::run(&plan),
            None => return misused(),
        },
        ["bench", parts @ ..] => match bench::BenchmarkPlan::parse(parts) {
            Some(plan) => bench::run(&plan),
            None => return misused(),
        },
        ["docs", arguments @ ..] => match docs::DocsArguments::parse(arguments) {
            Some(arguments) => docs::run(&arguments),
            None => return misused_as("docs"),
        },
        ["sim", arguments @ ..] => return ended(sim::run(arguments)),
        ["faults", arguments @ ..] => match faults::FaultTestPlan::parse(arguments) {
            Some(plan) => faults::run(&plan),
            None => return misused_as("faults"),
        },
        ["soak", arguments @ ..] => match soak::SoakTestPlan::parse(arguments) {
            Some(plan) => soak::run(&plan),
            None => return misused_as("soak"),
        },
        ["package", arguments @ ..] => match package::PackageArguments::parse(arguments) {
            Some(arguments) => package::run(&arguments),
            None => return misused_as("package"),
        },
        ["peers", names @ ..] => match peers::run(names) {
            Some(done) => done,
            None => return misused_as("peers"),
        },
        ["help" | "--help" | "-h"] => {
            print!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        _ => return misused(),
    };
    ended(done.map(|held| if held { ExitCode::SUCCESS } else { ExitCode::FAILURE }))
}

fn ended(done: anyhow::Result<ExitCode>) -> ExitCode {
    done.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

/// Returns the usage of a command, or the list of all commands for one that has no text of its own.
fn usage_of(command: &str) -> &'static str {
    match command {
        "docs" => docs::USAGE,
        "sim" => sim::USAGE,
        "faults" => faults::USAGE,
        "soak" => soak::USAGE,
        "package" => package::USAGE,
        "peers" => peers::USAGE,
        _ => USAGE,
    }
}

fn misused_as(command: &str) -> ExitCode {
    eprint!("{}", usage_of(command));
    ExitCode::from(2)
}

fn misused() -> ExitCode {
    eprint!("{USAGE}");
    ExitCode::from(2)
}

//! `cargo xtask`: checks, tests and measures this repository.
//!
//! It is written in Rust, so that a fresh machine needs only the toolchain. Rejected: shell scripts and make, which
//! need more tools to parse cargo's output, and are not checked before they run.

#![warn(clippy::unwrap_used)]

mod application;
mod bench;
mod cargo;
mod cli;
mod conformance;
mod docs;
mod etcd_suite;
mod faults;
mod ginkgo;
mod kubernetes_suite;
mod long;
mod package;
mod peers;
mod released;
mod shared_target;
mod sim;
mod soak;
mod source;
mod test;
mod tidy;

use std::process::ExitCode;

use conformance::UpstreamSuite;

const USAGE: &str = "\
usage: cargo xtask COMMAND

  tidy
      Checks the crate graph, import circles, purity, texts, links, licences,
      formatting and lints.
  test [--long] [--only STEP]…
      Runs everything that CI runs. --long adds tests that take hours. --only
      selects the steps whose names, printed after ==>, contain STEP. With CI
      set, it builds without incremental compilation and debug info.
  long
      Runs five drills 20 times each, then ten minutes of full write load.
  docs [--write] [PAGE]…
      Runs the manual's commands, or regenerates the declaration reference.
  bench [--quick] [PART]…
      Benchmarks the profile `dist` and updates docs/benchmarks.md. --quick
      shortens the runs, saves nothing and does not fail for speed. PART is
      writes, five, drills, resources, costs, ingress, steady, kubernetes,
      network, volumes, floating, failover, idle, daily, simulation, package or
      build (default: all, then `bench etcd`).
  bench etcd [--rounds N] [--only PREFIX]… [--quick] [-o json]
      Compares three revoada nodes with three etcd members. --only selects the
      cases whose names start with PREFIX, such as put-256.
  sim [--seeds N] [--from S] [--scenario NAME] [OPTION]…
      Simulates one cluster per seed. A failure prints the command that
      reproduces it.
  faults [--times N] [--jobs ROUNDS] [--only NAME] [-o json]
      Repeats the process tests N times, to find flaky tests.
  soak [--application] --minutes M [--seed S] [-o json]
      Runs real processes under load and random faults for M minutes; with
      --application, a Compose application on three machines.
  package [--only x86-64|arm64] [--out DIR]
      Builds a static binary, a .deb, an .rpm and a container image.
  etcd-suite [TEST]…
      Runs etcd's end-to-end tests against revoada (default: all).
  kubernetes-suite [TEXT]…
      Runs Kubernetes' API conformance tests that need no Pods on two clusters,
      and kills nodes in one of them. TEXT selects the tests whose names
      contain it (default: all).
  kubernetes-suite --conformance [TEXT]…
      Runs all of Kubernetes' conformance tests on three namespaced machines,
      with stand-in images. Needs root and cgroup v1.
  kubernetes-suite --storage [TEXT]…
      Runs Kubernetes' tests of storage drivers on such machines, for the
      classes local and mirrored, for at most an hour.
  peers [NAME]…
      Installs the third-party programs that tests and benchmarks use.

docs, sim, faults, soak, package and peers have their own --help.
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
        ["kubernetes-suite", _, rest @ ..] if rest.iter().any(|word| word.starts_with("--")) => return misused(),
        ["kubernetes-suite", "--conformance", texts @ ..] => conformance::run(UpstreamSuite::Conformance, texts),
        ["kubernetes-suite", "--storage", texts @ ..] => conformance::run(UpstreamSuite::Storage, texts),
        ["kubernetes-suite", option, ..] if option.starts_with("--") => return misused(),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_help_text_fits_80_columns() {
        for command in ["help", "docs", "sim", "faults", "soak", "package", "peers"] {
            for line in usage_of(command).lines() {
                assert!(line.chars().count() <= 80, "{command}: {line}");
            }
        }
    }
}

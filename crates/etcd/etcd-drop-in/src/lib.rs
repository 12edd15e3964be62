//! A drop-in replacement for etcd 3.6, with its flags, its log, its signals and its exit codes.

#![warn(clippy::unwrap_used)]

mod flags;
mod log;
mod notify;
mod parts;
mod settings;
mod start;
mod urls;
mod wal;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;

use revoada_etcd_server::SERVED_AS as ETCD_VERSION;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use flags::{EtcdFlagValues, FlagError};
pub use parts::MemberParts;
use settings::EtcdServerSettings;
use start::{MemberExit, MemberStartError};

const USAGE: &str = "\
Usage:
  etcd [flags]              runs a member of a cluster
  etcd --config-file FILE   runs it with the settings of FILE, and ignores other
                            flags and environment variables
  etcd --version            prints the versions of the etcd API and of revoada
  etcd -h | --help          lists the flags

Examples:
  revoada etcd --data-dir a.etcd       a single member, on localhost:2379
  revoada etcd --config-file etcd.yaml
";

/// Runs as etcd's `main` does. The exit codes are etcd's: 2 for flags that cannot be parsed, 1 for invalid settings and
/// for failures. The caller has installed the process's cryptography for TLS.
pub fn main(arguments: &[String], parts: &MemberParts) -> ExitCode {
    let readable = |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.into_string().ok()?));
    let environment: BTreeMap<String, String> = std::env::vars_os().filter_map(readable).collect();
    let given = match EtcdFlagValues::read(arguments, &environment) {
        Ok(given) => given,
        Err(error) => return refuse(&error),
    };
    match given.switch("version") {
        Ok(true) => return print(&version()),
        Ok(false) => {}
        Err(error) => return refuse(&error),
    }
    if let Err(error) = log::install(&given) {
        return refuse(&error);
    }
    let settings = match EtcdServerSettings::read(&given) {
        Ok(settings) => settings,
        Err(error) => return refuse(&error),
    };
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }
    let runtime = match (parts.runtime)() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&MemberStartError::Other(error.to_string())),
    };
    let ended = runtime.block_on(serve(&settings, parts));
    // Work that blocks (a name that is looked up) is not waited for.
    runtime.shutdown_background();
    match ended {
        Ok((MemberExit::Removed, _)) => {
            tracing::warn!("the member has been permanently removed from the cluster");
            tracing::warn!("the data-dir used by this member must be removed");
            ExitCode::SUCCESS
        }
        Ok((MemberExit::Asked, signal)) => end_by(signal),
        Err(error) => fail(&error),
    }
}

/// Runs a member until a signal, which is returned.
async fn serve(
    settings: &EtcdServerSettings,
    parts: &MemberParts,
) -> Result<(MemberExit, Option<rustix::process::Signal>), MemberStartError> {
    let stop = CancellationToken::new();
    let signals = |error: std::io::Error| MemberStartError::Other(format!("cannot listen for signals: {error}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(signals)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(signals)?;
    let asked = stop.clone();
    let signal_task = tokio::spawn(async move {
        let signal = tokio::select! {
            _ = interrupt.recv() => rustix::process::Signal::INT,
            _ = terminate.recv() => rustix::process::Signal::TERM,
        };
        let name = if signal == rustix::process::Signal::INT {
            "interrupt"
        } else {
            "terminated"
        };
        // Cancel first, and log then: a log that cannot be written must not delay the shutdown.
        asked.cancel();
        tracing::info!(signal = name, "received signal; shutting down");
        signal
    });
    let end = start::run(settings, parts, &stop).await?;
    tracing::info!(name = settings.name, "data-dir" = %settings.data_dir.display(), "closed etcd server");
    let signal = if signal_task.is_finished() {
        signal_task.await.ok()
    } else {
        None
    };
    Ok((end, signal))
}

/// Ends the process by the received signal, as etcd does, so that its parent sees the reason. The init process of a
/// container cannot do that, and exits with 0.
fn end_by(signal: Option<rustix::process::Signal>) -> ExitCode {
    let me = rustix::process::getpid();
    if let Some(signal) = signal.filter(|_| !me.is_init()) {
        restore(signal);
        // One that does not arrive leaves the exit code below.
        let _ = rustix::process::kill_process(me, signal);
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
    ExitCode::SUCCESS
}

/// Restores the default action of a signal, which ends the process.
#[allow(unsafe_code, reason = "no safe function restores a signal's default")]
fn restore(signal: rustix::process::Signal) {
    // SAFETY: `signal(2)` with the default action touches no memory of this process, and nothing here relies on the
    // handler that it removes: the runtime that installed it is gone.
    unsafe {
        libc::signal(signal.as_raw(), libc::SIG_DFL);
    }
}

fn version() -> String {
    let (system, machine) = (std::env::consts::OS, std::env::consts::ARCH);
    let machine = match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let revoada = env!("CARGO_PKG_VERSION");
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: revoada {revoada}\nGo Version: none (Rust)\nGo OS/Arch: {system}/{machine}\n"
    )
}

fn help() -> String {
    let mut text = format!(
        "{USAGE}\n--heartbeat-interval is 50 ms and --election-timeout 150 ms if neither is set.\n\n\
         Flags, each with etcd's default:\n"
    );
    for flag in flags::FLAGS {
        let treatment = match flag.treatment {
            flags::FlagTreatment::Honoured => String::new(),
            flags::FlagTreatment::Ignored(why) => format!("    ignored: {why}\n"),
            flags::FlagTreatment::Refused(why) => format!("    refused: {why}\n"),
        };
        text = format!("{text}  --{} '{}'\n{treatment}", flag.name, flag.default);
    }
    text
}

fn print(text: &str) -> ExitCode {
    // A reader that went away has read enough.
    let _ = std::io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}

fn refuse(error: &FlagError) -> ExitCode {
    let (text, code) = match error {
        FlagError::Help => return print(&help()),
        FlagError::Usage(what) => (format!("{what}\n{USAGE}"), 2),
        FlagError::Invalid(what) => {
            let line = serde_json::json!({"level": "warn", "msg": "failed to verify flags", "error": what});
            (format!("{line}\n"), 1)
        }
    };
    // A closed stderr is not an error.
    let _ = std::io::stderr().write_all(text.as_bytes());
    ExitCode::from(code)
}

fn fail(error: &MemberStartError) -> ExitCode {
    tracing::error!(
        error = error as &dyn std::error::Error,
        "the member stopped with an error"
    );
    ExitCode::FAILURE
}

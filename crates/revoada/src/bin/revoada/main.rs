//! The command line: one file per command, one way to print, one way to fail.
//!
//! A command is a function from its arguments and the [`connect::CommandContext`] to an [`failure::CommandOutcome`]; everything that
//! is worth a test lives in the library or behind a pure function. The runtime has one thread: a command waits for
//! sockets and processes, and a node that shares its machine with four others is faster on one (a current-thread
//! runtime measured 10 to 20 % above two workers). Rejected: a framework that registers commands; the compiler checks
//! a `match`.

#![warn(clippy::unwrap_used)]

mod commands;
mod confirm;
mod connect;
mod failure;
mod help;
mod helpers;
mod local;
mod logins;
#[cfg(any(test, target_env = "musl"))]
#[expect(unsafe_code, reason = "a function of the C library has no safe form")]
mod memcmp;
mod node_client;
mod output;
mod polling;
mod printable;
mod terminal;

use std::io::Write as _;
use std::process::ExitCode;
use std::sync::OnceLock;

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _};
use revoada::node::START_LOG_TARGET;
use revoada_core::error::ErrorKind;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use commands::arguments::{self, Arguments, CliCommand, GlobalFlags, MACHINE_COMMANDS};
use connect::CommandContext;
use failure::{CliError, CommandOutcome};
use local::machine::MachineFolders;
use local::trial::folder::LocalClusterFolder;
use logins::{ClusterChoice, ClusterVariables, ContextFolder, TargetFlags};
use output::FormattedOutput;

/// A node's values are a kilobyte each, written by thousands and dropped in another order: the C library's allocator
/// spends as much time on that as everything else takes together.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if let Some(code) = helpers::run() {
        return code;
    }
    // With huge pages an idle node would take half as much memory again. The allocator is built not to ask for them, but a
    // kernel may give them to everybody. One that does not know the call has none.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    if let Some(arguments) = as_etcd() {
        return commands::etcd::main(&arguments);
    }
    let parsed = Arguments::command().try_get_matches();
    let parsed = parsed.and_then(|matches| {
        arguments::refuse_unused_options(&matches)?;
        Ok((Arguments::from_arg_matches(&matches)?, matches))
    });
    let (arguments, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return refuse(&help::explain(error)),
    };
    if let CliCommand::Etcd(etcd) = &arguments.command {
        return commands::etcd::main(&etcd.arguments);
    }
    let json = arguments.global.output == Some(output::OutputFormat::Json);
    finish(run(arguments, &matches), json)
}

/// Prints the error of a command, and returns its exit code.
fn finish(outcome: CommandOutcome, json: bool) -> ExitCode {
    let code = match outcome {
        Ok(exit) => exit.code(),
        Err(error) => {
            print_to_stderr(&error.text(json));
            error.code()
        }
    };
    ExitCode::from(code)
}

/// Returns the arguments behind `etcd`, if the program is called by that name or has it as its first argument. They
/// have their own syntax.
fn as_etcd() -> Option<Vec<String>> {
    let text = |argument: std::ffi::OsString| argument.to_string_lossy().into_owned();
    let mut arguments = std::env::args_os().map(text);
    let program = arguments.next()?;
    let called = std::path::Path::new(&program).file_name();
    if called.is_some_and(|name| name == commands::etcd::NAME) {
        return Some(arguments.collect());
    }
    (arguments.next()? == commands::etcd::NAME).then(|| arguments.collect())
}

/// Chooses the cluster. It reads no context yet, so that a broken one does not concern commands without a cluster.
fn command_context(global: GlobalFlags, dir_source: Option<ValueSource>) -> Result<CommandContext, CliError> {
    let is_dir_flag = dir_source == Some(ValueSource::CommandLine);
    if is_dir_flag && global.context.is_some() {
        return Err(CliError::invalid("--dir and --context both name a cluster").hint("pass only one of them"));
    }
    let holds_cluster = LocalClusterFolder::new(&global.dir).is_ok_and(|folder| folder.record().exists());
    let holds_node = dir_source == Some(ValueSource::EnvVariable)
        && MachineFolders::of(Some(&global.dir)).is_ok_and(|machine| machine.has_node());
    let flags = TargetFlags {
        endpoint: global.endpoint,
        context: global.context,
        is_folder_chosen: is_dir_flag || holds_cluster || holds_node,
    };
    let current = ContextFolder::of_user().ok().and_then(|folder| folder.current());
    let choice = ClusterChoice::new(flags, ClusterVariables::read(), current);
    Ok(CommandContext {
        dir: global.dir,
        is_dir_given: is_dir_flag || dir_source == Some(ValueSource::EnvVariable),
        endpoint: choice.endpoint.clone(),
        token: global.token,
        ca: global.ca,
        out: FormattedOutput::new(global.output),
        choice,
        login: OnceLock::new(),
    })
}

fn run(arguments: Arguments, matches: &ArgMatches) -> CommandOutcome {
    let Arguments { global, command } = arguments;
    log(global.verbose, matches!(command, CliCommand::Node(_)));
    revoada::system::install_crypto();
    let mut context = command_context(global, matches.value_source("dir"))?;
    if command.reports_afterwards() {
        context.out.must_fit_value()?;
    }
    if matches
        .subcommand_name()
        .is_some_and(|name| MACHINE_COMMANDS.contains(&name))
    {
        context = context.on_this_machine()?;
    }
    let runtime = match command {
        CliCommand::Node(_) => revoada::system::node_runtime(),
        _ => tokio::runtime::Builder::new_current_thread().enable_all().build(),
    };
    let runtime = runtime
        .map_err(|error| CliError::because(ErrorKind::Unavailable, "cannot start the asynchronous runtime", &error))?;
    let outcome = runtime.block_on(commands::run(&context, command));
    // Work that blocks (a name that is looked up) is not waited for.
    runtime.shutdown_background();
    outcome
}

/// Starts logging to stderr, at the level of `RUST_LOG`, or else of `-v`. A node logs more than a command, since its
/// log is a file.
fn log(verbose: u8, is_node: bool) {
    let level = match (verbose, is_node) {
        (0, false) => "error".to_owned(),
        // A node logs openraft's warnings itself, once and under its own name.
        // It logs a change of the members that has to be repeated as an error.
        (0, true) => format!(
            "warn,openraft=error,openraft::raft::api::management=off,{START_LOG_TARGET}=info,revoada_agent::shutdown=info"
        ),
        (1, _) => "info".to_owned(),
        (2, _) => "debug".to_owned(),
        _ => "trace".to_owned(),
    };
    let given = std::env::var("RUST_LOG").ok().and_then(|given| given.parse().ok());
    let filter: Targets = given.or_else(|| level.parse().ok()).unwrap_or_default();
    let terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        // The error would go to the stderr that cannot be written, and be a panic.
        .log_internal_errors(false)
        .with_ansi(terminal && !plain);
    // Only fails where a subscriber is installed already, and nothing here installs another.
    let _ = tracing_subscriber::registry().with(lines).with(filter).try_init();
}

/// Prints the output of clap. Help and version are answers, everything else is wrong usage.
fn refuse(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() {
        // A reader that went away has read enough.
        let _ = error.print();
        return ExitCode::SUCCESS;
    }
    if wants_json() {
        let rendered = error.render().to_string();
        let mut lines = rendered.lines().map(str::trim).filter(|line| !line.is_empty());
        let message = lines
            .next()
            .unwrap_or("invalid usage")
            .trim_start_matches("error: ")
            .to_owned();
        let mut failure = CliError::invalid(message);
        failure.failure.causes = lines.map(str::to_owned).collect();
        print_to_stderr(&failure.text(true));
    } else {
        // A closed stderr is not an error.
        let _ = error.print();
    }
    ExitCode::from(2)
}

/// Returns true if `-o json` is among arguments that clap could not parse.
fn wants_json() -> bool {
    let arguments: Vec<_> = std::env::args_os().collect();
    let joined = ["-ojson", "-o=json", "--output=json"];
    arguments
        .iter()
        .any(|argument| joined.iter().any(|joined| argument == joined))
        || arguments
            .windows(2)
            .any(|pair| (pair[0] == "-o" || pair[0] == "--output") && pair[1] == "json")
}

fn print_to_stderr(text: &str) {
    // A closed stderr is not an error; the exit code still reports the failure.
    let _ = std::io::stderr().lock().write_all(text.as_bytes());
}

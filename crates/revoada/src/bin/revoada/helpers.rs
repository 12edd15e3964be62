//! The table of the hidden commands by which a node starts its helper processes.
//!
//! They run before anything else, because a helper forks, enters namespaces or gives up root, and so must have no other thread.
//! Keep their command lines: during an upgrade, a node of one version starts the program of another.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use clap::{Args as _, FromArgMatches as _};
use revoada_system::helper;

use crate::commands::machine::guard::{self, GuardArguments};

/// Runs a helper, with the arguments behind its name.
type HelperMain = fn(&[OsString]) -> ExitCode;

/// The helpers, by the first arguments of the program. The first entry that matches applies.
const HELPERS: &[(&[&str], HelperMain)] = &[
    (&["guard"], guard_main),
    (&[revoada_floating::KEEPER_COMMAND], revoada_floating::keeper_main),
    (&["task", "detached"], detached_main),
    (&["task", "gateway"], revoada_holder::gateway_main),
    (&["task", "hosts"], revoada_holder::hosts_main),
    (&["task", "ingress"], ingress_main),
    (&["task", "mirror"], revoada_mirror_engine::engine_main),
    (&["task", "network"], revoada_holder::holder_main),
    (&["task", "resolver"], revoada_holder::resolver_main),
    (&["task", "rules-trial"], revoada_holder::rules_trial_main),
    (&["task", "switch"], revoada_switch::switch_main),
    // The supervisors of tasks, and the agent's other processes.
    (&["task"], revoada_agent::helper_main),
];

/// Runs the helper that the program's arguments name; none if they name none.
pub fn run() -> Option<ExitCode> {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    HELPERS.iter().find_map(|(name, main)| {
        let (first, rest) = arguments.split_at_checked(name.len())?;
        (first == *name).then(|| main(rest))
    })
}

/// Runs `guard`, which fences the Pods of this machine.
fn guard_main(arguments: &[OsString]) -> ExitCode {
    // It locks its memory, which huge pages would multiply. A kernel that does not know the call has none.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let command = GuardArguments::augment_args(clap::Command::new("revoada guard").no_binary_name(true));
    let parsed = command.try_get_matches_from(arguments);
    match parsed.and_then(|matches| GuardArguments::from_arg_matches(&matches)) {
        Ok(parsed) => crate::finish(guard::run(&parsed), false),
        Err(error) => crate::refuse(&error),
    }
}

/// Runs `task detached PROGRAM ARGUMENTS…`: becomes a helper that does not detach from its node by itself.
fn detached_main(arguments: &[OsString]) -> ExitCode {
    let [program, arguments @ ..] = arguments else {
        return refuse_usage();
    };
    helper::detach(c"revoada");
    let error = Command::new(program).args(arguments).exec();
    crate::print_to_stderr(&format!("cannot run {}: {error}\n", program.display()));
    ExitCode::FAILURE
}

/// Runs `task ingress FOLDER`.
fn ingress_main(arguments: &[OsString]) -> ExitCode {
    let [folder] = arguments else {
        return refuse_usage();
    };
    crate::log(0, true);
    revoada_proxy::process_main(folder.as_ref())
}

fn refuse_usage() -> ExitCode {
    crate::print_to_stderr("only nodes run `revoada task`; to run a job, use `revoada apply -f FILE`\n");
    ExitCode::from(2)
}

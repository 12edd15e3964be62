//! The entry points of the programs, each with the arguments behind its name. Call them before any thread is started.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::process::ExitCode;

use crate::{lender, process, resolver_relay, rules_trial};

/// Runs `revoada task network SOCKET`, the holder of an allocation's network.
pub fn holder_main(arguments: &[OsString]) -> ExitCode {
    let [socket] = arguments else {
        return usage("network SOCKET");
    };
    let failed = |error: io::Error| io::Error::other(format!("cannot serve {}: {error}", socket.display()));
    exit_code(process::serve(socket.as_ref()).map_err(failed))
}

/// Runs `revoada task gateway FOLDER`, which holds the network with the node's own address.
pub fn gateway_main(arguments: &[OsString]) -> ExitCode {
    match arguments {
        [folder] => exit_code(lender::lender_main(folder.as_ref())),
        _ => usage("gateway FOLDER"),
    }
}

/// Runs `revoada task resolver FOLDER`, which asks the machine's resolvers for the holders.
pub fn resolver_main(arguments: &[OsString]) -> ExitCode {
    match arguments {
        [folder] => exit_code(resolver_relay::relay_main(folder.as_ref())),
        _ => usage("resolver FOLDER"),
    }
}

/// Runs `revoada task hosts`, which describes the network of its container as a holder would.
pub fn hosts_main(arguments: &[OsString]) -> ExitCode {
    match arguments {
        [] => exit_code(writeln!(io::stdout(), "{}", process::describe())),
        _ => usage("hosts"),
    }
}

/// Runs `revoada task rules-trial`, which checks that the kernel takes the rules of a holder.
pub fn rules_trial_main(arguments: &[OsString]) -> ExitCode {
    match arguments {
        [] => rules_trial::main(),
        _ => usage("rules-trial"),
    }
}

fn usage(command: &str) -> ExitCode {
    eprintln!("usage: revoada task {command}");
    ExitCode::from(2)
}

fn exit_code(result: io::Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("{error}");
    ExitCode::FAILURE
}

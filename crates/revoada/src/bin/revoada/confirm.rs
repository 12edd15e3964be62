//! Asks before a command does something that cannot be undone.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use tokio::sync::oneshot;

use crate::failure::CliError;

/// Returns true if there is a terminal to ask on.
pub fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks for a confirmation on a terminal, unless `yes` gives it. Without a terminal this is an error.
pub async fn confirm(what: &str, yes: bool) -> Result<(), CliError> {
    if yes {
        return Ok(());
    }
    if !can_ask() {
        return Err(CliError::invalid(format!("this needs a confirmation: {what}"))
            .hint("pass --yes to confirm it without a terminal"));
    }
    let not_asked = |error: io::Error| CliError::file("cannot ask for a confirmation", &error);
    let mut stderr = io::stderr();
    write!(stderr, "{what}. Type yes to continue: ")
        .and_then(|()| stderr.flush())
        .map_err(not_asked)?;
    let (given, answer) = oneshot::channel();
    // Read on a thread that does not keep the process from exiting, so that an interrupt takes effect at once.
    std::thread::spawn(move || {
        let mut answer = String::new();
        let read = io::stdin().lock().read_line(&mut answer);
        // The receiver is gone if the command was interrupted.
        drop(given.send(read.map(|_| answer)));
    });
    let answer = answer.await.unwrap_or_else(|_| Ok(String::new())).map_err(not_asked)?;
    if answer.trim() == "yes" {
        Ok(())
    } else {
        Err(CliError::invalid("not confirmed: nothing was done"))
    }
}

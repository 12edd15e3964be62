//! Asks before a command does something that cannot be undone.
//!
//! Without a terminal nothing is asked: the command exits with 2 before it has changed anything, and names the flag that
//! answers just that question.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use tokio::sync::oneshot;

use crate::failure::CliError;
use crate::output::printable;

/// One answer to a question.
pub struct Choice<T> {
    /// The word that the user types.
    pub word: &'static str,
    /// The flag that gives this answer in advance.
    pub flag: &'static str,
    /// Its effect, such as "keep the volume as it is".
    pub effect: &'static str,
    pub value: T,
}

/// Returns true if there is a terminal to ask on.
pub fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks for a confirmation, unless `--yes` gives it.
pub async fn confirm(what: &str, yes: bool) -> Result<(), CliError> {
    confirm_by_flag(what, "--yes", yes).await
}

/// Asks for a confirmation, unless `flag` is given.
pub async fn confirm_by_flag(what: &str, flag: &str, is_given: bool) -> Result<(), CliError> {
    if is_given {
        return Ok(());
    }
    if !can_ask() {
        return Err(CliError::invalid(format!("this needs a confirmation: {what}"))
            .hint(format!("pass {flag} to confirm it without a terminal")));
    }
    match prompt(&format!("{}. Type yes to continue: ", printable(what)))
        .await?
        .as_str()
    {
        "yes" => Ok(()),
        _ => Err(CliError::invalid("not confirmed: nothing was done")),
    }
}

/// Asks for one of several answers, unless a flag has `given` it.
pub async fn choose<T: Copy>(situation: &str, choices: &[Choice<T>], given: Option<T>) -> Result<T, CliError> {
    if let Some(given) = given {
        return Ok(given);
    }
    let listed = |name: fn(&Choice<T>) -> &str| {
        let described = choices.iter().map(|one| format!("{} to {}", name(one), one.effect));
        described.collect::<Vec<_>>().join(", or ")
    };
    if !can_ask() {
        return Err(CliError::invalid(situation).hint(format!("pass {}", listed(|one| one.flag))));
    }
    let answer = prompt(&format!("{}.\nType {}: ", printable(situation), listed(|one| one.word))).await?;
    let chosen = choices.iter().find(|one| one.word == answer);
    chosen
        .map(|one| one.value)
        .ok_or_else(|| CliError::invalid("nothing was chosen, and nothing was done"))
}

/// Prints `text`, and returns the next line of the terminal.
async fn prompt(text: &str) -> Result<String, CliError> {
    let not_asked = |error: io::Error| CliError::file("cannot ask on the terminal", &error);
    let mut stderr = io::stderr();
    write!(stderr, "{text}")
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
    Ok(answer.trim().to_owned())
}

//! The questions about relative mounts, and the flags that answer them in advance.

use clap::Args;

use super::RelativePlan;
use crate::confirm::{Choice, choose, confirm_by_flag};
use crate::failure::CliError;

/// The answers to the questions about relative mounts.
#[derive(Debug, Default, Args)]
pub struct RelativeAnswers {
    /// Keeps the volume of a folder that has changed since it was sent
    #[arg(long, conflicts_with = "import_folders")]
    pub keep_volumes: bool,
    /// Replaces that volume's files by the folder
    #[arg(long)]
    pub import_folders: bool,
    /// Deletes the files from a volume that its folder no longer has
    #[arg(long)]
    pub delete_files: bool,
    /// Keeps the service's version of a file that you have changed too
    #[arg(long, conflicts_with = "replace_changed_files")]
    pub keep_changed_files: bool,
    /// Replaces that version by yours
    #[arg(long)]
    pub replace_changed_files: bool,
    /// Moves replicas to one node if they begin to share a folder
    #[arg(long)]
    pub gather_replicas: bool,
    /// Goes on with the newest copy of a folder that version 0.8.0 gave to each replica
    #[arg(long, conflicts_with = "release_copies")]
    pub keep_newest_copy: bool,
    /// Goes on without such copies, and keeps them as released volumes
    #[arg(long)]
    pub release_copies: bool,
}

/// An answer that needs no further words.
pub(super) struct Answer {
    pub word: &'static str,
    pub flag: &'static str,
    pub effect: &'static str,
    /// Its flag is given.
    pub is_given: bool,
}

impl RelativePlan<'_> {
    /// Asks for a confirmation. A dry run only names it.
    pub(super) async fn confirm(&mut self, what: &str, flag: &str, is_given: bool) -> Result<(), CliError> {
        if !self.options.is_dry_run {
            return confirm_by_flag(what, flag, is_given).await;
        }
        self.warn(match is_given {
            true => what.to_owned(),
            false => format!("this would need a confirmation, or {flag}: {what}"),
        });
        Ok(())
    }

    /// Asks whether the cluster's data stays or is replaced, and returns true for the latter. A dry run only names that.
    pub(super) async fn is_replaced(
        &mut self,
        situation: &str,
        keep: Answer,
        replace: Answer,
    ) -> Result<bool, CliError> {
        let given = (keep.is_given || replace.is_given).then_some(replace.is_given);
        if self.options.is_dry_run {
            self.warn(match given {
                Some(false) => format!("{situation}; this would {}", keep.effect),
                Some(true) => format!("{situation}; this would {}", replace.effect),
                None => format!(
                    "this would need an answer, or {} or {}: {situation}",
                    keep.flag, replace.flag
                ),
            });
            return Ok(given == Some(true));
        }
        let choices = [(keep, false), (replace, true)].map(|(answer, value)| Choice {
            word: answer.word,
            flag: answer.flag,
            effect: answer.effect,
            value,
        });
        choose(situation, &choices, given).await
    }
}

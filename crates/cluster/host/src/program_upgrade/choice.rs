//! The programs in a node's folder, and the file that says which one runs.
//!
//! The node writes its choice and stops; the launcher in `revoada node` reads it and starts that program. Rejected: replacing
//! the installed file, which may be read-only, belongs to a package, and is shared by the nodes of `up`.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use revoada_content::ContentAddress;
use revoada_system::durable_file::{self, FileReaders};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::model::ProgramDescription;
use crate::folder_entries::PROGRAMS_FOLDER;

static LAUNCHER: OnceLock<ProgramLauncher> = OnceLock::new();

/// The launcher that has started this process, as its node sees it.
#[derive(Debug, Clone)]
pub struct ProgramLauncher {
    /// The installed program.
    pub installed: PathBuf,
    /// The program of this process; none for the installed one.
    pub running: Option<ContentAddress>,
    /// The node's configuration file.
    pub config: PathBuf,
    /// The node cancels it when it has chosen another program.
    pub restart: CancellationToken,
}

/// Declares that this process starts the program that its node chooses. Without that, nodes refuse rollouts: they are part of
/// some other program.
pub fn provide_launcher(launcher: ProgramLauncher) {
    // Only the first call counts.
    let _ = LAUNCHER.set(launcher);
}

pub(super) fn launcher() -> Option<&'static ProgramLauncher> {
    LAUNCHER.get()
}

/// The progress of a node's switch to the program of a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChoiceStage {
    /// The launcher has yet to start it.
    Due,
    /// It was started once. A launcher that finds this goes back.
    Trying,
    /// It has passed its trial.
    Kept,
    /// The node has gone back by itself.
    Failed,
    /// The leader has sent the node back.
    Reverted,
    /// Another program was installed afterwards.
    Replaced,
}

/// The program that a node runs. The installed version reads the file that later ones write, so they may only add fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramChoice {
    /// The number of the last rollout in which the node has switched.
    pub rollout: u64,
    /// The progress of that switch.
    pub stage: ChoiceStage,
    /// The program to run; none for the installed one.
    pub program: Option<ContentAddress>,
    /// The program to go back to; none for the installed one.
    pub former: Option<ContentAddress>,
    /// The hash of the installed program at the switch; none if its file was gone.
    pub installed: Option<ContentAddress>,
    /// The time for which the program has to serve.
    pub trial_ms: u64,
    /// The names of the components that were ready before the switch.
    pub components: Vec<String>,
    /// The reason for the stage `Failed`.
    pub why: String,
}

impl ProgramChoice {
    /// Chooses the former program, because the new one has failed.
    pub fn fail(&mut self, why: String) {
        tracing::error!(why, "the new binary has failed; rolling this node back");
        (self.stage, self.program, self.why) = (ChoiceStage::Failed, self.former.take(), why);
    }

    /// Chooses the installed program, which is another one than at the switch.
    pub fn replace(&mut self) {
        (self.stage, self.program, self.former) = (ChoiceStage::Replaced, None, None);
    }
}

/// Returns the BLAKE3 hash of a file. Blocks.
pub fn address_of(path: &Path) -> io::Result<ContentAddress> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(File::open(path)?)?;
    Ok(ContentAddress(hasher.finalize().into()))
}

/// The folder of a node's programs, which exists from its first rollout on. All access blocks.
#[derive(Debug, Clone)]
pub struct ProgramFolder(PathBuf);

impl ProgramFolder {
    /// Names the one in the folder of a node.
    pub fn of(node: &Path) -> Self {
        Self(node.join(PROGRAMS_FOLDER))
    }

    /// Returns the path of a program. Its name is the one that `ps` shows.
    pub fn program(&self, address: ContentAddress) -> PathBuf {
        self.0.join(address.to_string()).join("revoada")
    }

    /// Returns the path of the program to which a choice goes back.
    pub(super) fn former_program(&self, choice: &ProgramChoice, launcher: &ProgramLauncher) -> PathBuf {
        (choice.former).map_or_else(|| launcher.installed.clone(), |former| self.program(former))
    }

    fn description_file(&self, address: ContentAddress) -> PathBuf {
        self.0.join(address.to_string()).join("description.json")
    }

    /// Reads the description that a program has given of itself.
    pub fn description(&self, address: ContentAddress) -> Option<ProgramDescription> {
        serde_json::from_slice(&fs::read(self.description_file(address)).ok()?).ok()
    }

    /// Stores that description durably.
    pub(super) fn describe(&self, address: ContentAddress, description: &ProgramDescription) -> io::Result<()> {
        let bytes = serde_json::to_vec(description)?;
        durable_file::write(&self.description_file(address), &bytes, FileReaders::Owner)
    }

    /// Returns the file that a launcher locks, and in which it writes its process id while it is the node's parent.
    pub fn launcher_pid(&self) -> PathBuf {
        self.0.join("launcher.pid")
    }

    /// Returns the file whose content a node on trial changes for as long as it serves.
    pub fn heartbeat(&self) -> PathBuf {
        self.0.join("heartbeat")
    }

    /// Returns the file of the choice.
    pub fn choice_file(&self) -> PathBuf {
        self.0.join("choice.json")
    }

    /// Reads the choice; none if the node has never switched, or if the file is damaged, which is logged.
    pub fn choice(&self) -> Option<ProgramChoice> {
        let path = self.choice_file();
        match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(choice) => return Some(choice),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
            Err(error) => tracing::error!(path = %path.display(), %error, "cannot read which program to run"),
        }
        None
    }

    /// Stores the choice durably.
    pub fn choose(&self, choice: &ProgramChoice) -> io::Result<()> {
        durable_file::write(&self.choice_file(), &serde_json::to_vec(choice)?, FileReaders::Owner)
    }

    /// Creates an empty folder for a program, durably.
    pub(super) fn make_room(&self, address: ContentAddress) -> io::Result<()> {
        // An interrupted attempt may have left the folder without its sync, so this syncs even if it exists.
        fs::create_dir_all(self.0.join(address.to_string()))?;
        durable_file::sync_folder(&self.0)?;
        durable_file::sync_folder(durable_file::folder_of(&self.0))
    }

    /// Deletes all programs but those that the choice names.
    pub(super) fn tidy(&self, choice: Option<&ProgramChoice>) {
        let kept = choice.map_or([None; 2], |choice| [choice.program, choice.former]);
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let address = entry.file_name().to_str().and_then(|name| name.parse().ok());
            if address.is_some()
                && !kept.contains(&address)
                && let Err(error) = fs::remove_dir_all(entry.path())
            {
                tracing::warn!(path = %entry.path().display(), %error, "cannot delete an old program");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program_upgrade::pinned::choice;

    #[test]
    fn only_the_chosen_program_and_the_former_one_are_kept() {
        let node = tempfile::tempdir().unwrap();
        let folder = ProgramFolder::of(node.path());
        assert_eq!(folder.choice(), None);
        folder.tidy(None);
        assert!(!folder.0.exists());

        let addresses = [1, 2, 9].map(|byte| ContentAddress([byte; 32]));
        for address in addresses {
            folder.make_room(address).unwrap();
            fs::write(folder.program(address), "x").unwrap();
        }
        let mut choice = choice();
        folder.choose(&choice).unwrap();
        folder.tidy(Some(&choice));
        assert_eq!(addresses.map(|one| folder.program(one).exists()), [true, true, false]);
        assert_eq!(folder.choice().as_ref(), Some(&choice));

        choice.fail("no".to_owned());
        folder.tidy(Some(&choice));
        assert_eq!(addresses.map(|one| folder.program(one).exists()), [false, true, false]);
    }
}

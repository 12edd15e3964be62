//! Decides with which program `revoada node` runs its node: the installed one, or one that a rollout has brought.
//!
//! A program that has passed its trial replaces this process. From a switch on, the process stays as the node's parent
//! instead, so systemd, a container and `up` keep their process, and going back needs nothing from the new program. Rejected:
//! a watcher beside the node. It ends with the unit or the container when the new program exits.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use revoada::node::program_upgrade::{ChoiceStage, ProgramFolder, ProgramLauncher, address_of, provide_launcher};
use revoada_content::ContentAddress;
use revoada_core::FeatureLevel;
use revoada_core::error::ErrorKind;
use revoada_core::resource::decode_text;
use revoada_store::locked_file::{LockRefusal, LockedFile};
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::parent;
use crate::failure::{CliError, CommandExit, CommandOutcome};

/// The variable with the [`LaunchNote`].
const NOTE: &str = "REVOADA_LAUNCH";
/// The variable with the path of the installed program, which need not be UTF-8.
const INSTALLED: &str = "REVOADA_LAUNCH_INSTALLED";
/// The program of this process, even if its file was replaced.
const THIS_PROGRAM: &str = "/proc/self/exe";

/// The exit code by which a node tells its parent that it has chosen another program.
pub const EXIT_SWITCH: u8 = 75;
/// The exit code by which it tells its parent that it was asked to stop. Any broken program may exit with 0.
pub const EXIT_STOP_REQUESTED: u8 = 76;

/// The task of a process that a launcher starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LaunchStep {
    /// Run the node.
    Serve,
    /// Become the node's parent.
    Watch,
    /// Tie this process to that parent, and become the program.
    Enter {
        parent: u32,
        program: Option<ContentAddress>,
    },
    /// Run the node as its child.
    ServeAsChild,
}

/// A launcher's message to the next program, which is of another version.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LaunchNote {
    /// The node's folder. Its tasks may inherit the variable, and start other nodes.
    folder: String,
    /// The program that gets the note; none for the installed one.
    running: Option<ContentAddress>,
    step: LaunchStep,
}

/// The result of a launch that has not replaced this process.
pub enum LaunchOutcome {
    /// This process runs the node.
    Serve(NodeLauncher),
    /// It was the parent of a node that has ended.
    Ended(CommandExit),
}

/// See the module.
pub struct NodeLauncher {
    pub programs: ProgramFolder,
    /// Cancelled when the node has chosen another program.
    pub restart: CancellationToken,
    folder: PathBuf,
    installed: PathBuf,
    running: Option<ContentAddress>,
    /// None if an operator or systemd has started this process.
    step: Option<LaunchStep>,
}

/// Returns the folder of a node. The rest of its configuration may be for a later version.
pub fn folder_of(config: &Path) -> Option<PathBuf> {
    #[derive(Deserialize)]
    struct ConfiguredFolder {
        folder: PathBuf,
    }
    let bytes = fs::read(config).ok()?;
    let configured: ConfiguredFolder = serde_saphyr::from_str(&decode_text(&bytes).ok()?).ok()?;
    std::path::absolute(config.parent()?.join(configured.folder)).ok()
}

/// Becomes the chosen program, or its parent, unless this one is the chosen one.
pub async fn launch(folder: PathBuf, config: &Path) -> Result<LaunchOutcome, CliError> {
    let launcher = NodeLauncher::of_process(folder);
    let is_parent = match launcher.step {
        None => launcher.begin()?,
        Some(LaunchStep::Watch) => true,
        Some(LaunchStep::Enter { parent, program }) => return Err(launcher.enter(parent, program)),
        Some(LaunchStep::Serve | LaunchStep::ServeAsChild) => false,
    };
    if launcher.step.is_some() {
        // The kernel has named it after `/proc/self/exe`. The name only helps operators.
        let _ = rustix::thread::set_name(c"revoada");
    }
    if is_parent {
        return parent::run(&launcher).await.map(LaunchOutcome::Ended);
    }
    provide_launcher(ProgramLauncher {
        installed: launcher.installed.clone(),
        running: launcher.running,
        config: config.to_owned(),
        restart: launcher.restart.clone(),
    });
    Ok(LaunchOutcome::Serve(launcher))
}

fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(LockedFile::take(file), Err(LockRefusal::Held { .. })))
}

/// Returns the error of a node whose launcher runs already.
pub fn already_runs(lock: &Path) -> CliError {
    let owner = fs::read_to_string(lock).unwrap_or_default();
    let message = format!(
        "this node could not start: it is already running, as process {}",
        owner.trim()
    );
    CliError::new(ErrorKind::Unavailable, message)
}

impl NodeLauncher {
    fn of_process(folder: PathBuf) -> Self {
        let note = std::env::var(NOTE).ok();
        let note = note.and_then(|note| serde_json::from_str::<LaunchNote>(&note).ok());
        let note = note.filter(|note| note.folder == folder.to_string_lossy());
        let installed = note.as_ref().and(std::env::var_os(INSTALLED)).map(PathBuf::from);
        let own = || std::env::current_exe().unwrap_or_else(|_| THIS_PROGRAM.into());
        Self {
            programs: ProgramFolder::of(&folder),
            restart: CancellationToken::new(),
            folder,
            installed: installed.unwrap_or_else(own),
            running: note.as_ref().and_then(|note| note.running),
            step: note.map(|note| note.step),
        }
    }

    /// Returns true if a parent has started this process, for a rollout.
    fn is_child(&self) -> bool {
        self.step == Some(LaunchStep::ServeAsChild)
    }

    /// Follows the stored choice after a start from outside. Returns true if a trial is due.
    fn begin(&self) -> Result<bool, CliError> {
        let Some(mut choice) = self.programs.choice() else {
            return Ok(false);
        };
        for lock in [self.folder.join("node.pid"), self.programs.launcher_pid()] {
            if is_locked(&lock) {
                return Err(already_runs(&lock));
            }
        }
        let stored = choice.clone();
        if let Some(program) = choice.program
            && address_of(Path::new(THIS_PROGRAM)).ok() != choice.installed
            && self.may_replace(program)
        {
            tracing::warn!("another program was installed after the last rollout, so this node runs the installed one");
            choice.replace();
        } else if choice.stage == ChoiceStage::Trying {
            choice.fail("the node was stopped, or lost power, during its trial".to_owned());
        }
        if choice != stored {
            parent::store(&self.programs, &choice);
        }
        if choice.stage == ChoiceStage::Due {
            return Ok(true);
        }
        if choice.program.is_some() {
            let error = self.replace_process(choice.program, LaunchStep::Serve);
            tracing::error!(%error, "cannot start the program of the last rollout; running the installed one");
            // Without a choice, the node fetches the program again.
            if let Err(error) = fs::remove_file(self.programs.choice_file()) {
                tracing::warn!(%error, "cannot delete the file that selects that binary");
            }
        }
        Ok(false)
    }

    /// Returns true if this program reads all data that the program of a rollout may have written.
    fn may_replace(&self, program: ContentAddress) -> bool {
        let chosen = self.programs.description(program);
        let Some(newer) = chosen.filter(|chosen| chosen.feature_level > FeatureLevel::NEWEST.number()) else {
            return true;
        };
        tracing::warn!(
            version = ?newer.version,
            "the installed program may be too old for this node's data, so the node keeps the last rollout's: \
             install a newer one, or run `revoada upgrade rollback`"
        );
        false
    }

    /// Becomes a program that dies with its parent, even one that never gets to ask for that. Returns only an error.
    fn enter(&self, parent: u32, program: Option<ContentAddress>) -> CliError {
        let parent = i32::try_from(parent).ok().and_then(Pid::from_raw);
        let error = match set_parent_process_death_signal(Some(Signal::KILL)) {
            Ok(()) if getppid() == parent => self.replace_process(program, LaunchStep::ServeAsChild),
            Ok(()) => io::Error::other("its parent has exited"),
            Err(errno) => errno.into(),
        };
        CliError::because(ErrorKind::Unavailable, "cannot start the program of this node", &error)
    }

    /// Runs a program in this process, unless its file differs from the one that was verified. Returns only an error.
    fn replace_process(&self, program: Option<ContentAddress>, step: LaunchStep) -> io::Error {
        if let Some(address) = program.filter(|_| program != self.running) {
            match address_of(&self.programs.program(address)) {
                Ok(found) if found == address => {}
                Ok(_) => return io::Error::other("its file is damaged"),
                Err(error) => return error,
            }
        }
        self.command(program, step).exec()
    }

    /// Returns the command that starts the program of this process again.
    pub fn own_command(&self, step: LaunchStep) -> Command {
        self.command(self.running, step)
    }

    fn command(&self, program: Option<ContentAddress>, step: LaunchStep) -> Command {
        let path = program.map_or_else(|| self.installed.clone(), |address| self.programs.program(address));
        let mut command = match program == self.running {
            true => Command::new(THIS_PROGRAM),
            false => Command::new(&path),
        };
        let note = LaunchNote {
            folder: self.folder.to_string_lossy().into_owned(),
            running: program,
            step,
        };
        let note = serde_json::to_string(&note).expect("a note has string keys only");
        let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
        command.arg0(path).args(arguments);
        command.env(NOTE, note).env(INSTALLED, &self.installed);
        command
    }

    /// Ends a process whose node has stopped without a failure, or continues with the program that it has chosen.
    pub fn finish(&self, is_final: bool) -> CommandOutcome {
        match (self.restart.is_cancelled() && !is_final, self.is_child()) {
            (false, false) => Ok(CommandExit::Done),
            (false, true) => Ok(CommandExit::Code(EXIT_STOP_REQUESTED)),
            (true, true) => Ok(CommandExit::Code(EXIT_SWITCH)),
            // A new image frees the node's memory and threads.
            (true, false) => {
                let error = self.own_command(LaunchStep::Watch).exec();
                Err(CliError::because(
                    ErrorKind::Unavailable,
                    "cannot restart this node",
                    &error,
                ))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_between_a_launcher_and_another_version_are_pinned() {
        let text = r#"{"folder":"/a","running":"<01>","step":"serve-as-child"}"#.replace("<01>", &"01".repeat(32));
        let note = LaunchNote {
            folder: "/a".to_owned(),
            running: Some(ContentAddress([1; 32])),
            step: LaunchStep::ServeAsChild,
        };
        assert_eq!(serde_json::to_string(&note).unwrap(), text);
        assert_eq!(serde_json::from_str::<LaunchNote>(&text).unwrap(), note);
        assert_eq!(serde_json::to_string(&LaunchStep::Serve).unwrap(), r#""serve""#);
        assert_eq!((NOTE, INSTALLED), ("REVOADA_LAUNCH", "REVOADA_LAUNCH_INSTALLED"));
        assert_eq!((EXIT_SWITCH, EXIT_STOP_REQUESTED), (75, 76));
    }

    #[test]
    fn the_folder_is_found_in_the_configuration_of_a_later_version() {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("node.yaml");
        assert_eq!(folder_of(&config), None);
        fs::write(&config, "name: a\nfolder: ./data\nfuture: {of: [1]}\n").unwrap();
        assert_eq!(folder_of(&config), Some(dir.path().join("data")));
    }
}

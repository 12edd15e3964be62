//! The commands with which a supervisor runs a container that the agent has created.

use rustix::fs::Mode;
use rustix::io::Errno;

use super::engine::EngineClient;
use super::options::ContainerOptions;
use super::{invalid, task_files, unwritable};
use crate::driver::{CommandLine, ContainerControl, TaskSetupError};
use crate::task::TaskContext;

/// The named pipe that is the input of an interactive container, among the agent's files about its task.
const INPUT_FILE: &str = "input";
/// The file there that podman's monitor creates when the kernel kills a process of the container for memory. Older monitors
/// create it in their working directory, where podman does not look for it.
pub(super) const OUT_OF_MEMORY_FILE: &str = "oom";

/// Starts a container with the pipe `$3` as its input.
const START_WITH_INPUT: &str = r#"exec "$1" start --attach --interactive "$2" <>"$3""#;
/// Succeeds if the container has run out of memory, by the file `$3` or by the engine.
const CHECK_MEMORY: &str =
    r#"[ -e "$3" ] || [ "$("$1" container inspect '--format={{.State.OOMKilled}}' "$2")" = true ]"#;
/// Attaches to the container again, or exits with its code if it has ended. It fails while the engine is down.
const ATTACH_AGAIN: &str = r#"sleep 1
state=$("$1" container inspect '--format={{.State.Running}} {{.State.ExitCode}}' "$2" 2>/dev/null) || exit 125
case $state in true*) exec "$1" attach --no-stdin --sig-proxy=false "$2";; esac
exit "${state#* }""#;

/// Returns the command that runs a script with the engine as `$1`, the container as `$2`, and a file of the task as `$3`.
fn script(engine: &EngineClient, task: &TaskContext, text: &str, id: &str, file: &str) -> CommandLine {
    let (program, file) = (engine.program.to_string_lossy(), task_files(task).join(file));
    CommandLine {
        program: "/bin/sh".into(),
        ..engine.command(&["-c", text, "sh", &program, id, &file.to_string_lossy()])
    }
}

/// Returns the command that starts a container, and has its output and its exit code.
pub(super) fn start(engine: &EngineClient, task: &TaskContext, id: &str) -> Result<CommandLine, TaskSetupError> {
    let options = ContainerOptions(&task.spec.config);
    let has_pipe = options.flag("interactive").map_err(invalid)? && !options.flag("tty").map_err(invalid)?;
    let mut command = engine.command(&["start", "--attach", id]);
    if engine.is_podman && has_pipe {
        // podman closes the container's input at the end of its own. A pipe that its reader also has open for writing
        // never ends.
        let pipe = task_files(task).join(INPUT_FILE);
        match rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, Mode::RUSR | Mode::WUSR) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(unwritable(error.into())),
        }
        command = script(engine, task, START_WITH_INPUT, id, INPUT_FILE);
    }
    command.folder = Some(task_files(task));
    Ok(command)
}

/// Returns the other commands for a container.
pub(super) fn control(engine: &EngineClient, task: &TaskContext, id: String) -> ContainerControl {
    // With the processes of the machine or of another container, some may outlive the container.
    let may_outlive_engine =
        !engine.is_podman && !matches!(ContainerOptions(&task.spec.config).text("pid_mode"), Ok(Some(_)));
    ContainerControl {
        signal: engine.command(&["kill", "--signal={signal}", &id]),
        remove: engine.removal(&[&id]),
        check_memory: Some(script(engine, task, CHECK_MEMORY, &id, OUT_OF_MEMORY_FILE)),
        attach_again: may_outlive_engine.then(|| script(engine, task, ATTACH_AGAIN, &id, "")),
        id,
        copies: Vec::new(),
    }
}

//! The container engine of this machine, by its command: docker or podman.

pub mod volumes;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use revoada_core::error::ErrorKind;
use tokio::process::Command;

use crate::failure::CliError;

/// The engines that are tried, in the order in which a node tries them.
const ENGINES: [&str; 2] = ["docker", "podman"];
/// Time limit of a question to an engine.
const QUESTION_TIME: Duration = Duration::from_secs(30);

/// An engine that has answered.
pub struct LocalEngine {
    program: PathBuf,
    /// It is podman, whatever its command is called.
    pub is_podman: bool,
}

impl LocalEngine {
    /// Returns the chosen engine, or else the first one that answers.
    pub async fn find(chosen: Option<&Path>) -> Result<Self, CliError> {
        Self::first_to_answer(chosen, &["version"]).await.map_err(|causes| {
            let mut error = CliError::new(ErrorKind::Unavailable, "no container engine answers on this machine");
            error.failure.causes = causes;
            error.hint("install or start docker or podman, or name one with --engine")
        })
    }

    /// Returns the chosen engine, or else the first one that has an image.
    pub async fn with_image(chosen: Option<&Path>, image: &str) -> Result<Self, CliError> {
        let question = ["image", "inspect", "--format={{.Id}}", "--", image];
        Self::first_to_answer(chosen, &question).await.map_err(|causes| {
            let mut error = CliError::new(
                ErrorKind::NotFound,
                format!("no engine on this machine has the image {image:?}"),
            );
            error.failure.causes = causes;
            error.hint("build or pull it first, with docker or podman")
        })
    }

    /// The error has a line for each engine.
    async fn first_to_answer(chosen: Option<&Path>, question: &[&str]) -> Result<Self, Vec<String>> {
        // A build runs in another folder.
        let chosen = chosen.map(|program| match program.components().count() {
            1 => program.to_owned(),
            _ => std::path::absolute(program).unwrap_or_else(|_| program.to_owned()),
        });
        let programs = chosen.map_or_else(|| ENGINES.map(PathBuf::from).to_vec(), |program| vec![program]);
        let mut causes = Vec::new();
        for program in programs {
            let mut engine = Self {
                program,
                is_podman: false,
            };
            match engine.ask(question).await {
                Ok(_) => {
                    engine.is_podman = engine
                        .ask(&["--version"])
                        .await
                        .is_ok_and(|text| text.contains("podman"));
                    return Ok(engine);
                }
                Err(why) => causes.push(format!("{}: {why}", engine.name())),
            }
        }
        Err(causes)
    }

    /// Returns its command, for messages.
    pub fn name(&self) -> String {
        self.program.display().to_string()
    }

    /// Returns its command, which ends with this one.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Returns true if its builder is buildx, which may keep a result in its own cache unless it gets `--load`.
    pub async fn needs_load(&self) -> bool {
        !self.is_podman
            && self
                .ask(&["build", "--help"])
                .await
                .is_ok_and(|help| help.contains("--load"))
    }

    /// Returns true if it has the image with this id.
    pub async fn has_image(&self, id: &str) -> bool {
        self.ask(&["image", "inspect", "--format={{.Id}}", "--", id])
            .await
            .is_ok()
    }

    /// Returns the output of a question, or the reason why there is none.
    async fn ask(&self, question: &[&str]) -> Result<String, String> {
        let answer = tokio::time::timeout(QUESTION_TIME, self.command().args(question).output()).await;
        match answer.map_err(|_| format!("no answer within {QUESTION_TIME:?}"))? {
            Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            Ok(output) => Err(last_line(&output.stderr)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err("not installed".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Writes an image to a temporary file without a name, in the format of `docker save`.
    pub async fn save(&self, image: &str) -> Result<File, CliError> {
        let temporary = |error: io::Error| CliError::temporary_file(&error);
        let file = tempfile::tempfile().map_err(temporary)?;
        let mut command = self.command();
        // Without a tag, docker would write all tags of the name.
        let has_version = image.rsplit('/').next().is_some_and(|last| last.contains([':', '@']));
        let is_id = image.len() >= 12 && image.bytes().all(|byte| byte.is_ascii_hexdigit());
        let tag = if has_version || is_id { "" } else { ":latest" };
        command.args(["save", "--", &format!("{image}{tag}")]);
        command
            .stdout(file.try_clone().map_err(temporary)?)
            .stderr(Stdio::piped());
        let why = match async { command.spawn()?.wait_with_output().await }.await {
            Ok(output) if output.status.success() => return Ok(file),
            Ok(output) => last_line(&output.stderr),
            Err(error) => error.to_string(),
        };
        let message = format!("{} cannot export the image {image}: {why}", self.name());
        Err(CliError::new(ErrorKind::Unavailable, message)
            .hint("the export needs as much room as the image; TMPDIR selects its folder"))
    }
}

fn last_line(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    text.trim().lines().last().unwrap_or("it failed").to_owned()
}

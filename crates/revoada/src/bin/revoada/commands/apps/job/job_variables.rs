//! The inputs of Nomad's job files: `--var`, `--var-file`, `NOMAD_VAR_NAME`, and the files that `file()` reads.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Args;
use revoada_core::resource::{Resource, hcl_blocks};
use revoada_jobspec::{JobFileFolders, JobFileVariables, VariableFile};
use serde_json::{Map, Value};

use crate::commands::resources::files;
use crate::failure::CliError;

/// The options for job files.
#[derive(Debug, Default, Args)]
pub struct JobFileArguments {
    /// Sets a variable of a Nomad job file; repeatable
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = assignment)]
    pub vars: Vec<(String, String)>,
    /// Variables for a Nomad job file, in HCL or JSON; repeatable
    #[arg(long = "var-file", value_name = "FILE")]
    pub var_files: Vec<PathBuf>,
}

fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let (name, value) = parts.ok_or("write NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Returns the names of the variables that a job file declares.
fn declared(source: &str) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    for block in hcl_blocks(source).unwrap_or_default() {
        match block.name {
            "variable" => names.extend(block.labels.into_iter().flatten()),
            "variables" => names.extend(hcl_blocks(block.body).into_iter().flatten().map(|inner| inner.name)),
            _ => {}
        }
    }
    names
}

fn assigned(file: &VariableFile) -> Vec<String> {
    match serde_json::from_str::<Map<String, Value>>(&file.text) {
        Ok(values) => values.into_iter().map(|(name, _)| name).collect(),
        Err(_) => (hcl_blocks(&file.text).into_iter().flatten())
            .map(|attribute| attribute.name.to_owned())
            .collect(),
    }
}

impl JobFileArguments {
    /// Returns true if a flag is given.
    pub fn is_given(&self) -> bool {
        !self.vars.is_empty() || !self.var_files.is_empty()
    }

    /// Refuses a `--var` that none of these job files declares. Returns a warning for each such name in a variable file,
    /// which may also serve other jobs.
    pub fn check(&self, jobs: &[&Resource]) -> Result<Vec<String>, CliError> {
        let sources = jobs.iter().filter_map(|job| job.content["spec"].as_str());
        let names: BTreeSet<&str> = sources.flat_map(declared).collect();
        if let Some((name, _)) = self.vars.iter().find(|(name, _)| !names.contains(name.as_str())) {
            let error = CliError::invalid(format!("--var {name}: no job file declares this variable"));
            return Err(error.hint(match names.is_empty() {
                true => "--var is for Nomad's job files; a Compose file reads the environment and .env".to_owned(),
                false => format!("the variables are: {}", Vec::from_iter(names).join(", ")),
            }));
        }
        let mut warnings = Vec::new();
        for file in self.files()? {
            let unused = assigned(&file)
                .into_iter()
                .filter(|name| !names.contains(name.as_str()));
            let warning = |name| format!("{}: {name} has no effect: no job file declares it", file.name);
            warnings.extend(unused.map(warning));
        }
        Ok(warnings)
    }

    fn files(&self) -> Result<Vec<VariableFile>, CliError> {
        let read = |path: &PathBuf| {
            let (name, text) = (files::name(path), files::read_text(path)?);
            Ok(VariableFile { name, text })
        };
        self.var_files.iter().map(read).collect()
    }

    /// Returns the inputs of the job file with this text, which is in `folder`.
    pub fn inputs(&self, source: &str, folder: Option<&Path>) -> Result<JobFileVariables, CliError> {
        let names = declared(source);
        let of_environment = |name: &&str| Some(((*name).to_owned(), std::env::var(format!("NOMAD_VAR_{name}")).ok()?));
        let flags = self.vars.iter().filter(|(name, _)| names.contains(name.as_str()));
        Ok(JobFileVariables {
            environment: names.iter().filter_map(of_environment).collect(),
            files: self.files()?,
            flags: flags.cloned().collect(),
            folders: Some(JobFileFolders {
                // The `nomad` command looks only in the working folder.
                bases: [Path::new(".")].into_iter().chain(folder).map(Path::to_owned).collect(),
                home: std::env::var("HOME").ok(),
            }),
        })
    }
}

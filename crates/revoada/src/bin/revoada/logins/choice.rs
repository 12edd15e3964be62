//! The order in which flags, folders, the environment and contexts decide the cluster of a command.

use std::ffi::OsString;
use std::path::PathBuf;

use super::variable;

/// The source that has decided the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ClusterSource {
    /// `--endpoint` or `--context`.
    Flag,
    /// `REVOADA_ENDPOINT` or `REVOADA_CONTEXT`.
    Environment,
    /// The current context, which the user may have selected long ago.
    CurrentContext,
    /// A folder, or the node of this machine.
    #[default]
    ThisMachine,
}

/// The flags that name a cluster, and the state of the folder.
#[derive(Debug, Clone, Default)]
pub struct TargetFlags {
    /// `--endpoint`.
    pub endpoint: Option<OsString>,
    /// `--context`.
    pub context: Option<String>,
    /// `--dir` is given, or the folder that applies without it holds a cluster.
    pub is_folder_chosen: bool,
}

/// The environment variables that name a cluster and a credential.
#[derive(Debug, Clone, Default)]
pub struct ClusterVariables {
    endpoint: Option<OsString>,
    context: Option<String>,
    has_dir: bool,
    token: Option<PathBuf>,
    ca: Option<PathBuf>,
}

impl ClusterVariables {
    /// Reads those of this process.
    pub fn read() -> Self {
        Self {
            endpoint: variable("REVOADA_ENDPOINT"),
            context: variable("REVOADA_CONTEXT").map(|name| name.to_string_lossy().into_owned()),
            has_dir: variable("REVOADA_DIR").is_some(),
            token: variable("REVOADA_TOKEN_FILE").map(PathBuf::from),
            ca: variable("REVOADA_CA_FILE").map(PathBuf::from),
        }
    }
}

/// The cluster of a command. Without an endpoint and a context it is on this machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterChoice {
    /// The source that has decided.
    pub source: ClusterSource,
    /// The one node to talk to.
    pub endpoint: Option<OsString>,
    /// The context. With an endpoint it supplies the credential and the CA.
    pub context: Option<String>,
    /// The context is named by `--context`, so that no other one may be used for the endpoint.
    pub is_context_flag: bool,
    /// The file of a token, from the environment.
    pub token: Option<PathBuf>,
    /// The CA file, from the environment.
    pub ca: Option<PathBuf>,
}

impl ClusterChoice {
    /// Decides by `--endpoint` and `--context`, the folder, the environment, and the `current` context, in this order.
    pub fn new(flags: TargetFlags, variables: ClusterVariables, current: Option<String>) -> Self {
        if flags.context.is_some() {
            return Self {
                source: ClusterSource::Flag,
                endpoint: flags.endpoint,
                context: flags.context,
                is_context_flag: true,
                ..Self::default()
            };
        }
        let (source, endpoint, context) = if flags.endpoint.is_some() {
            (ClusterSource::Flag, flags.endpoint, variables.context)
        } else if flags.is_folder_chosen {
            (ClusterSource::ThisMachine, None, None)
        } else if variables.endpoint.is_some() || variables.context.is_some() {
            (ClusterSource::Environment, variables.endpoint, variables.context)
        } else if current.is_some() && !variables.has_dir {
            (ClusterSource::CurrentContext, None, current)
        } else {
            (ClusterSource::ThisMachine, None, None)
        };
        Self {
            source,
            endpoint,
            context,
            is_context_flag: false,
            token: variables.token,
            ca: variables.ca,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the endpoint or the context that is chosen if these sources are present.
    fn chosen(present: &[&str]) -> String {
        let given = |source: &str| present.contains(&source).then(|| source.to_owned());
        let flags = TargetFlags {
            endpoint: given("--endpoint").map(Into::into),
            context: given("--context"),
            is_folder_chosen: given("folder").is_some(),
        };
        let variables = ClusterVariables {
            endpoint: given("REVOADA_ENDPOINT").map(Into::into),
            context: given("REVOADA_CONTEXT"),
            has_dir: given("REVOADA_DIR").is_some(),
            ..ClusterVariables::default()
        };
        let choice = ClusterChoice::new(flags, variables, given("current"));
        assert_eq!(choice.source == ClusterSource::CurrentContext, present == ["current"]);
        let endpoint = choice.endpoint.map(|endpoint| endpoint.into_string().unwrap());
        endpoint.or(choice.context).unwrap_or_else(|| "here".to_owned())
    }

    #[test]
    fn each_source_wins_over_those_behind_it() {
        let order = [
            "--endpoint",
            "--context",
            "folder",
            "REVOADA_ENDPOINT",
            "REVOADA_CONTEXT",
            "REVOADA_DIR",
            "current",
        ];
        let winners: Vec<String> = (0..=order.len()).map(|first| chosen(&order[first..])).collect();
        let expected = "--endpoint --context here REVOADA_ENDPOINT REVOADA_CONTEXT here current here";
        assert_eq!(winners.join(" "), expected);
    }
}

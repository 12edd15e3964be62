//! Writes the new values of a Secret to the variables of the jobs that read it. Their nodes then update the Pods' files.

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use revoada_jobs_api::{JobsCluster as _, WorkFailure, reader_with_host_options};
use revoada_scheduler::limits::VARIABLE_BYTES_MAX;
use revoada_scheduler::{JobRecord, JobVariable, WorkCommand, WorkRefused, WorkState};

use super::agents::secrets_of;
use super::term::TermState;
use crate::message::{SecretChange, encode, read_json};

/// Returns the commands for the variables that have other values of a Secret.
fn variable_updates(state: &WorkState, change: &SecretChange) -> Result<Vec<WorkCommand>, WorkRefused> {
    let mut commands = Vec::new();
    for job in state.all::<JobRecord>() {
        let is_beside = job
            .resource
            .as_ref()
            .is_some_and(|resource| resource.namespace == change.namespace);
        let Some(variable) = is_beside
            .then(|| state.get::<JobVariable>(&secrets_of(&job.key)))
            .flatten()
        else {
            continue;
        };
        let mut items = variable.items.clone();
        for (key, value) in &mut items {
            if let Some(new) = change.values.get(key) {
                value.clone_from(new);
            }
        }
        if items == variable.items {
            continue;
        }
        if !change.has_host_access
            && let Some(reader) = reader_with_host_options(state, &variable.key)
        {
            return Err(WorkRefused::Conflict(format!(
                "the job {:?} accesses the host ({}) and would read the new values, so changing this Secret needs host access",
                reader.job.name,
                reader.options.join("; ")
            )));
        }
        if items.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > VARIABLE_BYTES_MAX {
            return Err(WorkRefused::Invalid(format!(
                "the job {:?} would take more than {VARIABLE_BYTES_MAX} bytes from Secrets",
                job.key.name
            )));
        }
        commands.push(WorkCommand::PutVariable {
            key: variable.key.clone(),
            items,
            check_index: Some(variable.indexes.modify),
        });
    }
    Ok(commands)
}

impl TermState {
    pub(super) async fn change_secret(&self, body: Body) -> Result<Response, WorkFailure> {
        let change = read_json::<SecretChange>(body).await;
        let change = change.map_err(|error| WorkRefused::Invalid(error.to_string()))?;
        let state = self.newest().await?;
        let commands = variable_updates(&state, &change)?;
        let has_readers = !commands.is_empty();
        if !change.is_trial {
            for command in commands {
                self.execute(command).await?;
            }
        }
        Ok(encode(&has_readers).into_response())
    }
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::{JobResource, NamespacedName, StringMap};

    use super::super::fixtures::{cluster, register};
    use super::*;

    fn items(pairs: [(&str, &str); 2]) -> StringMap {
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
    }

    #[test]
    fn a_job_gets_the_values_that_it_reads_from_a_secret_of_its_namespace() {
        let (mut state, mut command) = (cluster(1), register("web", 1, "n1", false));
        if let WorkCommand::Register(registration) = &mut command {
            registration.resource = Some(JobResource::default());
        }
        let key = secrets_of(&NamespacedName::new("default", "web"));
        let put = WorkCommand::PutVariable {
            key: key.clone(),
            items: items([("a", "old"), ("b", "kept")]),
            check_index: None,
        };
        for command in [command, put] {
            state.execute(command, 1).unwrap();
        }
        for (namespace, expected) in [("other", "old"), ("", "new")] {
            let change = SecretChange {
                namespace: namespace.to_owned(),
                values: items([("a", "new"), ("c", "unread")]),
                has_host_access: false,
                is_trial: false,
            };
            for command in variable_updates(&state, &change).unwrap() {
                state.execute(command, 1).unwrap();
            }
            let stored = &state.get::<JobVariable>(&key).unwrap().items;
            assert_eq!(*stored, items([("a", expected), ("b", "kept")]));
        }
    }
}

//! Shared middlewares: their list, and the files of Traefik's dynamic configuration that `apply` and `delete` take.

use std::path::Path;

use revoada::client::message::AppliedResource;
use revoada::client::nomad::NomadRequest;
use revoada_jobspec::compose::ComposeSource;
use revoada_routes::{is_dynamic_configuration, labels_of_file};
use revoada_scheduler::{DEFAULT_NAMESPACE, SharedMiddleware};
use revoada_store::ApplyAction;
use serde::Deserialize;
use serde_json::{Value, json};

use super::closures::CloseRoutesAnswer;
use crate::commands::apps::job::api;
use crate::commands::resources::files;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{TableCell, TextTable, printable};

/// The kind of a file in the results of commands.
pub const KIND: &str = "Middlewares";

/// A file of Traefik's dynamic configuration.
#[derive(Debug)]
pub struct MiddlewareInput {
    pub namespace: String,
    /// Its name without the folder and the extension.
    pub name: String,
    document: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct FileChange {
    changed: String,
    warnings: Vec<String>,
    index: u64,
}

impl MiddlewareInput {
    /// Reads a file; none if it is something else.
    pub fn read(path: &Path, namespace: Option<&str>) -> Result<Option<Self>, CliError> {
        let (shown, text) = (files::name(path), files::read_text(path).unwrap_or_default());
        let documents = ComposeSource::parse(&shown, &text).map_or_default(ComposeSource::into_documents);
        if !documents.first().is_some_and(is_dynamic_configuration) {
            return Ok(None);
        }
        let Ok([document]) = <[Value; 1]>::try_from(documents) else {
            return Err(CliError::invalid(format!(
                "{shown} is Traefik's dynamic configuration, which is one document; give the others a file of their own"
            )));
        };
        labels_of_file(&document).map_err(|invalid| {
            let mut error = CliError::invalid(format!("{shown}, Traefik's dynamic configuration, is refused"));
            error.failure.causes = invalid.problems;
            error
        })?;
        let stem = Path::new(&shown).file_stem().unwrap_or_default();
        let namespace = namespace.filter(|name| !name.is_empty());
        Ok(Some(Self {
            namespace: namespace.unwrap_or(DEFAULT_NAMESPACE).to_owned(),
            name: stem.to_string_lossy().into_owned(),
            document,
        }))
    }

    /// Returns it as an item of the leader's trial.
    pub fn as_change(&self) -> Value {
        json!({"Namespace": self.namespace, "Name": self.name, "Document": self.document})
    }

    fn scoped(&self, request: NomadRequest, dry_run: bool) -> NomadRequest {
        let request = request.with("namespace", &self.namespace);
        request.with("dry_run", &dry_run.to_string())
    }

    /// Stores it, and prints its warnings.
    pub async fn apply(
        &self,
        context: &CommandContext,
        closes: CloseRoutesAnswer,
        dry_run: bool,
    ) -> Result<AppliedResource, CliError> {
        let body = json!({"Document": self.document});
        let request = NomadRequest::put(&["revoada", "middlewares", &self.name], &body).repeatable();
        let answer: FileChange = api::call(context, &closes.add_to(self.scoped(request, dry_run)))
            .await?
            .body;
        for warning in &answer.warnings {
            context.out.warn(&printable(&format!("{}: {warning}", self.name)));
        }
        Ok(AppliedResource {
            group: String::new(),
            kind: KIND.to_owned(),
            namespace: self.namespace.clone(),
            name: self.name.clone(),
            action: match &*answer.changed {
                "created" => ApplyAction::Created,
                "unchanged" => ApplyAction::Unchanged,
                _ => ApplyAction::Updated,
            },
            revision: answer.index,
        })
    }

    /// Deletes the stored file of its name, and returns the revision.
    pub async fn delete(
        &self,
        context: &CommandContext,
        mut closes: CloseRoutesAnswer,
        dry_run: bool,
    ) -> Result<u64, CliError> {
        let request = self.scoped(NomadRequest::delete(&["revoada", "middlewares", &self.name]), dry_run);
        Ok(closes.call::<FileChange>(context, request, dry_run).await?.index)
    }
}

/// Lists the middlewares that jobs and files define.
pub async fn list(context: &CommandContext) -> CommandOutcome {
    api::require(context).await?;
    let request = NomadRequest::get(&["revoada", "middlewares"]);
    let all: Vec<SharedMiddleware> = api::call(context, &request).await?.body;
    context.out.value(&json!({"items": all}), || {
        let mut table = TextTable::new(&["NAMESPACE", "MIDDLEWARE", "DEFINED BY", "USED BY"]);
        let mut problems = String::new();
        for one in &all {
            let source = match &one.job {
                Some(job) => format!("job {job}"),
                None => format!("file {}", one.file.as_deref().unwrap_or_default()),
            };
            if let Some(problem) = &one.problem {
                problems += &(printable(&format!("{} of the {source}: {problem}", one.name)) + "\n");
            }
            let users = match one.used_by.is_empty() {
                true => "-".to_owned(),
                false => one.used_by.join(", "),
            };
            table.row([one.namespace.clone(), one.name.clone(), source, users].map(TableCell::from));
        }
        table.render(context.out.device()) + &problems
    })?;
    Ok(CommandExit::Done)
}

//! The leader's refusal of a change that closes routes, and its question before a middleware in use is removed.

use clap::Args;
use revoada::client::nomad::NomadRequest;
use revoada_core::error::ErrorKind;
use revoada_scheduler::CLOSE_ROUTES_ADVICE;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use crate::commands::apps::job::api;
use crate::confirm::confirm_by_flag;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::printable;

const FLAG: &str = "--close-routes";
/// The most bytes of the changes of one trial, in which the largest job fits.
const TRIAL_BYTES_MAX: usize = 2 * revoada_scheduler::limits::JOB_BYTES_MAX;

/// The flag that answers the question in advance.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct CloseRoutesAnswer {
    /// Removes a middleware although routes of other jobs use it
    #[arg(long)]
    close_routes: bool,
}

impl CloseRoutesAnswer {
    /// The answer for a stop after which the same command starts the job again.
    pub const YES: Self = Self { close_routes: true };

    /// Adds the answer to a request.
    pub fn add_to(self, request: NomadRequest) -> NomadRequest {
        match self.close_routes {
            true => request.with("close_routes", "true"),
            false => request,
        }
    }

    /// Sends a request. If the leader wants a confirmation, it asks the user, keeps the answer, and sends it again. A dry run
    /// only warns.
    pub async fn call<T: DeserializeOwned + Default>(
        &mut self,
        context: &CommandContext,
        request: NomadRequest,
        dry_run: bool,
    ) -> Result<T, CliError> {
        let error = match api::call(context, &self.add_to(request.clone())).await {
            Ok(reply) => return Ok(reply.body),
            Err(error) => error,
        };
        let Some(question) = error.failure.message.strip_suffix(CLOSE_ROUTES_ADVICE) else {
            return Err(error);
        };
        match dry_run {
            true => context.out.warn(&printable(&format!("{question}; this needs {FLAG}"))),
            false => confirm_by_flag(question, FLAG, false).await?,
        }
        *self = Self::YES;
        Ok(api::call(context, &self.add_to(request)).await?.body)
    }

    /// Has the leader try the routes of jobs and files in their order, before anything changes. Returns the answer for the
    /// real requests; none if the leader has not tried them.
    pub async fn try_routes(
        mut self,
        context: &CommandContext,
        changes: &[Value],
        dry_run: bool,
    ) -> Result<Option<Self>, CliError> {
        let body = json!({"Changes": changes});
        if changes.is_empty() || body.to_string().len() > TRIAL_BYTES_MAX {
            return Ok(None);
        }
        let request = NomadRequest::put(&["revoada", "routes", "trial"], &body).repeatable();
        match self.call::<IgnoredAny>(context, request, dry_run).await {
            Ok(_) => Ok(Some(self)),
            // A leader of 0.8.0 has no trial. The real request reports a lacking permission, and the audit log records it.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Denied) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

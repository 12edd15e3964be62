//! Client for the calls of Nomad's API that the bridge makes, and the meaning of their errors.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use revoada_core::limits::RESTORE_REVISION_MAX;
use revoada_store::{Denied, StoreError, Unauthenticated};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::http::{HttpError, NomadHttpClient, NomadHttpRequest, NomadResponse, NomadResponseStream};
use crate::limits::{NOMAD_CALL_MAX, NOMAD_PLANS_MAX};

/// Part of Nomad's error for a job that is not at the expected index.
const ENFORCING: &str = "Enforcing job modify index";
/// Part of Nomad's error for a job that cannot be changed as requested, for instance to another type; returned only by
/// a registration.
const CANNOT_UPDATE: &str = "cannot update ";
/// Part of Nomad's error for a job that does not exist, whatever the status code.
const NOT_FOUND: &str = "job not found";
/// Parts of errors that are caused by the job, although their status code is that of a server error.
const OF_THE_JOB: [&str; 3] = ["error occurred", "errors occurred", "nonexistent"];
/// Path of the variable with the offset of the revisions, which all nodes share, and its only item.
const REVISIONS: &str = "revoada/revisions";
const ABOVE: &str = "above";

/// Error of a call.
#[derive(Debug, thiserror::Error)]
pub(super) enum NomadApiError {
    /// No response arrived.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The agent returned an error.
    #[error("Nomad rejected the request ({status}): {text}")]
    Refused {
        /// Status code.
        status: StatusCode,
        /// Message of Nomad.
        text: String,
    },
    /// The response cannot be parsed.
    #[error("cannot parse the response from Nomad")]
    Answer(#[from] serde_json::Error),
}

impl NomadApiError {
    /// Returns true if the job was not at the index that a registration expected.
    pub(super) fn is_conflict(&self) -> bool {
        matches!(self, Self::Refused { text, .. } if text.contains(ENFORCING))
    }

    /// Returns true if the job does not exist.
    pub(super) fn is_missing(&self) -> bool {
        matches!(self, Self::Refused { status, text } if *status == StatusCode::NOT_FOUND || text.contains(NOT_FOUND))
    }

    /// Returns true if the request is refused, and would be again.
    pub(super) fn is_refused(&self) -> bool {
        matches!(self, Self::Refused { status, .. }
            if status.is_client_error() && *status != StatusCode::TOO_MANY_REQUESTS)
    }

    /// Returns true if the token lacks the permission.
    pub(super) fn is_denied(&self) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == StatusCode::FORBIDDEN)
    }

    /// Returns the store's condition for a failed call that changes nothing.
    pub(super) fn of_read(self, what: &str) -> StoreError {
        match self.certain(what) {
            Ok(certain) => certain,
            Err(Self::Refused { status, text }) if is_lasting(status, &text) => {
                StoreError::invalid(format_args!("{what} was rejected by Nomad: {text}"))
            }
            Err(other) => {
                StoreError::unavailable_because(format_args!("the request for {what} failed temporarily"), other)
            }
        }
    }

    /// Returns the store's condition for a failed call that changes something: the outcome is unknown unless Nomad has
    /// certainly refused it.
    pub(super) fn of_write(self, what: &str) -> StoreError {
        match self.certain(what) {
            Ok(certain) => certain,
            Err(Self::Refused { status, text })
                if status == StatusCode::BAD_REQUEST || text.contains(CANNOT_UPDATE) =>
            {
                StoreError::invalid(format_args!("{what} was rejected by Nomad: {text}"))
            }
            Err(Self::Refused { status, text })
                if status == StatusCode::TOO_MANY_REQUESTS || text.contains("No cluster leader") =>
            {
                StoreError::unavailable(format_args!("the request for {what} failed temporarily: {text}"))
            }
            Err(other) => StoreError::outcome_unknown_because(format_args!("{what} was sent to Nomad"), other),
        }
    }

    /// Converts the errors whose meaning is the same for reads and writes.
    fn certain(self, what: &str) -> Result<StoreError, Self> {
        match self {
            Self::Http(error @ HttpError::NotSent { .. }) => Ok(StoreError::unavailable_because(
                format_args!("{what} was not sent"),
                error,
            )),
            Self::Refused {
                status: StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED,
                text,
            } => {
                let said = format!("{what} was rejected by Nomad: {text}");
                // An unknown token is a different condition from one without the permission.
                Ok(match text.contains("token") {
                    true => Unauthenticated {
                        what: said,
                        source: None,
                    }
                    .into(),
                    false => Denied {
                        what: said,
                        source: None,
                    }
                    .into(),
                })
            }
            other => Err(other),
        }
    }
}

/// Returns true if the error is caused by the request, and not by a temporary state of the server.
fn is_lasting(status: StatusCode, text: &str) -> bool {
    match status {
        StatusCode::TOO_MANY_REQUESTS => false,
        status if status.is_server_error() => OF_THE_JOB.iter().any(|said| text.contains(said)),
        _ => true,
    }
}

/// Entry of a job in a list.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct JobListStub {
    #[serde(rename = "ID")]
    pub(super) id: String,
    #[serde(default)]
    pub(super) namespace: String,
    /// ID of the parent job, for a job that Nomad created itself.
    #[serde(rename = "ParentID", default)]
    pub(super) parent: String,
    pub(super) modify_index: u64,
    /// Time of the registration, which distinguishes jobs of different histories at one index.
    #[serde(default)]
    pub(super) submit_time: u64,
}

/// Result of a plan: the effect of registering a job.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct NomadPlanResponse {
    /// Present index of the job; 0 if it does not exist.
    #[serde(default)]
    pub(super) job_modify_index: u64,
    #[serde(default)]
    diff: Option<JobDiff>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct JobDiff {
    r#type: String,
}

impl NomadPlanResponse {
    /// Returns true if the plan shows no change.
    pub(super) fn is_unchanged(&self) -> bool {
        self.job_modify_index > 0 && self.diff.as_ref().is_some_and(|diff| diff.r#type == "None")
    }
}

/// Source text of a job, which Nomad stores beside it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct JobSubmission {
    pub(super) source: String,
    /// Format of the source: `hcl2` or `json`.
    pub(super) format: String,
    #[serde(default, skip_serializing)]
    pub(super) variables: Option<String>,
    #[serde(default, skip_serializing)]
    pub(super) variable_flags: Option<Value>,
}

impl JobSubmission {
    /// Returns true if the source needs no variables.
    pub(super) fn is_whole(&self) -> bool {
        let flags = self.variable_flags.as_ref().and_then(Value::as_object);
        self.variables.as_ref().is_none_or(String::is_empty) && flags.is_none_or(serde_json::Map::is_empty)
    }
}

/// Response to registering or stopping a job.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct JobWriteResponse {
    #[serde(default)]
    job_modify_index: u64,
}

/// Response to a list of jobs.
pub(super) struct JobListResponse {
    /// Index of the list, which the next blocking query passes.
    pub(super) index: u64,
    /// The listed jobs.
    pub(super) stubs: Vec<JobListStub>,
}

/// Response to a read of one job.
pub(super) struct JobReadResponse {
    /// Index of the response, which is also set for a job that does not exist.
    pub(super) index: u64,
    /// The job as an object of Nomad's API; `None` if it does not exist.
    pub(super) job: Option<Value>,
}

/// Client for an agent and one region.
pub(super) struct NomadClient {
    pub(super) http: NomadHttpClient,
    pub(super) region: Option<String>,
}

impl NomadClient {
    /// Lists the jobs of a namespace (`*` for all) whose names begin with `prefix`; returns them with the index of the
    /// list. With an `index` above 0 the call blocks until there is a newer one, for about `wait` at most.
    pub(super) async fn jobs(
        &self,
        namespace: &str,
        prefix: &str,
        index: u64,
        wait: Duration,
    ) -> Result<JobListResponse, NomadApiError> {
        let (index, wait_ms) = (index.to_string(), format!("{}ms", wait.as_millis()));
        let mut query = vec![("namespace", namespace)];
        if !prefix.is_empty() {
            query.push(("prefix", prefix));
        }
        let mut within = NOMAD_CALL_MAX;
        if index != "0" {
            query.extend([("index", &*index), ("wait", &*wait_ms)]);
            // Nomad adds a jitter of up to a sixteenth.
            within += wait + wait / 16;
        }
        let answer = self.ask(Method::GET, "/v1/jobs", &query, None, within).await?;
        Ok(JobListResponse {
            index: answer.index,
            stubs: parsed(&answer)?,
        })
    }

    /// Reads a job; returns it, if it exists, with the index of the response.
    pub(super) async fn job(&self, namespace: &str, id: &str) -> Result<JobReadResponse, NomadApiError> {
        let path = format!("/v1/job/{}", encoded(id));
        let answer = self
            .http_call(Method::GET, &path, &[("namespace", namespace)], None, NOMAD_CALL_MAX)
            .await?;
        if answer.status == StatusCode::NOT_FOUND {
            return Ok(JobReadResponse {
                index: answer.index,
                job: None,
            });
        }
        let answer = accepted(answer)?;
        Ok(JobReadResponse {
            index: answer.index,
            job: Some(parsed(&answer)?),
        })
    }

    /// Reads the source text of a version of a job, if Nomad has stored it.
    pub(super) async fn submission(
        &self,
        namespace: &str,
        id: &str,
        version: u64,
    ) -> Result<Option<JobSubmission>, NomadApiError> {
        let path = format!("/v1/job/{}/submission", encoded(id));
        let version = version.to_string();
        let query = [("namespace", namespace), ("version", &*version)];
        let answer = self.http_call(Method::GET, &path, &query, None, NOMAD_CALL_MAX).await?;
        if answer.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        parsed(&accepted(answer)?)
    }

    /// Converts a job from HCL to the object of Nomad's API.
    pub(super) async fn parse(&self, namespace: &str, hcl: &str) -> Result<Value, NomadApiError> {
        let body = json!({ "JobHCL": hcl, "Canonicalize": false });
        self.put("/v1/jobs/parse", namespace, &body).await
    }

    /// Plans the registration of a job.
    pub(super) async fn plan(
        &self,
        namespace: &str,
        id: &str,
        job: &Value,
    ) -> Result<NomadPlanResponse, NomadApiError> {
        let body = json!({ "Job": job, "Diff": true });
        self.put(&format!("/v1/job/{}/plan", encoded(id)), namespace, &body)
            .await
    }

    /// Registers a job if it is at the index `expected` (0: if it does not exist); returns its new index.
    pub(super) async fn register(
        &self,
        namespace: &str,
        job: &Value,
        submission: &JobSubmission,
        expected: u64,
    ) -> Result<u64, NomadApiError> {
        let body = json!({
            "Job": job,
            "Submission": submission,
            "EnforceIndex": true,
            "JobModifyIndex": expected,
        });
        let written: JobWriteResponse = self.put("/v1/jobs", namespace, &body).await?;
        Ok(written.job_modify_index)
    }

    /// Stops and purges a job; returns the index of that change.
    pub(super) async fn purge(&self, namespace: &str, id: &str) -> Result<u64, NomadApiError> {
        let path = format!("/v1/job/{}", encoded(id));
        let query = [("namespace", namespace), ("purge", "true")];
        let answer = self.ask(Method::DELETE, &path, &query, None, NOMAD_CALL_MAX).await?;
        let written: JobWriteResponse = parsed(&answer)?;
        Ok(written.job_modify_index)
    }

    /// Stores the offset of the revisions for all nodes, unless a higher one is stored; returns the higher one. A token
    /// that may not read the offset has its own.
    pub(super) async fn share_offset(&self, namespace: &str, own: u64) -> Result<u64, NomadApiError> {
        let path = format!("/v1/var/{REVISIONS}");
        for _ in 0..NOMAD_PLANS_MAX {
            let query = [("namespace", namespace)];
            let answer = self.http_call(Method::GET, &path, &query, None, NOMAD_CALL_MAX).await?;
            let variable: Value = match answer.status {
                StatusCode::NOT_FOUND => Value::Null,
                status if status.is_client_error() => return Ok(own),
                _ => parsed(&accepted(answer)?)?,
            };
            let stored = variable["Items"][ABOVE].as_str().and_then(|above| above.parse().ok());
            let stored = stored.filter(|above| *above < RESTORE_REVISION_MAX).unwrap_or(0);
            if stored >= own {
                return Ok(stored);
            }
            let expected = variable["ModifyIndex"].as_u64().unwrap_or(0).to_string();
            let query = [("namespace", namespace), ("cas", &*expected)];
            let body = json!({ "Namespace": namespace, "Path": REVISIONS, "Items": { ABOVE: own.to_string() } });
            let answer = self.http_call(Method::PUT, &path, &query, Some(&body), NOMAD_CALL_MAX);
            let answer = answer.await?;
            if answer.status != StatusCode::CONFLICT {
                return accepted(answer).map(|_| own);
            }
        }
        Ok(own)
    }

    /// Opens the stream of job events, which has one JSON object per line.
    pub(super) async fn events(&self, namespace: &str) -> Result<NomadResponseStream, NomadApiError> {
        let query = [("namespace", namespace), ("topic", "Job:*")];
        let call = self.request(Method::GET, "/v1/event/stream", &query, None, NOMAD_CALL_MAX);
        let stream = self.http.stream(&call).await?;
        let status = stream.response.status();
        if status.is_success() {
            return Ok(stream);
        }
        Err(NomadApiError::Refused {
            status,
            text: "the event stream is not available".to_owned(),
        })
    }

    async fn put<T: DeserializeOwned>(&self, path: &str, namespace: &str, body: &Value) -> Result<T, NomadApiError> {
        let query = [("namespace", namespace)];
        parsed(&self.ask(Method::PUT, path, &query, Some(body), NOMAD_CALL_MAX).await?)
    }

    async fn ask(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: Option<&Value>,
        within: Duration,
    ) -> Result<NomadResponse, NomadApiError> {
        accepted(self.http_call(method, path, query, body, within).await?)
    }

    /// Makes a call, and repeats it once if the token is refused and its file has a new one. The new token counts even
    /// if another call has read it meanwhile.
    async fn http_call(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: Option<&Value>,
        within: Duration,
    ) -> Result<NomadResponse, NomadApiError> {
        let mut call = self.request(method, path, query, body, within);
        let answer = self.http.call(&call).await?;
        if answer.status != StatusCode::FORBIDDEN {
            return Ok(answer);
        }
        if let Err(error) = self.http.renew_token().await {
            tracing::debug!(%error, "cannot reload the Nomad token");
        }
        let token = self.http.token();
        if token == call.token {
            return Ok(answer);
        }
        call.token = token;
        Ok(self.http.call(&call).await?)
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: Option<&Value>,
        within: Duration,
    ) -> NomadHttpRequest {
        let mut target = path.to_owned();
        let region = self.region.iter().map(|region| ("region", &**region));
        for (count, (name, value)) in query.iter().copied().chain(region).enumerate() {
            let separator = if count == 0 { '?' } else { '&' };
            // Writing to a string cannot fail.
            let _ = write!(target, "{separator}{name}={}", encoded(value));
        }
        NomadHttpRequest {
            method,
            target,
            body: body.map_or_else(Bytes::new, |body| body.to_string().into()),
            token: self.http.token(),
            within,
        }
    }
}

fn encoded(text: &str) -> Cow<'_, str> {
    utf8_percent_encode(text, NON_ALPHANUMERIC).into()
}

fn accepted(answer: NomadResponse) -> Result<NomadResponse, NomadApiError> {
    if answer.status.is_success() {
        return Ok(answer);
    }
    let text = String::from_utf8_lossy(&answer.body);
    Err(NomadApiError::Refused {
        status: answer.status,
        text: text.trim().to_owned(),
    })
}

fn parsed<T: DeserializeOwned>(answer: &NomadResponse) -> Result<T, NomadApiError> {
    Ok(serde_json::from_slice(&answer.body)?)
}

#[cfg(test)]
mod tests {
    use revoada_core::error::ErrorKind::{self, *};

    use super::*;

    #[test]
    fn a_refusal_says_whether_the_job_or_the_server_is_at_fault() {
        let expected: [(u16, &str, ErrorKind, ErrorKind); 10] = [
            (400, "Job ID does not match", Invalid, Invalid),
            (403, "Permission denied", Denied, Denied),
            (403, "ACL token not found", Unauthenticated, Unauthenticated),
            (429, "too many", Unavailable, Unavailable),
            (500, "No cluster leader", Unavailable, Unavailable),
            (500, "Not ready to serve consistent reads", Unavailable, OutcomeUnknown),
            (500, "rpc error: no route to host", Unavailable, OutcomeUnknown),
            (500, "1 error occurred: * missing tasks", Invalid, OutcomeUnknown),
            (500, "job is in nonexistent namespace", Invalid, OutcomeUnknown),
            (500, "cannot update job type", Unavailable, Invalid),
        ];
        for (code, text, read, write) in expected {
            let refused = || NomadApiError::Refused {
                status: StatusCode::from_u16(code).unwrap(),
                text: text.to_owned(),
            };
            let found = (refused().of_read("a").kind(), refused().of_write("a").kind());
            assert_eq!(found, (read, write), "{code} {text}");
        }
    }
}

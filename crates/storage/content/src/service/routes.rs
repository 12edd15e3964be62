//! The routes of the native API for files and images. `{file}` is an address, the beginning of one, or a name.
//!
//! | method and path below `/v1/content` | function | permission on `content` |
//! |---|---|---|
//! | `GET /files?after=` | a page of the files | `list` |
//! | `POST /files?name=&pin=&size_bytes=` | add the body; `size_bytes` only lets the node refuse early | `create` |
//! | `GET /files/{file}` | describe one | `get` |
//! | `GET /files/{file}/data` | its bytes, or one `Range` of them | `get` |
//! | `PUT` `DELETE /files/{file}/pin` | pin, unpin | `update` |
//! | `DELETE /files/{file}` | remove; by one of several names, only that name | `delete` |
//! | `GET /images?after=` | a page of the tags | `list` on `images`, by namespace |
//!
//! A file is one request, streamed in both directions. Rejected: uploads in parts, as in the registry, which `curl -T` could
//! not send.

use std::ops::Range;

use axum::body::{Body, BodyDataStream};
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{FromRequestParts, Path, Query, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use axum::{Json, Router};
use futures::StreamExt as _;
use revoada_core::access::{AccessRequest, AccessVerb, GROUP, IMAGES, cluster_resource};
use revoada_core::error::ErrorKind;
use revoada_store::access::AuthenticatedCaller;
use serde::Deserialize;
use serde_json::json;

use super::ContentService;
use super::files::{SharedName, validate_file_name};
use super::limits::{ADDRESS_PREFIX_DIGITS_MIN, FILE_UPLOADS_MAX, REFUSED_UPLOAD_READ_FOR, UPLOAD_STALL_MAX};
use super::record::FileRecord;
use crate::ContentError;

impl ContentService {
    /// Returns the routes below `/v1/content` of the native API. They check the caller's permissions.
    pub fn routes(&self) -> Router {
        Router::new()
            .route("/v1/content/files", get(list_files).post(add))
            .route("/v1/content/files/{file}", get(describe).delete(remove))
            .route("/v1/content/files/{file}/data", get(download))
            .route("/v1/content/files/{file}/pin", put(pin).delete(unpin))
            .route("/v1/content/images", get(list_images))
            .with_state(self.clone())
    }
}

/// An error, in the JSON of the native API.
struct RouteFailure(ContentError);

impl<E: Into<ContentError>> From<E> for RouteFailure {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for RouteFailure {
    fn into_response(self) -> Response {
        let ContentError { kind, message } = self.0;
        let status = StatusCode::from_u16(kind.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let error = json!({"kind": kind.name(), "message": message, "causes": []});
        (status, Json(json!({ "error": error }))).into_response()
    }
}

type RouteAnswer = Result<Response, RouteFailure>;

fn invalid(message: impl Into<String>) -> ContentError {
    ContentError::new(ErrorKind::Invalid, message)
}

/// The caller that the listener has authenticated.
struct ContentCaller(AuthenticatedCaller);

impl<S: Sync> FromRequestParts<S> for ContentCaller {
    type Rejection = RouteFailure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, RouteFailure> {
        let caller = parts.extensions.get::<AuthenticatedCaller>().cloned();
        let unknown = || ContentError::new(ErrorKind::Unauthenticated, "the caller is not authenticated");
        Ok(Self(caller.ok_or_else(unknown)?))
    }
}

const fn on_files(verb: AccessVerb) -> AccessRequest<'static> {
    AccessRequest::of_cluster(verb, cluster_resource::CONTENT)
}

type FileSegment = Result<Path<String>, PathRejection>;

impl ContentCaller {
    /// Checks the permission, and finds the file of a path. A name of several files is enough only for a read.
    async fn file(
        &self,
        service: &ContentService,
        verb: AccessVerb,
        segment: FileSegment,
    ) -> Result<FileRecord, ContentError> {
        self.0.require(&on_files(verb)).await?;
        let Path(text) = segment.map_err(|rejection| invalid(rejection.body_text()))?;
        let shared = match verb {
            AccessVerb::Get => SharedName::Latest,
            _ => SharedName::Refused,
        };
        service.find_file(&text, shared).await
    }
}

/// The parameters of all routes.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ContentParameters {
    after: String,
    name: Option<String>,
    pin: Option<bool>,
    size_bytes: Option<u64>,
}

type ContentQuery = Result<Query<ContentParameters>, QueryRejection>;

fn parameters(query: ContentQuery) -> Result<ContentParameters, ContentError> {
    let Query(parameters) = query.map_err(|rejection| invalid(rejection.body_text()))?;
    Ok(parameters)
}

async fn list_files(State(service): State<ContentService>, caller: ContentCaller, query: ContentQuery) -> RouteAnswer {
    caller.0.require(&on_files(AccessVerb::List)).await?;
    Ok(Json(service.list_files(&parameters(query)?.after).await?).into_response())
}

async fn list_images(State(service): State<ContentService>, caller: ContentCaller, query: ContentQuery) -> RouteAnswer {
    let standing = caller.0.check(|standing| Ok(standing.clone())).await?;
    let is_visible = |repository: &str| {
        standing.allows(&AccessRequest {
            verb: AccessVerb::List,
            group: GROUP,
            resource: IMAGES,
            namespace: repository.split_once('/').map_or("default", |(first, _)| first),
            name: "",
        })
    };
    Ok(Json(service.list_images(&parameters(query)?.after, &is_visible).await?).into_response())
}

async fn describe(State(service): State<ContentService>, caller: ContentCaller, file: FileSegment) -> RouteAnswer {
    let file = caller.file(&service, AccessVerb::Get, file).await?;
    Ok(Json(service.describe_file(file).await).into_response())
}

async fn remove(State(service): State<ContentService>, caller: ContentCaller, file: FileSegment) -> RouteAnswer {
    let text = file.as_ref().map_or_else(|_| String::new(), |text| text.0.clone());
    let file = caller.file(&service, AccessVerb::Delete, file).await?;
    let address = file.blob.address;
    let is_address = text.len() >= ADDRESS_PREFIX_DIGITS_MIN && address.to_string().starts_with(&text);
    if !is_address && let Some(renamed) = service.remove_name(address, &text).await? {
        return Ok(Json(service.describe_file(renamed).await).into_response());
    }
    service.remove_file(address).await?;
    Ok(Json(service.describe_file(file).await).into_response())
}

async fn pin(State(service): State<ContentService>, caller: ContentCaller, file: FileSegment) -> RouteAnswer {
    set_pin(&service, &caller, file, true).await
}

async fn unpin(State(service): State<ContentService>, caller: ContentCaller, file: FileSegment) -> RouteAnswer {
    set_pin(&service, &caller, file, false).await
}

async fn set_pin(service: &ContentService, caller: &ContentCaller, file: FileSegment, is_pinned: bool) -> RouteAnswer {
    let file = caller.file(service, AccessVerb::Update, file).await?;
    let file = service.pin_file(file.blob.address, is_pinned).await?;
    Ok(Json(service.describe_file(file).await).into_response())
}

async fn add(
    State(service): State<ContentService>,
    caller: ContentCaller,
    query: ContentQuery,
    body: Body,
) -> RouteAnswer {
    let mut chunks = body.into_data_stream();
    match Box::pin(receive(&service, &caller.0, query, &mut chunks)).await {
        Ok(file) => Ok(Json(service.describe_file(file).await).into_response()),
        Err(error) => {
            // A connection that closes with unread bytes is reset, and its client may lose the answer.
            let rest = async move { while let Some(Ok(_)) = chunks.next().await {} };
            tokio::spawn(tokio::time::timeout(REFUSED_UPLOAD_READ_FOR, rest));
            Err(error.into())
        }
    }
}

async fn receive(
    service: &ContentService,
    caller: &AuthenticatedCaller,
    query: ContentQuery,
    chunks: &mut BodyDataStream,
) -> Result<FileRecord, ContentError> {
    let permission = on_files(AccessVerb::Create);
    caller.require(&permission).await?;
    let parameters = parameters(query)?;
    parameters.name.as_deref().map(validate_file_name).transpose()?;
    let strategy = service.strategy();
    if let Some(size) = parameters.size_bytes.filter(|size| *size > strategy.blob_bytes_max()) {
        let message = format!(
            "the file has {size} bytes, and the limit is {} MiB: raise strategy.content.maxBlobMiB in the declaration",
            strategy.blob_mib_max
        );
        return Err(ContentError::new(ErrorKind::Exhausted, message));
    }
    let _upload = service.0.uploads.try_acquire().map_err(|_| {
        let message =
            format!("this node is already receiving {FILE_UPLOADS_MAX} files: try again later, or use another node");
        ContentError::new(ErrorKind::Exhausted, message)
    })?;
    let mut writer = service.writer().await?;
    let ended = |reason: &str| ContentError::new(ErrorKind::Unavailable, format!("{reason}; nothing was added"));
    loop {
        match tokio::time::timeout(UPLOAD_STALL_MAX, chunks.next()).await {
            Ok(Some(Ok(chunk))) => writer.write(chunk).await?,
            Ok(None) => break,
            Ok(Some(Err(_))) => return Err(ended("the upload was cut off")),
            Err(_) => return Err(ended(&format!("no data arrived for {UPLOAD_STALL_MAX:?}"))),
        }
    }
    // An upload can take hours.
    caller.require(&permission).await?;
    let blob = service.commit(writer, None).await?;
    let is_pinned = parameters.pin.unwrap_or(true);
    service.add_file(blob, parameters.name.as_deref(), is_pinned).await
}

async fn download(
    State(service): State<ContentService>,
    caller: ContentCaller,
    file: FileSegment,
    headers: HeaderMap,
) -> RouteAnswer {
    let blob = caller.file(&service, AccessVerb::Get, file).await?.blob;
    let size = blob.size_bytes;
    let asked = headers.get(header::RANGE).and_then(|range| range.to_str().ok());
    let asked = asked.and_then(|range| asked_range(range, size));
    let range = asked.clone().unwrap_or(0..size);
    if asked.is_some() && range.is_empty() {
        let failure = RouteFailure(invalid(format!("the range is not within the file's {size} bytes")));
        let whole = [(header::CONTENT_RANGE, format!("bytes */{size}"))];
        return Ok((StatusCode::RANGE_NOT_SATISFIABLE, whole, failure).into_response());
    }
    let chunks = service.read(&blob, range.clone()).await?;
    let revoked = async move {
        let permission = on_files(AccessVerb::Get);
        caller.0.lost(|standing| standing.require(&permission)).await
    };
    let mut response = Body::from_stream(chunks.take_until(Box::pin(revoked))).into_response();
    let head = response.headers_mut();
    head.insert(header::CONTENT_LENGTH, (range.end - range.start).into());
    head.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    head.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    let binary = HeaderValue::from_static("application/octet-stream");
    head.insert(header::CONTENT_TYPE, binary);
    if asked.is_none() {
        return Ok(response);
    }
    let part = format!("bytes {}-{}/{size}", range.start, range.end - 1);
    Ok((StatusCode::PARTIAL_CONTENT, [(header::CONTENT_RANGE, part)], response).into_response())
}

/// Returns the bytes that a header asks for, which may be none. Anything but one range is ignored (RFC 9110, 14.2).
fn asked_range(header: &str, size: u64) -> Option<Range<u64>> {
    match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", count) => Some(size.saturating_sub(count.parse().ok()?)..size),
        (first, "") => Some(first.parse().ok()?..size),
        (first, last) => Some(first.parse().ok()?..size.min(last.parse::<u64>().ok()?.saturating_add(1))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_cut_to_the_file_and_several_are_ignored() {
        let asked = |header| asked_range(header, 10);
        assert_eq!(asked("bytes=3-"), Some(3..10));
        assert_eq!(asked("bytes=3-4"), Some(3..5));
        assert_eq!(asked("bytes=3-18446744073709551615"), Some(3..10));
        assert_eq!(asked("bytes=-40"), Some(0..10));
        assert!(asked("bytes=10-").unwrap().is_empty());
        assert_eq!((asked("bytes=0-1,3-4"), asked("lines=1-")), (None, None));
    }
}

//! Operations on resources over HTTP.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use revoada_core::error::ErrorKind;
use revoada_core::resource::{KindSelector, ResourceFormat};
use revoada_store::ReadOptions;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{INLINE_BYTES_MAX, offload_if};
use crate::extract::{PathSegments, QueryFlag, QueryParameters, media_type, whole_body};
use crate::message::{
    AppliedDocuments, ApplyDocuments, CREATE_REVISION_HEADER, DeleteResource, DeletedResource, Document, GetResource,
    GotResource, ListResources, ListedKind, ListedKinds, REVISION_HEADER, Target, VERSION_HEADER,
};
use crate::{Failure, NativeCaller, NativeFace};

/// Query parameters for applying a raw document; an envelope has them in its body.
#[derive(Deserialize, Default, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct ApplyParameters {
    /// The namespace for resources that have none.
    namespace: Option<String>,
    if_revision: Option<u64>,
    #[serde(default)]
    dry_run: QueryFlag,
}

pub async fn apply(
    State(face): State<NativeFace>,
    caller: NativeCaller,
    QueryParameters(parameters): QueryParameters<ApplyParameters>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<AppliedDocuments>, Failure> {
    let format = body_format(&headers)?;
    let body = whole_body(&headers, body).await?;
    let request = offload_if(body.len() > INLINE_BYTES_MAX, move || {
        read_apply(format, body, parameters)
    })
    .await?;
    Ok(Json(face.resources(&caller).apply(request).await?))
}

fn read_apply(
    format: Option<ResourceFormat>,
    body: Bytes,
    parameters: ApplyParameters,
) -> Result<ApplyDocuments, Failure> {
    if matches!(format, Some(ResourceFormat::Json) | None) && is_envelope(&body) {
        if parameters != ApplyParameters::default() {
            return Err(Failure::invalid(
                "an envelope has its options in the body, and accepts no query parameters",
            ));
        }
        return serde_json::from_slice(&body)
            .map_err(|error| Failure::because(ErrorKind::Invalid, "the envelope is not valid", &error));
    }
    let ApplyParameters {
        namespace,
        if_revision,
        dry_run: QueryFlag(dry_run),
    } = parameters;
    let documents = vec![Document {
        format,
        document: body,
        default_namespace: namespace,
    }];
    Ok(ApplyDocuments {
        documents,
        if_revision,
        dry_run,
    })
}

/// True if a JSON body is an envelope; a resource has a `kind`.
fn is_envelope(body: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Shape {
        kind: Option<IgnoredAny>,
        documents: Option<IgnoredAny>,
    }
    serde_json::from_slice(body).is_ok_and(|shape: Shape| shape.kind.is_none() && shape.documents.is_some())
}

/// Returns the format of a body by its media type. Without a media type, or with the defaults of `curl --data-binary`,
/// the format is detected from the bytes.
fn body_format(headers: &HeaderMap) -> Result<Option<ResourceFormat>, Failure> {
    match media_type(headers).as_str() {
        "application/json" => Ok(Some(ResourceFormat::Json)),
        "application/yaml" | "application/x-yaml" | "text/yaml" | "text/x-yaml" => Ok(Some(ResourceFormat::Yaml)),
        "application/hcl" | "text/hcl" => Ok(Some(ResourceFormat::Hcl)),
        "application/cbor" => Ok(Some(ResourceFormat::Native)),
        "" | "application/x-www-form-urlencoded" | "application/octet-stream" | "text/plain" => Ok(None),
        other => Err(Failure::invalid(format!(
            "unsupported content-type {other:?}: use application/json, application/yaml, application/hcl or \
             application/cbor"
        ))),
    }
}

fn content_type(format: ResourceFormat) -> &'static str {
    match format {
        ResourceFormat::Json => "application/json",
        ResourceFormat::Yaml => "application/yaml",
        ResourceFormat::Hcl => "application/hcl",
        ResourceFormat::Native => "application/cbor",
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListParameters {
    group: Option<String>,
    namespace: Option<String>,
    selector: Option<String>,
    limit: Option<usize>,
    #[serde(rename = "continue")]
    continue_token: Option<String>,
    revision: Option<u64>,
    #[serde(default)]
    stale: QueryFlag,
    /// Adds the last change of each item.
    #[serde(default)]
    authors: QueryFlag,
}

pub async fn list(
    state: State<NativeFace>,
    caller: NativeCaller,
    PathSegments(kind): PathSegments<String>,
    QueryParameters(parameters): QueryParameters<ListParameters>,
) -> Result<Response, Failure> {
    list_kind(state, &caller, kind, parameters).await
}

pub async fn list_everything(
    state: State<NativeFace>,
    caller: NativeCaller,
    QueryParameters(parameters): QueryParameters<ListParameters>,
) -> Result<Response, Failure> {
    list_kind(state, &caller, String::new(), parameters).await
}

async fn list_kind(
    State(face): State<NativeFace>,
    caller: &NativeCaller,
    kind: String,
    parameters: ListParameters,
) -> Result<Response, Failure> {
    let ListParameters {
        group,
        namespace,
        selector,
        limit,
        continue_token,
        revision,
        stale: QueryFlag(stale),
        authors: QueryFlag(authors),
    } = parameters;
    let request = ListResources {
        group,
        kind,
        namespace,
        selector,
        limit,
        continue_token,
        revision,
        stale,
    };
    let page = face.resources(caller).list_page(request, authors).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], page).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KindsParameters {
    revision: Option<u64>,
    #[serde(default)]
    stale: QueryFlag,
}

pub async fn kinds(
    State(face): State<NativeFace>,
    caller: NativeCaller,
    QueryParameters(parameters): QueryParameters<KindsParameters>,
) -> Result<Json<ListedKinds>, Failure> {
    let KindsParameters {
        revision,
        stale: QueryFlag(stale),
    } = parameters;
    let kinds = face
        .resources(&caller)
        .backend()
        .kinds(ReadOptions { revision, stale })
        .await?;
    let listed = |KindSelector { kind, group }| ListedKind { group, kind };
    Ok(Json(ListedKinds {
        items: kinds.into_iter().map(listed).collect(),
    }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GetParameters {
    group: Option<String>,
    #[serde(default)]
    namespace: String,
    revision: Option<u64>,
    #[serde(default)]
    stale: QueryFlag,
    format: Option<ResourceFormat>,
}

/// Returns the document, with its revisions and its last author in headers.
pub async fn get(
    State(face): State<NativeFace>,
    caller: NativeCaller,
    PathSegments((kind, name)): PathSegments<(String, String)>,
    QueryParameters(parameters): QueryParameters<GetParameters>,
) -> Result<Response, Failure> {
    let GetParameters {
        group,
        namespace,
        revision,
        stale: QueryFlag(stale),
        format,
    } = parameters;
    let target = Target {
        group,
        kind,
        namespace,
        name,
    };
    let format = Some(format.unwrap_or(ResourceFormat::Json));
    let got = face
        .resources(&caller)
        .get(GetResource {
            target,
            revision,
            stale,
            format,
        })
        .await?;
    let GotResource {
        format,
        document,
        create_revision,
        revision,
        version,
        changed,
    } = got;
    let mut response = document_response(
        format,
        document,
        [
            (REVISION_HEADER, revision),
            (CREATE_REVISION_HEADER, create_revision),
            (VERSION_HEADER, version),
        ],
    );
    if let Some(changed) = changed {
        changed.add_to(response.headers_mut());
    }
    Ok(response)
}

fn document_response(format: ResourceFormat, document: Bytes, numbers: [(&'static str, u64); 3]) -> Response {
    let mut response = ([(header::CONTENT_TYPE, content_type(format))], document).into_response();
    for (name, number) in numbers {
        response.headers_mut().insert(name, HeaderValue::from(number));
    }
    response
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteParameters {
    group: Option<String>,
    #[serde(default)]
    namespace: String,
    if_revision: Option<u64>,
}

pub async fn delete(
    State(face): State<NativeFace>,
    caller: NativeCaller,
    PathSegments((kind, name)): PathSegments<(String, String)>,
    QueryParameters(parameters): QueryParameters<DeleteParameters>,
) -> Result<Json<DeletedResource>, Failure> {
    let DeleteParameters {
        group,
        namespace,
        if_revision,
    } = parameters;
    let target = Target {
        group,
        kind,
        namespace,
        name,
    };
    Ok(Json(
        face.resources(&caller)
            .delete(DeleteResource { target, if_revision })
            .await?,
    ))
}

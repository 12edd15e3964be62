//! Parses and renders documents and selectors with `revoada_core`, and converts its errors.

use bytes::Bytes;
use revoada_core::limits::APPLY_DOCUMENTS_MAX;
use revoada_core::resource::{
    ContentBudget, LabelSelector, ManifestError, Resource, ResourceFormat, parse_documents_up_to,
};

use crate::Failure;
use crate::message::Document;

/// Parses the resources in one document; `source` is its name in errors.
pub fn parse(document: &Document, source: &str, budget: &ContentBudget) -> Result<Vec<Resource>, Failure> {
    let failure = |error: ManifestError| Failure::of(error.kind(), &error);
    let namespace = document.default_namespace.as_deref().unwrap_or_default();
    let resources = parse_documents_up_to(APPLY_DOCUMENTS_MAX, budget, &document.document, document.format, source)
        .map_err(failure)?;
    resources
        .into_iter()
        .map(|resource| resource.with_default_namespace(namespace).map_err(failure))
        .collect()
}

/// Parses a label selector.
pub fn parse_selector(text: Option<&str>) -> Result<Option<LabelSelector>, Failure> {
    text.map(|text| {
        text.parse::<LabelSelector>()
            .map_err(|error| Failure::of(error.kind(), &error))
    })
    .transpose()
}

/// Renders a resource in `format`.
pub fn render(resource: &Resource, format: ResourceFormat) -> Result<Bytes, Failure> {
    resource
        .with_stated_namespace()
        .render(format)
        .map_err(|error| Failure::of(error.kind(), &error))
}

//! The resources that the suite applies, and their comparison with what a backend returns.
//!
//! A backend of revoada stores any document and returns it unchanged. Another system accepts only its own kinds of
//! documents and adds to them: an identity, defaults, a status. So the suite describes a resource (a small one with
//! this name, this value and this label), a dialect makes the document, and the comparison covers what was applied.
//! Rejected: one document that every system accepts. There is none.

use std::fmt::Debug;
use std::ops::Deref;

use bytes::Bytes;
use revoada_core::resource::{Resource, ResourceFormat, ResourceRef};

use super::CaseResult;
use super::fixtures::{ensure, ensure_eq, next};
use crate::backend::StoreBackend;
use crate::resources::KindFilter;
use crate::watch::{WatchEvent, WatchStream};

/// Functions by which the suite writes and recognises the resources of a system.
#[derive(Debug, Clone, Copy)]
pub struct ResourceDialect {
    /// A small resource with this name, this value somewhere in it, and this label `tier`.
    pub resource: fn(name: &str, value: &str, tier: &str) -> Resource,
    /// The value of such a resource, read from the content that a backend gives back.
    pub value: fn(there: &Resource) -> Option<String>,
    /// Returns true if `there` is the resource that was applied, apart from what the system added to it.
    pub holds: fn(there: &Resource, applied: &Resource) -> bool,
    /// A resource changes only when it is applied. If false (it has a status), its numbers may be ahead of what an
    /// apply answered, and watchers may receive more events.
    pub quiet: bool,
}

impl ResourceDialect {
    /// The dialect of backends that store resources unchanged.
    pub const OURS: Self = Self {
        resource: config,
        value: |there| there.content["data"]["value"].as_str().map(str::to_owned),
        holds: |there, applied| there == applied,
        quiet: true,
    };
}

fn config(name: &str, value: &str, tier: &str) -> Resource {
    let document = format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}\n  namespace: default\n  labels: {{tier: {tier}}}\ndata:\n  value: \"{value}\"\n"
    );
    Resource::parse(Bytes::from(document), ResourceFormat::Yaml).expect("the suite's documents are valid")
}

/// The backend under test, with its dialect.
pub(super) struct TestedBackend<'a> {
    pub(super) backend: &'a dyn StoreBackend,
    pub(super) dialect: &'a ResourceDialect,
}

impl<'a> Deref for TestedBackend<'a> {
    type Target = dyn StoreBackend + 'a;

    fn deref(&self) -> &Self::Target {
        self.backend
    }
}

impl TestedBackend<'_> {
    /// A small resource.
    pub(super) fn config(&self, name: &str, value: &str) -> Resource {
        self.labelled(name, value, "none")
    }

    /// The same with a label.
    pub(super) fn labelled(&self, name: &str, value: &str, tier: &str) -> Resource {
        (self.dialect.resource)(name, value, tier)
    }

    pub(super) fn reference(&self, name: &str) -> ResourceRef {
        self.config(name, "").reference
    }

    /// The kind of the suite's resources.
    pub(super) fn kind(&self) -> KindFilter {
        let reference = self.reference("a");
        KindFilter::of(reference.group, reference.kind)
    }

    /// Checks that the stored resource is the one that was applied.
    pub(super) fn ensure_is(&self, what: &str, there: &Resource, applied: &Resource) -> CaseResult {
        ensure((self.dialect.holds)(there, applied), || {
            format!("{what}: {there:?}, expected {applied:?}")
        })
    }

    /// Compares revisions, which are exact if only an apply changes a resource, and may be ahead otherwise.
    pub(super) fn ensure_numbers<T: PartialOrd + Debug>(&self, what: &str, found: T, expected: T) -> CaseResult {
        if self.dialect.quiet {
            return ensure_eq(what, found, expected);
        }
        ensure(found >= expected, || {
            format!("{what}: {found:?}, expected at least {expected:?}")
        })
    }

    /// Checks that the next event is `expected` (`added NAME`, `bookmark -`, …) at this revision. If the system changes
    /// resources by itself, those events are skipped.
    pub(super) async fn ensure_event(
        &self,
        what: &str,
        watch: &mut WatchStream,
        expected: &str,
        revision: u64,
    ) -> CaseResult {
        loop {
            let event = next(watch).await?;
            let name = event.object().map_or("-", |got| &got.resource.reference.name);
            let line = format!("{} {name}", event.name());
            let is_it = line == expected && event.revision() >= revision;
            if !self.dialect.quiet && !is_it && matches!(event, WatchEvent::Modified(_)) {
                continue;
            }
            ensure_eq(what, line, expected.to_owned())?;
            return self.ensure_numbers(what, event.revision(), revision);
        }
    }
}

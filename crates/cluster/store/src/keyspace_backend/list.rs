//! Lists in pages, all at the revision of the first.
//!
//! The next page begins behind the key of the last item, at the same revision. The token is these two values, and the
//! server keeps nothing between pages. Rejected: an open cursor for each reader, which needs a time-out, a limit and a
//! place, and dies with its node.

use std::collections::BTreeSet;

use bytes::Bytes;
use revoada_core::keyspace::{KeyEntry, KeyRange, KeyspaceView, RangeQuery, Revision};
use revoada_core::resource::{KindSelector, RESOURCE_PREFIX, ResourceRef, key, key_prefix, parse_key};

use super::{give_way, got, unreadable};
use crate::backend::{ListRequest, ResourcePage};
use crate::error::StoreError;
use crate::limits::{CONTINUE_TOKEN_CHARS_MAX, LIST_PAGE_ITEMS_MAX, SCAN_ENTRIES_MAX};
use crate::resources::{KindFilter, StoredResource};

/// Reads one page; `unstated` as for [`ResourceScope::of`].
pub(super) async fn page(
    view: &KeyspaceView,
    request: &ListRequest,
    unstated: Option<&str>,
) -> Result<ResourcePage, StoreError> {
    let fingerprint = fingerprint(request);
    let (revision, mut after) = match &request.continue_token {
        Some(token) => {
            let token = ContinueToken::parse(token, &fingerprint)?;
            if request.read.revision.is_some_and(|asked| asked != token.revision) {
                return Err(StoreError::invalid(
                    "a continue token keeps the revision of the first page; leave the revision out",
                ));
            }
            (token.revision, Some(token.after))
        }
        None => (request.read.revision.unwrap_or_else(|| view.revision()), None),
    };
    let limit = request.limit.unwrap_or(LIST_PAGE_ITEMS_MAX).min(LIST_PAGE_ITEMS_MAX);
    if limit == 0 {
        return Err(StoreError::invalid(
            "the page limit must be at least 1; leave it out for the largest page",
        ));
    }

    let (namespace, name) = (request.namespace.as_deref(), request.name.as_deref());
    let part = ResourceScope::of(&request.kind, namespace, name, unstated);
    let mut items = Vec::new();
    loop {
        // If every entry of the range is wanted, one read fills the page and counts the items behind it.
        let wanted = if part.is_exact && request.selector.is_none() {
            limit
        } else {
            SCAN_ENTRIES_MAX
        };
        let query = RangeQuery {
            revision: Some(revision),
            limit: wanted as u64,
            after: after.clone(),
            ..RangeQuery::of(part.range.clone())
        };
        let read = view.range(&query).map_err(unreadable)?;
        for (index, entry) in read.entries.iter().enumerate() {
            if let Some(got) = part.select(entry, request)? {
                items.push(got);
            }
            if items.len() == limit {
                let is_last = index + 1 == read.entries.len() && !read.more;
                let continue_token = (!is_last).then(|| {
                    ContinueToken {
                        revision,
                        after: entry.key.clone(),
                    }
                    .render(&fingerprint)
                });
                let remaining =
                    (part.is_exact && request.selector.is_none()).then(|| read.count - read.entries.len() as u64);
                return Ok(ResourcePage {
                    revision,
                    items,
                    continue_token,
                    remaining,
                });
            }
        }
        if !read.more {
            return Ok(ResourcePage {
                revision,
                items,
                continue_token: None,
                remaining: Some(0),
            });
        }
        after = read.entries.last().map(|entry| entry.key.clone());
        give_way().await;
    }
}

/// Finds the kinds of all resources. Of each kind only the first key is read: the next read begins behind the last one
/// that the kind can have.
pub(super) async fn kinds(
    view: &KeyspaceView,
    revision: Option<Revision>,
) -> Result<BTreeSet<KindSelector>, StoreError> {
    let mut kinds = BTreeSet::new();
    let mut after = None;
    loop {
        let query = RangeQuery {
            revision,
            limit: 1,
            after,
            keys_only: true,
            ..RangeQuery::of(KeyRange::Prefix(Bytes::from_static(RESOURCE_PREFIX)))
        };
        let mut read = view.range(&query).map_err(unreadable)?;
        let Some(entry) = read.entries.pop() else {
            return Ok(kinds);
        };
        after = Some(match parse_key(&entry.key) {
            Some(reference) => {
                let mut behind = Vec::from(key_prefix(&reference.group, &reference.kind, None));
                // The prefix ends with NUL, and no name contains a control character.
                behind.pop();
                behind.push(1);
                kinds.insert(KindSelector::of(reference));
                behind.into()
            }
            None => entry.key,
        });
        give_way().await;
    }
}

/// The part of the keyspace that a list or a watch covers: a range of keys, and a filter unless the range is exact.
#[derive(Debug, Clone)]
pub(super) struct ResourceScope {
    pub(super) range: KeyRange,
    /// Every key in the range belongs to the list, apart from the label selector.
    pub(super) is_exact: bool,
    kind: KindFilter,
    /// None for all; two if resources without a namespace are wanted, and the system may have put them into a default
    /// one.
    namespaces: Option<Vec<String>>,
    name: Option<String>,
}

impl ResourceScope {
    /// `unstated` is the default namespace, into which the system puts resources that name none.
    pub(super) fn of(kind: &KindFilter, namespace: Option<&str>, name: Option<&str>, unstated: Option<&str>) -> Self {
        let also = unstated.filter(|_| namespace == Some(""));
        let namespaces = namespace.map(|one| [Some(one), also].into_iter().flatten().map(str::to_owned).collect());
        // Two namespaces are no range: the filter selects from all.
        let namespace = namespace.filter(|_| also.is_none());
        let (range, is_exact) = match (&kind.group, &kind.kind, namespace, name) {
            (Some(group), Some(kind), Some(namespace), Some(name)) => {
                let reference = ResourceRef {
                    group: group.clone(),
                    kind: kind.clone(),
                    namespace: namespace.to_owned(),
                    name: name.to_owned(),
                };
                // An invalid name has no key; the filter below then finds nothing.
                match reference.check() {
                    Ok(()) => (KeyRange::One(key(&reference)), true),
                    Err(_) => (KeyRange::Prefix(key_prefix(group, kind, Some(namespace))), false),
                }
            }
            (Some(group), Some(kind), namespace, name) => {
                (KeyRange::Prefix(key_prefix(group, kind, namespace)), name.is_none())
            }
            (None, None, None, None) => (KeyRange::Prefix(Bytes::from_static(RESOURCE_PREFIX)), true),
            _ => (KeyRange::Prefix(Bytes::from_static(RESOURCE_PREFIX)), false),
        };
        Self {
            range,
            is_exact: is_exact && also.is_none(),
            kind: kind.clone(),
            namespaces,
            name: name.map(str::to_owned),
        }
    }

    /// Returns the reference of a key if it passes the filter.
    pub(super) fn reference(&self, key: &[u8]) -> Option<ResourceRef> {
        let reference = parse_key(key)?;
        let meant = self.is_exact
            || (self.kind.matches(&reference)
                && self
                    .namespaces
                    .as_ref()
                    .is_none_or(|namespaces| namespaces.contains(&reference.namespace))
                && self.name.as_ref().is_none_or(|name| *name == reference.name));
        meant.then_some(reference)
    }

    fn select(&self, entry: &KeyEntry, request: &ListRequest) -> Result<Option<StoredResource>, StoreError> {
        let Some(reference) = self.reference(&entry.key) else {
            return Ok(None);
        };
        let got = got(&reference, &entry.version)?;
        let selected = request
            .selector
            .as_ref()
            .is_none_or(|selector| selector.matches(&got.resource));
        Ok(selected.then_some(got))
    }
}

/// Content of a continue token: the position behind the last item of a page.
struct ContinueToken {
    revision: Revision,
    after: Bytes,
}

/// The format of tokens.
const TOKEN_VERSION: &str = "1";

impl ContinueToken {
    /// `1.REVISION.FINGERPRINT.KEY`, the key in hex without the prefix that all keys share.
    fn render(&self, fingerprint: &str) -> String {
        let key = self.after.strip_prefix(RESOURCE_PREFIX).unwrap_or(&self.after);
        format!("{TOKEN_VERSION}.{}.{fingerprint}.{}", self.revision, hex::encode(key))
    }

    fn parse(text: &str, fingerprint: &str) -> Result<Self, StoreError> {
        let invalid = |what: &str| StoreError::invalid(format_args!("the continue token is {what}"));
        if text.len() > CONTINUE_TOKEN_CHARS_MAX {
            return Err(invalid("too long"));
        }
        let mut parts = text.splitn(4, '.');
        let mut part = || parts.next().ok_or_else(|| invalid("malformed"));
        if part()? != TOKEN_VERSION {
            return Err(invalid("of another version"));
        }
        let revision = part()?.parse().map_err(|_| invalid("malformed"))?;
        if part()? != fingerprint {
            return Err(invalid("from a list with different filters"));
        }
        let digits = part()?.as_bytes();
        if digits.len() % 2 != 0 {
            return Err(invalid("truncated"));
        }
        let key = hex::decode(digits).map_err(|_| invalid("malformed"))?;
        Ok(Self {
            revision,
            after: [RESOURCE_PREFIX, &key].concat().into(),
        })
    }
}

/// Distinguishes lists with different filters; the limit and the consistency may change from page to page.
fn fingerprint(request: &ListRequest) -> String {
    let filters = format!(
        "{:?}",
        (&request.kind, &request.namespace, &request.name, &request.selector)
    );
    blake3::hash(filters.as_bytes()).to_hex()[..16].to_owned()
}

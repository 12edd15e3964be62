//! Lists: their order, the filter and the pages.
//!
//! A page's token is the position of its first item, so it stays valid when that item is deleted. Items are rendered and
//! encoded one by one: a tree of values for ten thousand allocations would take ten times the memory of its text.

use axum::http::{HeaderValue, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use revoada_scheduler::{NamespacedName, RecordIndexes, WorkId};
use serde_json::Value;

use super::filter::ListFilter;
use crate::call::{NomadAnswer, encode};
use crate::query::decoded;
use crate::read::ReadView;
use crate::refusal::{JSON, response_of};

const ESCAPED_IN_TOKENS: &AsciiSet = &CONTROLS.add(b'%').add(b' ');

/// The form in which an item is rendered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ItemForm {
    /// As the list shows it.
    Listed,
    /// With all fields, for a filter that names one which the list does not show.
    Whole,
}

/// Returns the position of an item in a list by age.
pub(crate) fn by_age(indexes: RecordIndexes, id: WorkId) -> String {
    format!("{:020}.{id}", indexes.create)
}

/// Returns the position of an item in a list by name.
pub(crate) fn by_name(key: &NamespacedName) -> String {
    format!("{}.{}", key.namespace, key.name)
}

impl ReadView {
    /// Answers with the page that the query asks for. Each item comes with its position.
    pub fn list<T>(&self, items: Vec<(String, T)>, render: &dyn Fn(&T, ItemForm) -> Value) -> NomadAnswer {
        let positions = items.iter().map(|(position, _)| position.as_str()).zip(0..);
        self.page(positions.collect(), &|at, form| render(&items[at].1, form))
    }

    fn page(&self, mut items: Vec<(&str, usize)>, render: &dyn Fn(usize, ItemForm) -> Value) -> NomadAnswer {
        let filter = self.query.get("filter").map(ListFilter::parse).transpose()?;
        let per_page = self.query.number("per_page")?.filter(|count| *count > 0);
        let is_reversed = self.query.flag("reverse")?;
        if let Some(first) = self.query.get("next_token").map(decoded) {
            items.retain(|(position, _)| *position == first || (*position < &*first) == is_reversed);
        }
        items.sort_unstable();
        if is_reversed {
            items.reverse();
        }

        let (mut body, mut count, mut next) = (String::from("["), 0, None);
        for (position, at) in items {
            let item = render(at, ItemForm::Listed);
            let is_shown = match &filter {
                None => true,
                Some(filter) if filter.unknown_field(&item).is_none() => filter.matches(&item)?,
                Some(filter) => filter.matches(&crate::json::merged(item.clone(), render(at, ItemForm::Whole)))?,
            };
            if !is_shown {
                continue;
            }
            if Some(count) == per_page {
                next = Some(utf8_percent_encode(position, ESCAPED_IN_TOKENS).to_string());
                break;
            }
            body.push_str(if count == 0 { "" } else { "," });
            body.push_str(&encode(&self.query, &item));
            count += 1;
        }
        body.push(']');

        let mut response = response_of(StatusCode::OK, JSON, body.into());
        if let Some(token) = next.and_then(|token| HeaderValue::from_bytes(token.as_bytes()).ok()) {
            response.headers_mut().insert("x-nomad-nexttoken", token);
        }
        Ok(response)
    }
}

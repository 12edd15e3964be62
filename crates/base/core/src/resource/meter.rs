//! Bounds on an input that are checked while it is read.
//!
//! A value of two bytes takes a hundred in memory, so a request within its limit could fill a node before its documents
//! are counted. The meter counts the least that the values read so far take as compact JSON. The exact size is checked
//! when a document is complete. All documents of a request also share one budget of memory. Rejected: a smaller request,
//! which would refuse documents that can be stored.

use std::cell::Cell;
use std::rc::Rc;

use serde_json::{Map, Value};

use super::refusal::ManifestRefusal;
use crate::limits;

/// Estimated memory of a parsed value, without the text of a string.
const VALUE_BYTES: usize = 100;
/// Estimated memory of a key, without its text.
const KEY_BYTES: usize = 50;

/// The memory that parsed documents may take together. Clones share it.
#[derive(Debug, Clone)]
pub struct ContentBudget {
    bytes_max: usize,
    spent_bytes: Rc<Cell<usize>>,
}

impl ContentBudget {
    /// Makes a budget of `bytes_max`, of which nothing is spent.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            spent_bytes: Rc::default(),
        }
    }

    /// Makes a budget that never ends.
    pub fn unlimited() -> Self {
        Self::new(usize::MAX)
    }

    /// Counts a whole value with its strings: a copy, or one from a reader without a meter.
    pub(crate) fn spend_on(&self, value: &Value) -> Result<(), ManifestRefusal> {
        self.spend(VALUE_BYTES + value.as_str().map_or(0, str::len))?;
        match value {
            Value::Array(items) => items.iter().try_for_each(|item| self.spend_on(item)),
            Value::Object(object) => self.spend_on_entries(object),
            _ => Ok(()),
        }
    }

    /// Counts the keys and values of an object, as [`Self::spend_on`] does.
    pub(crate) fn spend_on_entries(&self, object: &Map<String, Value>) -> Result<(), ManifestRefusal> {
        object.iter().try_for_each(|(key, value)| {
            self.spend(KEY_BYTES + key.len())?;
            self.spend_on(value)
        })
    }

    fn spend(&self, bytes: usize) -> Result<(), ManifestRefusal> {
        self.spent_bytes.set(self.spent_bytes.get().saturating_add(bytes));
        if self.spent_bytes.get() > self.bytes_max {
            return Err(ManifestRefusal::TooMuchContent {
                bytes_max: self.bytes_max,
            });
        }
        Ok(())
    }
}

/// Counts the values of one document while it is read.
#[derive(Debug)]
pub(crate) struct DocumentMeter {
    /// The most resources that the input may have.
    resources_max: usize,
    /// The most bytes of one document.
    bytes_max: usize,
    /// Least bytes of the document, or of the current item if it is a list.
    bytes: usize,
    /// Least bytes of everything before.
    bytes_before: usize,
    items: usize,
    budget: ContentBudget,
}

impl DocumentMeter {
    /// Makes the meter for a document of an input with at most `resources_max` resources.
    pub(crate) fn new(resources_max: usize, budget: ContentBudget) -> Self {
        Self {
            resources_max,
            bytes_max: limits::DOCUMENT_BYTES_MAX,
            bytes: 0,
            bytes_before: 0,
            items: 0,
            budget,
        }
    }

    /// Makes the meter for a document that is stored, and has to be read whatever its size.
    pub(crate) fn unlimited() -> Self {
        Self {
            bytes_max: usize::MAX,
            ..Self::new(usize::MAX, ContentBudget::unlimited())
        }
    }

    /// Counts a value, with the separator behind it.
    pub(crate) fn value(&mut self) -> Result<(), ManifestRefusal> {
        self.budget.spend(VALUE_BYTES)?;
        self.add(2)
    }

    /// Counts the key of a value, with its quotes and the colon.
    pub(crate) fn key(&mut self) -> Result<(), ManifestRefusal> {
        self.budget.spend(KEY_BYTES)?;
        self.add(3)
    }

    /// Counts the copy of a value that an alias makes.
    pub(crate) fn copy(&self, value: &Value) -> Result<(), ManifestRefusal> {
        self.budget.spend_on(value)
    }

    const fn add(&mut self, bytes: usize) -> Result<(), ManifestRefusal> {
        self.bytes += bytes;
        // The first value has no separator.
        if self.bytes > self.bytes_max {
            return Err(ManifestRefusal::TooLarge { bytes: self.bytes - 1 });
        }
        Ok(())
    }

    /// Begins an item of the document's `items`: if it is a list, each of them is a resource with a size of its own.
    pub(crate) const fn item(&mut self) -> Result<(), ManifestRefusal> {
        self.end_of_items();
        self.items += 1;
        // Only its end shows if it is a list. If it is not, it is already too large.
        if self.items > self.resources_max && self.bytes_before > self.bytes_max {
            return Err(ManifestRefusal::TooManyResources {
                max: self.resources_max,
            });
        }
        Ok(())
    }

    /// Ends the last item.
    pub(crate) const fn end_of_items(&mut self) {
        self.bytes_before += self.bytes;
        self.bytes = 0;
    }
}

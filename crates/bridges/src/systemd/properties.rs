//! Properties of a unit, as systemd reports them.
//!
//! systemd has some six hundred properties, and every version adds more. So they are stored by name as they arrive, and
//! interpreted by their readers. Rejected: a struct of the properties in use; each bridge uses others.

use std::collections::BTreeMap;

use zbus::message::Sequence;
use zbus::{OwnedVariant, Variant};

/// Some or all properties of one unit.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct UnitProperties {
    pub(super) values: BTreeMap<String, OwnedVariant>,
    /// Position of these values in the connection's messages. A response may be read before signals that are older.
    pub at: Sequence,
}

impl UnitProperties {
    /// Returns a string: `ActiveState`, `SubState`, `Result`, `FragmentPath`.
    pub fn text(&self, name: &str) -> Option<&str> {
        match &**self.values.get(name)? {
            Variant::Str(text) => Some(text.as_str()),
            _ => None,
        }
    }

    /// Returns a non-negative number of any width: `MainPID`, `NRestarts`, `ActiveEnterTimestamp` (microseconds).
    pub fn number(&self, name: &str) -> Option<u64> {
        self.signed(name).and_then(|number| u64::try_from(number).ok())
    }

    /// Returns a number that may be negative: `ExecMainStatus`.
    pub fn signed(&self, name: &str) -> Option<i128> {
        Some(match &**self.values.get(name)? {
            Variant::U8(number) => i128::from(*number),
            Variant::I16(number) => i128::from(*number),
            Variant::U16(number) => i128::from(*number),
            Variant::I32(number) => i128::from(*number),
            Variant::U32(number) => i128::from(*number),
            Variant::I64(number) => i128::from(*number),
            Variant::U64(number) => i128::from(*number),
            _ => return None,
        })
    }

    /// Returns a boolean: `NeedDaemonReload`.
    pub fn flag(&self, name: &str) -> Option<bool> {
        match &**self.values.get(name)? {
            Variant::Bool(flag) => Some(*flag),
            _ => None,
        }
    }

    /// Returns a list of strings: `DropInPaths`, `UnitPath`. Empty if the property has another type.
    pub fn texts(&self, name: &str) -> Vec<String> {
        let list = self.values.get(name).cloned();
        list.and_then(|list| Vec::<String>::try_from(list).ok())
            .unwrap_or_default()
    }

    /// Returns any other property.
    pub fn value(&self, name: &str) -> Option<&OwnedVariant> {
        self.values.get(name)
    }

    /// Returns true if there are no properties.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Overwrites these properties with newer ones.
    pub fn update(&mut self, newer: &Self) {
        for (name, value) in &newer.values {
            self.values.insert(name.clone(), value.clone());
        }
        self.at = newer.at;
    }
}

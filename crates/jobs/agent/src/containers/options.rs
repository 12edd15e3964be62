//! The `config` of a container task, in the forms that Nomad's clients send.
//!
//! HCL gives a block as a list of objects, JSON job files give an object, and numbers and booleans may be strings. The readers
//! accept all of them, and name the option that they cannot read. Rejected: one derived struct, which needs a custom
//! deserializer for nearly every field.

use serde_json::{Map, Value};

/// The options of a task, or of one of its blocks.
#[derive(Clone, Copy)]
pub(crate) struct ContainerOptions<'a>(pub &'a Map<String, Value>);

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) if !text.contains('\0') => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

fn must_be(name: &str, kind: &str) -> String {
    format!("the option {name:?} must be {kind}")
}

impl<'a> ContainerOptions<'a> {
    /// Returns the items of a list; a single value counts as a list of one.
    fn items(self, name: &str) -> &'a [Value] {
        match self.0.get(name) {
            None | Some(Value::Null) => &[],
            Some(Value::Array(items)) => items,
            Some(one) => std::slice::from_ref(one),
        }
    }

    /// Returns a string that is not empty.
    pub fn text(self, name: &str) -> Result<Option<String>, String> {
        match self.0.get(name) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => match scalar(value) {
                Some(text) => Ok(Some(text).filter(|text| !text.is_empty())),
                None => Err(must_be(name, "a string")),
            },
        }
    }

    /// Returns a boolean, which is false by default.
    pub fn flag(self, name: &str) -> Result<bool, String> {
        match self.text(name).as_ref().map(Option::as_deref) {
            Ok(None | Some("false" | "0")) => Ok(false),
            Ok(Some("true" | "1")) => Ok(true),
            _ => Err(must_be(name, "true or false")),
        }
    }

    /// Returns the platform that the options `os`, `arch` and `variant` ask for.
    pub fn platform(self) -> Result<Option<String>, String> {
        let system = self.text("os")?.unwrap_or_else(|| "linux".to_owned());
        let variant = self
            .text("variant")?
            .map(|variant| format!("/{variant}"))
            .unwrap_or_default();
        Ok(self.text("arch")?.map(|arch| format!("{system}/{arch}{variant}")))
    }

    /// Returns a number above 0.
    pub fn number(self, name: &str) -> Result<Option<u64>, String> {
        let number = self.text(name)?.map(|text| text.parse::<u64>()).transpose();
        let number = number.map_err(|_| must_be(name, "a whole number"))?;
        Ok(number.filter(|number| *number > 0))
    }

    /// Returns a list of strings.
    pub fn list(self, name: &str) -> Result<Vec<String>, String> {
        let texts: Option<_> = self.items(name).iter().map(scalar).collect();
        texts.ok_or_else(|| must_be(name, "a list of strings"))
    }

    /// Returns the blocks with this name.
    pub fn blocks(self, name: &str) -> Result<Vec<Self>, String> {
        let blocks: Option<_> = self.items(name).iter().map(|item| item.as_object().map(Self)).collect();
        blocks.ok_or_else(|| must_be(name, "a block"))
    }

    /// Returns the first block with this name.
    pub fn block(self, name: &str) -> Result<Option<Self>, String> {
        Ok(self.blocks(name)?.first().copied())
    }

    /// Returns the entries of a map of strings.
    pub fn pairs(self, name: &str) -> Result<Vec<(&'a str, String)>, String> {
        let entries = self.blocks(name)?.into_iter().flat_map(|block| block.0);
        let pairs: Option<_> = entries.map(|(key, value)| Some((&**key, scalar(value)?))).collect();
        pairs.ok_or_else(|| must_be(name, "a map of strings"))
    }
}

//! The labels of one router, service or middleware. Reading takes them out, so the unknown ones remain.

use std::collections::BTreeMap;

use crate::pattern::compile_regex;

/// The reason why a route answers 503.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Unusable(pub String);

/// The labels below one prefix, such as `traefik.http.routers.web.`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LabelOptions {
    pub prefix: String,
    /// The values, by the rest of their keys in lower case.
    pub values: BTreeMap<String, String>,
}

/// Reads a boolean as Go does.
pub(crate) fn boolean(text: &str) -> Option<bool> {
    match &*text.trim().to_ascii_lowercase() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
    }
}

impl LabelOptions {
    pub fn text(&mut self, key: &str) -> Option<String> {
        self.values.remove(key)
    }

    pub fn required(&mut self, key: &str) -> Result<String, Unusable> {
        let text = self.text(key).filter(|text| !text.trim().is_empty());
        text.ok_or_else(|| self.wrong(key, "is missing or empty"))
    }

    /// Reads a list, which commas separate.
    pub fn list(&mut self, key: &str) -> Vec<String> {
        let text = self.text(key).unwrap_or_default();
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }

    /// Reads a list that has items, all of which are `form`.
    pub fn list_of(&mut self, key: &str, form: &str, is_valid: fn(&str) -> bool) -> Result<Vec<String>, Unusable> {
        let items = self.list(key);
        match !items.is_empty() && items.iter().all(|item| is_valid(item)) {
            true => Ok(items),
            false => Err(self.wrong(key, &format!("has to be a list of {form}"))),
        }
    }

    pub fn parsed<T>(&mut self, key: &str, form: &str, parse: fn(&str) -> Option<T>) -> Result<Option<T>, Unusable> {
        let parsed = self.text(key).map(|text| parse(text.trim()));
        parsed
            .map(|value| value.ok_or_else(|| self.wrong(key, &format!("has to be {form}"))))
            .transpose()
    }

    pub fn flag(&mut self, key: &str) -> Result<bool, Unusable> {
        Ok(self.parsed(key, "true or false", boolean)? == Some(true))
    }

    /// Reads a number. Returns none for one that is not positive, which stands for a default in Traefik.
    pub fn number(&mut self, key: &str) -> Result<Option<u64>, Unusable> {
        let number: Option<i64> = self.parsed(key, "a number", |text| text.parse().ok())?;
        Ok(number.filter(|number| *number > 0).map(i64::unsigned_abs))
    }

    pub fn regex(&mut self, key: &str) -> Result<String, Unusable> {
        let regex = self.required(key)?;
        match compile_regex(&regex) {
            Some(_) => Ok(regex),
            None => Err(self.wrong(key, "is not a regular expression of moderate size")),
        }
    }

    pub fn port(&mut self, key: &str) -> Result<Option<u16>, Unusable> {
        self.parsed(key, "a port", |text| text.parse().ok().filter(|port| *port > 0))
    }

    /// Takes all labels that begin with `start`, by the rest of their keys.
    pub fn below(&mut self, start: &str) -> BTreeMap<String, String> {
        let taken = self.values.extract_if(.., |key, _| key.starts_with(start));
        taken
            .map(|(key, value)| (key[start.len()..].to_owned(), value))
            .collect()
    }

    pub fn wrong(&self, key: &str, problem: &str) -> Unusable {
        Unusable(format!("the label {:.200}{key:.100} {problem}", self.prefix))
    }

    /// Returns an error if a label was not read.
    pub fn finish(&self) -> Result<(), Unusable> {
        self.values
            .keys()
            .next()
            .map_or(Ok(()), |key| Err(self.wrong(key, "is not known")))
    }
}

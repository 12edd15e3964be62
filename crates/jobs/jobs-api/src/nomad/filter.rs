//! The parameter `filter`: go-bexpr's expressions without `any` and `all`.
//!
//! An expression combines tests with `and`, `or`, `not` and parentheses. The tests are `==`, `!=`, `is [not] empty`,
//! `[not] in`, `[not] contains` and `[not] matches`. A selector is `A.B`, `A["b.c"]`, `A.0` or `"/A/B"`.

use std::iter::Peekable;

use regex_lite::{Regex, RegexBuilder};
use serde_json::Value;

use crate::limits::{FILTER_BYTES_MAX, FILTER_DEPTH_MAX, FILTER_REGEX_BYTES_MAX};
use crate::refusal::NomadRefusal;

/// A parsed expression.
#[derive(Debug)]
pub(crate) enum ListFilter {
    Any(Vec<Self>),
    All(Vec<Self>),
    Not(Box<Self>),
    /// A test of the value at a path, which is not empty.
    Test(Vec<String>, FilterTest),
}

#[derive(Debug)]
pub(crate) enum FilterTest {
    Equals(String),
    Contains(String),
    Matches(Regex),
    IsEmpty,
}

impl ListFilter {
    pub fn parse(text: &str) -> Result<Self, NomadRefusal> {
        let parsed = tokenize(text).and_then(|tokens| {
            let mut parser = FilterParser(tokens.into_iter().peekable());
            let filter = parser.any(0)?;
            match parser.0.next() {
                None => Ok(filter),
                Some(_) => Err("expected `and`, `or` or the end".to_owned()),
            }
        });
        parsed.map_err(|why| NomadRefusal::bad_request(format_args!("failed to read filter expression: {why}")))
    }

    /// Returns the first field that the expression names and `item` lacks.
    pub fn unknown_field(&self, item: &Value) -> Option<&str> {
        match self {
            Self::Any(parts) | Self::All(parts) => parts.iter().find_map(|part| part.unknown_field(item)),
            Self::Not(inner) => inner.unknown_field(item),
            Self::Test(path, _) => path.first().map(String::as_str).filter(|name| item.get(name).is_none()),
        }
    }

    pub fn matches(&self, item: &Value) -> Result<bool, NomadRefusal> {
        match self.unknown_field(item) {
            None => Ok(self.holds(item)),
            Some(name) => Err(NomadRefusal::bad_request(format_args!(
                "failed to evaluate filter expression: the items of this list have no field {name:?}"
            ))),
        }
    }

    fn holds(&self, item: &Value) -> bool {
        match self {
            Self::Any(parts) => parts.iter().any(|part| part.holds(item)),
            Self::All(parts) => parts.iter().all(|part| part.holds(item)),
            Self::Not(inner) => !inner.holds(item),
            Self::Test(path, test) => {
                test.holds(
                    path.iter()
                        .fold(item, |value, step| match (value, step.parse::<usize>()) {
                            (Value::Array(_), Ok(position)) => &value[position],
                            _ => &value[step],
                        }),
                )
            }
        }
    }

    fn negated_if(self, is_negated: bool) -> Self {
        if is_negated { Self::Not(Box::new(self)) } else { self }
    }
}

impl FilterTest {
    fn holds(&self, value: &Value) -> bool {
        match (self, value) {
            (Self::Equals(wanted), _) => equals(value, wanted),
            (Self::Contains(part), Value::String(text)) => text.contains(part),
            (Self::Contains(wanted), Value::Array(items)) => items.iter().any(|item| equals(item, wanted)),
            (Self::Contains(key), Value::Object(fields)) => fields.contains_key(key),
            (Self::Matches(pattern), Value::String(text)) => pattern.is_match(text),
            (Self::IsEmpty, Value::Null) => true,
            (Self::IsEmpty, Value::String(text)) => text.is_empty(),
            (Self::IsEmpty, Value::Array(items)) => items.is_empty(),
            (Self::IsEmpty, Value::Object(fields)) => fields.is_empty(),
            _ => false,
        }
    }
}

fn equals(value: &Value, wanted: &str) -> bool {
    match value {
        Value::String(text) => text == wanted,
        Value::Bool(flag) => wanted.to_ascii_lowercase().parse() == Ok(*flag),
        Value::Number(number) => number.to_string() == wanted,
        _ => false,
    }
}

#[derive(Debug, PartialEq)]
enum FilterToken {
    /// A keyword, an operator, a bracket, a number, or a selector with dots.
    Word(String),
    Quoted(String),
}

fn tokenize(text: &str) -> Result<Vec<FilterToken>, String> {
    if text.len() > FILTER_BYTES_MAX {
        return Err(format!("it is longer than {FILTER_BYTES_MAX} bytes"));
    }
    let is_of_word = |letter: &char| letter.is_alphanumeric() || "_-./:".contains(*letter);
    let (mut letters, mut tokens) = (text.chars().peekable(), Vec::new());
    while let Some(first) = letters.next() {
        let mut word = String::from(first);
        match first {
            '"' | '`' => {
                tokens.push(FilterToken::Quoted(quoted(&mut letters, first)?));
                continue;
            }
            '(' | ')' | '[' | ']' => {}
            '=' | '!' => word.extend(letters.next_if_eq(&'=')),
            _ if first.is_whitespace() => continue,
            _ if is_of_word(&first) => word.extend(std::iter::from_fn(|| letters.next_if(is_of_word))),
            _ => return Err(format!("unexpected {first:?}")),
        }
        tokens.push(FilterToken::Word(word));
    }
    Ok(tokens)
}

fn quoted(letters: &mut dyn Iterator<Item = char>, quote: char) -> Result<String, String> {
    let mut text = String::new();
    loop {
        text.push(match letters.next().ok_or("a string has no closing quote")? {
            letter if letter == quote => return Ok(text),
            '\\' if quote == '"' => match letters.next() {
                Some('n') => '\n',
                Some('t') => '\t',
                Some(letter @ ('"' | '\\')) => letter,
                _ => return Err("a string has an unknown escape; write it between backticks".to_owned()),
            },
            letter => letter,
        });
    }
}

struct FilterParser(Peekable<std::vec::IntoIter<FilterToken>>);

impl FilterParser {
    fn skips(&mut self, wanted: &str) -> bool {
        let is_wanted = |token: &FilterToken| matches!(token, FilterToken::Word(word) if word == wanted);
        self.0.next_if(is_wanted).is_some()
    }

    fn expect(&mut self, wanted: &str) -> Result<(), String> {
        self.skips(wanted).then_some(()).ok_or(format!("expected `{wanted}`"))
    }

    fn any(&mut self, depth: usize) -> Result<ListFilter, String> {
        let mut alternatives = Vec::new();
        while alternatives.is_empty() || self.skips("or") {
            let mut parts = Vec::new();
            while parts.is_empty() || self.skips("and") {
                parts.push(self.operand(depth)?);
            }
            alternatives.push(ListFilter::All(parts));
        }
        Ok(ListFilter::Any(alternatives))
    }

    fn operand(&mut self, depth: usize) -> Result<ListFilter, String> {
        if depth > FILTER_DEPTH_MAX {
            return Err(format!("it is nested deeper than {FILTER_DEPTH_MAX} levels"));
        }
        if self.skips("not") {
            return Ok(self.operand(depth + 1)?.negated_if(true));
        }
        if self.skips("(") {
            let inner = self.any(depth + 1)?;
            return self.expect(")").map(|()| inner);
        }
        self.test()
    }

    fn test(&mut self) -> Result<ListFilter, String> {
        let (text, path) = self.term()?;
        let mut is_negated = self.skips("not");
        let (path, test) = if self.skips("in") {
            (self.term()?.1, FilterTest::Contains(text))
        } else if self.skips("contains") {
            (path, FilterTest::Contains(self.term()?.0))
        } else if self.skips("matches") {
            let pattern = RegexBuilder::new(&self.term()?.0)
                .size_limit(FILTER_REGEX_BYTES_MAX)
                .build();
            (path, FilterTest::Matches(pattern.map_err(|error| error.to_string())?))
        } else if is_negated {
            return Err("expected `in`, `contains` or `matches` after `not`".to_owned());
        } else if self.skips("is") {
            is_negated = self.skips("not");
            (path, self.expect("empty").map(|()| FilterTest::IsEmpty)?)
        } else {
            is_negated = self.skips("!=");
            if !is_negated && !self.skips("==") {
                return Err(format!(
                    "expected ==, !=, is, in, contains or matches after {text:?}; `any` and `all` are not supported"
                ));
            }
            (path, FilterTest::Equals(self.term()?.0))
        };
        Ok(ListFilter::Test(path, test).negated_if(is_negated))
    }

    /// Returns the next term as a value and as a selector: only the operator tells which it is.
    fn term(&mut self) -> Result<(String, Vec<String>), String> {
        let (text, mut path): (_, Vec<String>) = match self.0.next() {
            Some(FilterToken::Quoted(text)) => {
                let steps = text.trim_start_matches('/').split('/');
                let path = steps.map(|step| step.replace("~1", "/").replace("~0", "~")).collect();
                (text, path)
            }
            Some(FilterToken::Word(word)) if !word.starts_with(['(', ')', '[', ']', '=', '!']) => {
                let path = word.split('.').map(str::to_owned).collect();
                (word, path)
            }
            _ => return Err("expected a selector or a value".to_owned()),
        };
        let is_step = |token: &FilterToken| matches!(token, FilterToken::Word(word) if word.starts_with('.'));
        while self.skips("[") {
            let Some(FilterToken::Quoted(key) | FilterToken::Word(key)) = self.0.next() else {
                return Err("expected a key after `[`".to_owned());
            };
            path.push(key);
            self.expect("]")?;
            if let Some(FilterToken::Word(steps)) = self.0.next_if(is_step) {
                path.extend(steps.split('.').skip(1).map(str::to_owned));
            }
        }
        Ok((text, path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(text: &str) -> Result<bool, String> {
        let item = r#"{"ID":"web","Stop":false,"Priority":50,"Tags":["a"],"Meta":{"a.b":{"c":"d"}},"None":null}"#;
        let matches = ListFilter::parse(text).and_then(|filter| filter.matches(&serde_json::from_str(item).unwrap()));
        matches.map_err(|refusal| refusal.text)
    }

    #[test]
    fn tests_and_their_combinations_select_items() {
        let holding = [
            r#"ID == "web" and Priority==50 and Stop == false"#,
            r#"ID == x and Stop == true or Tags contains a"#,
            r#""a" in Tags and "b" not in Tags and Tags.0 == `a`"#,
            r#"Meta["a.b"].c != "x" and "/Meta/a.b/c" == d and "a.b" in Meta"#,
            r#"not (ID matches "^e") and ID not matches `\d` and None is empty and ID is not empty"#,
        ];
        for text in holding {
            assert_eq!(outcome(text), Ok(true), "{text}");
            assert_eq!(outcome(&format!("not ({text})")), Ok(false), "{text}");
        }
    }

    #[test]
    fn other_expressions_are_refused() {
        let (deep, long) = ("(".repeat(4_000), "ID == a or ".repeat(1_000) + "ID == a");
        let refused = ["ID", "ID > 1", "ID == \"a", "ID == a b", "Other == 1", "ID matches `(`"];
        for text in refused.into_iter().chain(["any Tags as t { t == a }", &deep, &long]) {
            assert!(outcome(text).unwrap_err().contains("filter expression"), "{text}");
        }
    }
}

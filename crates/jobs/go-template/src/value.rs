//! The values of templates, which print and compare as Go's do.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use crate::limits::{NESTING_MAX, STEP_BYTES, TEMPLATE_BYTES_MAX};

/// A value, or the reason why there is none.
pub type Evaluated = Result<GoValue, String>;

/// A value. Cloning it is cheap.
#[derive(Debug, Clone)]
pub enum GoValue {
    /// `nil`, and a missing value.
    Nil,
    /// A `bool`.
    Bool(bool),
    /// An `int`.
    Int(i64),
    /// A `float64`.
    Float(f64),
    /// A `string`.
    Text(Rc<str>),
    /// A slice.
    List(Rc<[GoValue]>),
    /// A map.
    Map(Rc<GoMap>),
    /// A struct.
    Struct(Rc<GoStruct>),
}

/// A map with strings as keys.
#[derive(Debug, Default)]
pub struct GoMap {
    /// Its entries, in the order in which `range` visits them.
    pub entries: BTreeMap<String, GoValue>,
    /// The results of its methods. A map that has some returns an empty item, not `nil`, for a key that it lacks.
    pub methods: Vec<(&'static str, GoValue)>,
}

/// A value with fields.
#[derive(Debug)]
pub struct GoStruct {
    /// Its fields, in the order in which they are printed.
    pub fields: Vec<(&'static str, GoValue)>,
    /// The result of its method `String`. Functions take it in place of a string.
    pub text: Option<Rc<str>>,
}

impl From<&str> for GoValue {
    fn from(text: &str) -> Self {
        Self::Text(text.into())
    }
}

impl From<String> for GoValue {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

/// Returns the error for a value past the limit.
pub(crate) fn too_large() -> String {
    format!("the result is larger than {} MiB", TEMPLATE_BYTES_MAX >> 20)
}

/// Refuses a result of this size before it is built.
pub(crate) fn require_room(bytes: usize) -> Result<(), String> {
    (bytes <= TEMPLATE_BYTES_MAX).then_some(()).ok_or_else(too_large)
}

impl GoValue {
    /// Makes a slice.
    pub fn list(items: Vec<Self>) -> Self {
        Self::List(items.into())
    }

    /// Makes a slice of strings.
    pub fn strings(items: &[String]) -> Self {
        Self::List(items.iter().map(|item| item.as_str().into()).collect())
    }

    /// Makes a map without methods.
    pub fn map(entries: BTreeMap<String, Self>) -> Self {
        let methods = Vec::new();
        Self::Map(Rc::new(GoMap { entries, methods }))
    }

    /// Makes a struct, which prints as `text` if it has that.
    pub fn record(fields: Vec<(&'static str, Self)>, text: Option<&str>) -> Self {
        let text = text.map(Rc::from);
        Self::Struct(Rc::new(GoStruct { fields, text }))
    }

    pub(crate) fn count(number: usize) -> Self {
        Self::Int(i64::try_from(number).unwrap_or(i64::MAX))
    }

    /// Returns the name of its type in Go.
    pub(crate) const fn kind(&self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Float(_) => "float64",
            Self::Text(_) => "string",
            Self::List(_) => "slice",
            Self::Map(_) => "map",
            Self::Struct(_) => "struct",
        }
    }

    /// Returns true if `if` takes its first branch.
    pub(crate) fn is_true(&self) -> bool {
        match self {
            Self::Nil => false,
            Self::Bool(value) => *value,
            Self::Int(number) => *number != 0,
            Self::Float(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(items) => !items.is_empty(),
            Self::Map(map) => !map.entries.is_empty(),
            Self::Struct(_) => true,
        }
    }

    pub(crate) fn mismatch(&self, expected: &str) -> String {
        format!("wrong type for value; expected {expected}; got {}", self.kind())
    }

    /// Returns it as a string.
    pub fn text(&self) -> Result<&str, String> {
        match self {
            Self::Text(text) => Ok(text),
            Self::Struct(record) => record.text.as_deref().ok_or_else(|| self.mismatch("string")),
            _ => Err(self.mismatch("string")),
        }
    }

    pub(crate) fn int(&self) -> Result<i64, String> {
        match self {
            Self::Int(number) => Ok(*number),
            _ => Err(self.mismatch("int")),
        }
    }

    /// Returns it as a count or a position.
    pub fn size(&self) -> Result<usize, String> {
        usize::try_from(self.int()?).map_err(|_| format!("{self} is negative"))
    }

    pub(crate) fn float(&self) -> Result<f64, String> {
        match self {
            Self::Int(number) => Ok(*number as f64),
            Self::Float(number) => Ok(*number),
            _ => Err(self.mismatch("a number")),
        }
    }

    pub(crate) fn items(&self) -> Result<&[Self], String> {
        match self {
            Self::List(items) => Ok(items),
            Self::Nil => Ok(&[]),
            _ => Err(self.mismatch("slice")),
        }
    }

    pub(crate) fn entries(&self) -> Result<&BTreeMap<String, Self>, String> {
        match self {
            Self::Map(map) => Ok(&map.entries),
            _ => Err(self.mismatch("map")),
        }
    }

    /// Returns a field, a method's result or a map's entry. With `is_strict`, a key that a map lacks is an error.
    pub(crate) fn field(&self, name: &str, is_strict: bool) -> Evaluated {
        let named = |fields: &[(&str, Self)]| fields.iter().find(|field| field.0 == name).map(|field| field.1.clone());
        let found = match self {
            Self::Map(map) => match named(&map.methods).or_else(|| map.entries.get(name).cloned()) {
                None if is_strict => return Err(format!("map has no entry for key {name:?}")),
                found => Some(found.unwrap_or_else(|| map.zero())),
            },
            Self::Struct(record) if name == "String" => record.text.clone().map(Self::Text),
            Self::Struct(record) => named(&record.fields),
            Self::Nil if !is_strict => Some(Self::Nil),
            _ => None,
        };
        found.ok_or_else(|| format!("can't evaluate field {name} in type {}", self.kind()))
    }

    /// Orders two numbers or two strings.
    pub(crate) fn compare(&self, other: &Self) -> Result<Ordering, String> {
        let order = match (self, other, self.text(), other.text()) {
            (Self::Int(a), Self::Int(b), ..) => Some(a.cmp(b)),
            (_, _, Ok(a), Ok(b)) => Some(a.cmp(b)),
            _ => (self.float().ok().zip(other.float().ok())).and_then(|(a, b)| a.partial_cmp(&b)),
        };
        order.ok_or_else(|| {
            format!(
                "incompatible types for comparison: {} and {}",
                self.kind(),
                other.kind()
            )
        })
    }

    pub(crate) fn equals(&self, other: &Self) -> Result<bool, String> {
        match (self, other) {
            (Self::Nil, Self::Nil) => Ok(true),
            (Self::Nil, _) | (_, Self::Nil) => Ok(false),
            (Self::Bool(a), Self::Bool(b)) => Ok(a == b),
            _ => self.compare(other).map(Ordering::is_eq),
        }
    }

    /// Returns its size with all its parts, counting shared ones each time; an error past the limits of size and nesting.
    pub(crate) fn weight(&self) -> Result<usize, String> {
        let mut bytes = 0;
        self.weigh(0, &mut bytes).map(|()| bytes)
    }

    fn weigh(&self, depth: usize, bytes: &mut usize) -> Result<(), String> {
        if depth > NESTING_MAX {
            return Err(format!("a value is nested deeper than {NESTING_MAX} levels"));
        }
        *bytes += STEP_BYTES;
        match self {
            Self::Text(text) => *bytes += text.len(),
            Self::List(items) => items.iter().try_for_each(|item| item.weigh(depth + 1, bytes))?,
            Self::Struct(record) => (record.fields.iter()).try_for_each(|field| field.1.weigh(depth + 1, bytes))?,
            Self::Map(map) => map.entries.iter().try_for_each(|(key, item)| {
                *bytes += key.len();
                item.weigh(depth + 1, bytes)
            })?,
            _ => {}
        }
        require_room(*bytes)
    }
}

impl GoMap {
    /// Returns the value of a key that it lacks.
    pub(crate) fn zero(&self) -> GoValue {
        if self.methods.is_empty() {
            return GoValue::Nil;
        }
        GoValue::record(vec![("Key", "".into()), ("Value", "".into())], Some(""))
    }
}

/// Rewrites Rust's `1.5e3` as Go's `1.5e+03`.
pub(crate) fn with_go_exponent(number: &str) -> String {
    match number
        .split_once('e')
        .map(|(digits, power)| (digits, power.parse::<i32>()))
    {
        Some((digits, Ok(power))) => format!("{digits}e{power:+03}"),
        _ => number.to_owned(),
    }
}

impl fmt::Display for GoValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (open, parts, close): (_, Vec<String>, _) = match self {
            Self::Nil => return f.write_str("<nil>"),
            Self::Bool(value) => return write!(f, "{value}"),
            Self::Int(number) => return write!(f, "{number}"),
            Self::Float(number) if *number == 0.0 || (1e-4..1e6).contains(&number.abs()) => {
                return write!(f, "{number}");
            }
            Self::Float(number) => return f.write_str(&with_go_exponent(&format!("{number:e}"))),
            Self::Text(text) => return f.write_str(text),
            Self::List(items) => ("[", items.iter().map(Self::to_string).collect(), "]"),
            Self::Map(map) => (
                "map[",
                map.entries.iter().map(|(k, v)| format!("{k}:{v}")).collect(),
                "]",
            ),
            Self::Struct(record) => match &record.text {
                Some(text) => return f.write_str(text),
                None => (
                    "{",
                    record.fields.iter().map(|field| field.1.to_string()).collect(),
                    "}",
                ),
            },
        };
        write!(f, "{open}{}{close}", parts.join(" "))
    }
}

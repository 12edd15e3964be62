//! Traefik's rules of versions 2 and 3.
//!
//! A rule becomes a list of alternatives, each with at most one host and one path by which the ingress finds it, and with
//! conditions for the rest.

use super::template::{self, TemplateKind};
use crate::host::{InvalidHost, parse_host};
use crate::matcher::{HostOrigin, RequestTest, RouteCondition, RouteMatcher};
use crate::middleware::is_header_name;
use crate::pattern::compile_regex;
use crate::route::RoutePath;

/// The most combinations of a host and a path in one rule.
const ALTERNATIVES_MAX: usize = 256;
/// The most conditions of one alternative.
const CONDITIONS_MAX: usize = 64;
/// The longest value of a matcher.
const VALUE_BYTES_MAX: usize = 1_024;
/// The deepest nesting of parentheses and negations.
const DEPTH_MAX: usize = 16;

/// One way in which a rule matches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RuleAlternative {
    pub host: Option<String>,
    pub path: Option<RoutePath>,
    pub matcher: Option<RouteMatcher>,
}

type Alternatives = Result<Vec<RuleAlternative>, RuleError>;

/// The reason why a rule has no routes.
#[derive(Debug)]
pub(super) enum RuleError {
    /// It has a mistake in a host name.
    Host(InvalidHost),
    /// It may be valid for Traefik.
    Unreadable(String),
}

fn unreadable(reason: impl Into<String>) -> RuleError {
    RuleError::Unreadable(reason.into())
}

/// Returns the alternatives of a rule.
pub(super) fn parse(rule: &str) -> Alternatives {
    let mut reader = RuleReader { rest: rule };
    let mut alternatives = reader.any_of(0, false)?;
    if !reader.rest.trim().is_empty() {
        return Err(reader.unexpected());
    }
    if alternatives.iter().any(|one| one.matcher.is_some()) {
        for RuleAlternative { host, matcher, .. } in &mut alternatives {
            let matcher = matcher.get_or_insert_default();
            if host.is_none() && matcher.conditions.iter().any(|one| one.test.is_about_host()) {
                matcher.host = HostOrigin::Pattern;
            }
        }
    }
    Ok(alternatives)
}

/// Returns the words of an unreadable rule that may be host names: the arguments of its host matchers, in any quotes.
pub(super) fn mentioned_hosts(rule: &str) -> Vec<String> {
    let rule = rule.to_ascii_lowercase().replace("\\.", ".");
    let after_matchers = rule.match_indices("host").filter_map(|(at, _)| {
        let rest = rule[at..].trim_start_matches(|c: char| c.is_ascii_alphabetic());
        rest.trim_start().strip_prefix(['(', ':'])
    });
    let arguments = after_matchers
        .take(ALTERNATIVES_MAX)
        .filter_map(|rest| rest.split([')', '&', '|', ';']).next());
    let words = arguments.flat_map(|arguments| arguments.split(['`', '"', '\'', ',', ' ']));
    let hosts = words.filter_map(|word| parse_host(word.trim_matches(['^', '$'])).ok());
    hosts.take(ALTERNATIVES_MAX).collect()
}

/// Returns true if an unreadable rule may also match hosts that it does not mention.
pub(super) fn may_match_other_hosts(rule: &str) -> bool {
    let rule = rule.to_ascii_lowercase().replace(char::is_whitespace, "");
    ["hostregexp", "!host", "!(", "||"]
        .iter()
        .any(|sign| rule.contains(sign))
}

struct RuleReader<'a> {
    rest: &'a str,
}

impl<'a> RuleReader<'a> {
    fn take(&mut self, token: &str) -> bool {
        let rest = self.rest.trim_start().strip_prefix(token);
        rest.inspect(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, token: &str) -> Result<(), RuleError> {
        if self.take(token) {
            Ok(())
        } else {
            Err(self.unexpected())
        }
    }

    fn unexpected(&self) -> RuleError {
        match self.rest.trim() {
            "" => unreadable("it is incomplete"),
            rest => unreadable(format!("{:?} is not expected", format!("{rest:.24}"))),
        }
    }

    /// Reads operands with `||` between them. With `negated`, it returns the opposite, by De Morgan's laws.
    fn any_of(&mut self, depth: usize, negated: bool) -> Alternatives {
        let mut alternatives = self.all_of(depth, negated)?;
        while self.take("||") {
            alternatives = joined(alternatives, self.all_of(depth, negated)?, negated)?;
        }
        Ok(alternatives)
    }

    fn all_of(&mut self, depth: usize, negated: bool) -> Alternatives {
        let mut alternatives = self.operand(depth, negated)?;
        while self.take("&&") {
            alternatives = joined(alternatives, self.operand(depth, negated)?, !negated)?;
        }
        Ok(alternatives)
    }

    fn operand(&mut self, depth: usize, negated: bool) -> Alternatives {
        if depth < DEPTH_MAX && self.take("!") {
            let mut inner = self.operand(depth + 1, !negated)?;
            for alternative in &mut inner {
                alternative.matcher.get_or_insert_default();
            }
            return Ok(inner);
        } else if depth < DEPTH_MAX && self.take("(") {
            let inner = self.any_of(depth + 1, negated)?;
            return self.expect(")").map(|()| inner);
        }
        let start = self.rest.trim_start();
        let (name, rest) = start.split_at(start.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(start.len()));
        if name.is_empty() {
            return Err(self.unexpected());
        }
        self.rest = rest;
        self.expect("(")?;
        let mut values = vec![self.quoted()?];
        while self.take(",") {
            values.push(self.quoted()?);
            check_count(values.len())?;
        }
        self.expect(")")?;
        let mut all = tests_of(name, &values)?
            .into_iter()
            .map(|test| vec![alternative_of(test, negated)]);
        let first = all.next().unwrap_or_default();
        all.try_fold(first, |so_far, next| joined(so_far, next, negated))
    }

    fn quoted(&mut self) -> Result<String, RuleError> {
        let quote = ["`", "\""].into_iter().find(|quote| self.take(quote));
        let split = quote.and_then(|quote| self.rest.split_once(quote));
        let (text, rest) = split.ok_or_else(|| unreadable("its values have to be in backticks"))?;
        self.rest = rest;
        match quote {
            Some("`") => Ok(text.to_owned()),
            // Go has more escapes than this one.
            _ if text.replace(r"\\", "").contains('\\') => Err(unreadable("its values have to be in backticks")),
            _ => Ok(text.replace(r"\\", r"\")),
        }
    }
}

fn check_count(count: usize) -> Result<(), RuleError> {
    match count > ALTERNATIVES_MAX {
        true => Err(unreadable(format!("it has more than {ALTERNATIVES_MAX} alternatives"))),
        false => Ok(()),
    }
}

fn shortened(value: &str) -> String {
    format!("{:?}", format!("{value:.64}"))
}

fn checked_regex(regex: String) -> Result<String, RuleError> {
    match compile_regex(&regex) {
        Some(_) => Ok(regex),
        None => Err(unreadable(format!(
            "{} is not a regular expression of moderate size",
            shortened(&regex)
        ))),
    }
}

/// Returns the tests of one matcher, any of which has to hold.
fn tests_of(name: &str, values: &[String]) -> Result<Vec<RequestTest>, RuleError> {
    let kind = name.to_ascii_lowercase();
    if let "header" | "headers" | "headerregexp" | "headersregexp" = &*kind {
        let [name, value] = values else {
            return Err(unreadable(format!("{name} needs a name and a value")));
        };
        if !is_header_name(name) || name.len().max(value.len()) > VALUE_BYTES_MAX {
            return Err(unreadable(format!(
                "{} is not a header of moderate size",
                shortened(name)
            )));
        }
        let (name, value) = (name.to_ascii_lowercase(), value.clone());
        return Ok(vec![match kind.ends_with("regexp") {
            true => RequestTest::HeaderRegex {
                name,
                regex: checked_regex(value)?,
            },
            false => RequestTest::Header { name, value },
        }]);
    }
    // Only version 2 allows several patterns, and each of them is a template.
    let are_templates = values.len() > 1 || values.iter().any(|value| template::has_variable(value));
    let test = |value: &String| {
        let of_template = |kind, form: &str| {
            template::regex_of(value, kind).ok_or_else(|| unreadable(format!("{} is not {form}", shortened(value))))
        };
        let of_path = |kind| RequestTest::of_path_regex(of_template(kind, "a plain path")?).map_err(unreadable);
        match &*kind {
            "host" | "hostheader" => parse_host(value).map(RequestTest::Host).map_err(RuleError::Host),
            "hostregexp" if are_templates => {
                checked_regex(of_template(TemplateKind::Host, "a pattern of hosts")?).map(RequestTest::HostRegex)
            }
            "hostregexp" => checked_regex(value.clone()).map(RequestTest::HostRegex),
            "path" if RoutePath::is_plain(value) => Ok(RequestTest::Path(value.clone())),
            "path" => of_path(TemplateKind::Path),
            "pathprefix" if RoutePath::is_plain(value) => Ok(RequestTest::PathPrefix(value.clone())),
            "pathprefix" => of_path(TemplateKind::PathPrefix),
            "pathregexp" => RequestTest::of_path_regex(value.clone()).map_err(unreadable),
            "method" if is_header_name(value) && value.len() <= 32 => {
                Ok(RequestTest::Method(value.to_ascii_uppercase()))
            }
            "method" => Err(unreadable(format!("{} is not a method", shortened(value)))),
            _ => Err(unreadable(format!(
                "it has {name:.32}, and only Host, Path, PathPrefix, Method, Header and their forms with Regexp are known"
            ))),
        }
    };
    values.iter().map(test).collect()
}

fn alternative_of(test: RequestTest, negated: bool) -> RuleAlternative {
    let mut alternative = RuleAlternative::default();
    match (test, negated) {
        (RequestTest::Host(host), false) => alternative.host = Some(host),
        (RequestTest::Path(path), false) => alternative.path = Some(RoutePath::Exact(path)),
        (RequestTest::PathPrefix(path), false) => alternative.path = Some(RoutePath::Prefix(path)),
        (test, _) => alternative.require(RouteCondition { test, negated }),
    }
    alternative
}

/// Returns the alternatives in which both operands hold, or else those in which any does.
fn joined(mut one: Vec<RuleAlternative>, other: Vec<RuleAlternative>, needs_both: bool) -> Alternatives {
    if !needs_both {
        one.extend(other);
        return check_count(one.len()).map(|()| one);
    }
    check_count(one.len() * other.len())?;
    let pairs = one
        .iter()
        .flat_map(|one| other.iter().map(|other| one.clone().and(other)));
    pairs.collect()
}

impl RuleAlternative {
    fn require(&mut self, condition: RouteCondition) {
        self.matcher.get_or_insert_default().conditions.push(condition);
    }

    fn and(mut self, other: &Self) -> Result<Self, RuleError> {
        if self.host.is_some() && other.host.is_some() {
            return Err(unreadable("it joins two hosts by &&"));
        }
        self.host = self.host.or_else(|| other.host.clone());
        let mut paths: Vec<_> = self.path.take().into_iter().chain(other.path.clone()).collect();
        paths.sort_by_key(|path| path.text().len());
        self.path = paths.pop();
        for shorter in paths {
            let test = match shorter {
                RoutePath::Exact(path) => RequestTest::Path(path),
                RoutePath::Prefix(path) | RoutePath::Segments(path) => RequestTest::PathPrefix(path),
            };
            self.require(RouteCondition { test, negated: false });
        }
        if let Some(matcher) = &other.matcher {
            let conditions = &mut self.matcher.get_or_insert_default().conditions;
            conditions.extend_from_slice(&matcher.conditions);
        }
        match self
            .matcher
            .as_ref()
            .is_some_and(|matcher| matcher.conditions.len() > CONDITIONS_MAX)
        {
            true => Err(unreadable(format!("it has more than {CONDITIONS_MAX} conditions"))),
            false => Ok(self),
        }
    }
}

//! Traefik's rules, as far as they consist of `Host`, `Path` and `PathPrefix` with `&&`, `||` and parentheses.

use crate::host::{InvalidHost, parse_host};
use crate::route::RoutePath;

/// The most combinations of a host and a path in one rule.
const ALTERNATIVES_MAX: usize = 256;
/// The deepest nesting of parentheses.
const DEPTH_MAX: usize = 16;

/// One way in which a rule matches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RuleAlternative {
    pub host: Option<String>,
    pub path: Option<RoutePath>,
}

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
pub(super) fn parse(rule: &str) -> Result<Vec<RuleAlternative>, RuleError> {
    let mut reader = RuleReader { rest: rule };
    let alternatives = reader.any_of(0)?;
    match reader.rest.trim() {
        "" => Ok(alternatives),
        _ => Err(reader.unexpected()),
    }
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

    fn any_of(&mut self, depth: usize) -> Result<Vec<RuleAlternative>, RuleError> {
        let mut alternatives = self.all_of(depth)?;
        while self.take("||") {
            alternatives.extend(self.all_of(depth)?);
            check_count(alternatives.len())?;
        }
        Ok(alternatives)
    }

    fn all_of(&mut self, depth: usize) -> Result<Vec<RuleAlternative>, RuleError> {
        let mut alternatives = self.matcher(depth)?;
        while self.take("&&") {
            let others = self.matcher(depth)?;
            check_count(alternatives.len() * others.len())?;
            let pairs = alternatives
                .iter()
                .flat_map(|one| others.iter().map(move |other| both(one, other)));
            alternatives = pairs.collect::<Result<_, _>>()?;
        }
        Ok(alternatives)
    }

    fn matcher(&mut self, depth: usize) -> Result<Vec<RuleAlternative>, RuleError> {
        if depth < DEPTH_MAX && self.take("(") {
            let inner = self.any_of(depth + 1)?;
            return self.expect(")").map(|()| inner);
        }
        let start = self.rest.trim_start();
        let (name, rest) = start.split_at(start.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(start.len()));
        let kind = name.to_ascii_lowercase();
        if name.is_empty() {
            return Err(self.unexpected());
        } else if !matches!(&*kind, "host" | "hostheader" | "path" | "pathprefix") {
            return Err(unreadable(format!(
                "it has {name:.32}, and only Host, Path and PathPrefix are known"
            )));
        }
        self.rest = rest;
        self.expect("(")?;
        let mut alternatives = Vec::new();
        loop {
            let (argument, mut alternative) = (self.quoted()?, RuleAlternative::default());
            match &*kind {
                "host" | "hostheader" => alternative.host = Some(parse_host(argument).map_err(RuleError::Host)?),
                _ if !RoutePath::is_plain(argument) => {
                    return Err(unreadable(format!(
                        "{:?} is not a plain path",
                        format!("{argument:.64}")
                    )));
                }
                "path" => alternative.path = Some(RoutePath::Exact(argument.to_owned())),
                _ => alternative.path = Some(RoutePath::Prefix(argument.to_owned())),
            }
            alternatives.push(alternative);
            check_count(alternatives.len())?;
            if !self.take(",") {
                return self.expect(")").map(|()| alternatives);
            }
        }
    }

    fn quoted(&mut self) -> Result<&'a str, RuleError> {
        let quote = ["`", "\""].into_iter().find(|quote| self.take(quote));
        let split = quote.and_then(|quote| self.rest.split_once(quote));
        let (text, rest) = split.ok_or_else(|| unreadable("its values have to be in backticks"))?;
        self.rest = rest;
        Ok(text)
    }
}

fn check_count(count: usize) -> Result<(), RuleError> {
    match count > ALTERNATIVES_MAX {
        true => Err(unreadable(format!("it has more than {ALTERNATIVES_MAX} alternatives"))),
        false => Ok(()),
    }
}

fn both(one: &RuleAlternative, other: &RuleAlternative) -> Result<RuleAlternative, RuleError> {
    if one.host.is_some() && other.host.is_some() || one.path.is_some() && other.path.is_some() {
        return Err(unreadable("it joins two hosts or two paths by &&"));
    }
    Ok(RuleAlternative {
        host: one.host.clone().or_else(|| other.host.clone()),
        path: one.path.clone().or_else(|| other.path.clone()),
    })
}

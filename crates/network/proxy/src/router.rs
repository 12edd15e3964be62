//! Finds the route of a host and a path, at a cost that does not grow with the number of routes.
//!
//! Hosts and paths are keys of hash maps. A lookup tries each length that a path of the host has, so the length of the
//! request's own path bounds its cost.

use std::collections::HashMap;

use crate::path::as_sent;
use crate::table::PathMatch;

/// The routes of one scheme, as an `H` for each host.
#[derive(Default)]
pub struct Router<H> {
    names: HashMap<Box<str>, H>,
    /// The wildcards, by the name after `*.`.
    wildcards: HashMap<Box<str>, H>,
    other_names: H,
}

/// The routes of one host.
pub struct HostPaths<T> {
    by_path: HashMap<Box<[u8]>, Vec<PathEntry<T>>>,
    /// The lengths of the keys, in ascending order.
    lengths: Vec<usize>,
}

/// What may follow the path of a route, from the least to the most specific.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Continuation {
    Anything,
    Segments,
    Nothing,
}

/// Decides between routes that match alike, from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Precedence {
    Redirect,
    Service,
    Refusal,
}

struct PathEntry<T> {
    continuation: Continuation,
    priority: i64,
    precedence: Precedence,
    target: T,
}

impl<T> Default for HostPaths<T> {
    fn default() -> Self {
        Self {
            by_path: HashMap::new(),
            lengths: Vec::new(),
        }
    }
}

impl<H: Default> Router<H> {
    /// Returns the routes of a host, to add some.
    pub fn host_mut(&mut self, host: Option<&str>) -> &mut H {
        let Some(host) = host.map(str::to_ascii_lowercase) else {
            return &mut self.other_names;
        };
        match host.strip_prefix("*.") {
            Some(parent) => self.wildcards.entry(parent.into()).or_default(),
            None => self.names.entry(host.into()).or_default(),
        }
    }

    /// Returns the routes of the most specific host that matches a name in lower case.
    pub fn host(&self, name: &str) -> &H {
        let wildcard = || self.wildcards.get(name.split_once('.')?.1);
        self.names.get(name).or_else(wildcard).unwrap_or(&self.other_names)
    }
}

impl<T> HostPaths<T> {
    pub fn insert(&mut self, path: &PathMatch, priority: i64, precedence: Precedence, target: T) {
        let (path, continuation) = match path {
            PathMatch::Exact(path) => (&**path, Continuation::Nothing),
            PathMatch::Prefix(path) => (&**path, Continuation::Anything),
            PathMatch::Segments(path) => match path.trim_end_matches('/') {
                "" => ("/", Continuation::Anything),
                path => (path, Continuation::Segments),
            },
        };
        let key = as_sent(path).into_bytes();
        if let Err(position) = self.lengths.binary_search(&key.len()) {
            self.lengths.insert(position, key.len());
        }
        self.by_path.entry(key.into()).or_default().push(PathEntry {
            continuation,
            priority,
            precedence,
            target,
        });
    }

    pub const fn is_empty(&self) -> bool {
        self.lengths.is_empty()
    }

    /// Returns the entries that match a path, each with the length of its own.
    fn entries<'a>(&'a self, path: &[u8]) -> impl Iterator<Item = (usize, &'a PathEntry<T>)> {
        let lengths = self.lengths.iter().take_while(move |length| **length <= path.len());
        let candidates = lengths.flat_map(move |&length| {
            let entries = self.by_path.get(&path[..length]).into_iter().flatten();
            entries.map(move |entry| (length, entry))
        });
        candidates.filter(move |(length, entry)| match entry.continuation {
            Continuation::Anything => true,
            Continuation::Segments => matches!(path.get(*length), None | Some(b'/')),
            Continuation::Nothing => *length == path.len(),
        })
    }

    /// Returns all that match a path.
    pub fn matching<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a T> {
        self.entries(path.as_bytes()).map(|(_, entry)| &entry.target)
    }

    /// Returns the best one for a path.
    pub fn find(&self, path: &str) -> Option<&T> {
        let best = self.entries(path.as_bytes()).max_by_key(|(length, entry)| {
            let is_exact = entry.continuation == Continuation::Nothing;
            (entry.priority, *length, is_exact, entry.precedence, entry.continuation)
        });
        best.map(|(_, entry)| &entry.target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_host_and_then_the_longest_path_wins() {
        let mut router = Router::<HostPaths<_>>::default();
        let prefix = |path: &str| PathMatch::Prefix(path.into());
        for (host, path, name) in [
            (Some("a.test"), prefix("/"), "root"),
            (Some("a.test"), prefix("/admin"), "admin"),
            (Some("a.test"), PathMatch::Segments("/api/".into()), "api"),
            (Some("a.test"), PathMatch::Exact("/api".into()), "exact"),
            (Some("a.test"), prefix("/café"), "café"),
            (Some("b.test"), prefix("/b"), "b"),
            (Some("*.test"), PathMatch::Segments("/".into()), "wildcard"),
            (None, prefix("/"), "other"),
        ] {
            router.host_mut(host).insert(&path, 0, Precedence::Service, name);
        }
        for (host, path, expected) in [
            ("a.test", "/", Some("root")),
            ("a.test", "/admin.php", Some("admin")),
            ("a.test", "/api", Some("exact")),
            ("a.test", "/api/v1", Some("api")),
            ("a.test", "/apis", Some("root")),
            ("a.test", "/caf%C3%A9", Some("café")),
            ("b.test", "/", None),
            ("c.test", "/x", Some("wildcard")),
            ("x.c.test", "/", Some("other")),
            ("test", "/", Some("other")),
        ] {
            assert_eq!(router.host(host).find(path).copied(), expected, "{host}{path}");
        }
    }

    #[test]
    fn a_priority_beats_a_longer_path_and_a_refusal_wins_a_tie() {
        let mut paths = HostPaths::default();
        paths.insert(&PathMatch::Prefix("/a".into()), 5, Precedence::Service, "high");
        paths.insert(&PathMatch::Prefix("/a/b".into()), 0, Precedence::Service, "long");
        paths.insert(&PathMatch::Prefix("/c".into()), 0, Precedence::Refusal, "refusal");
        paths.insert(&PathMatch::Segments("/c".into()), 0, Precedence::Service, "service");
        assert_eq!(
            (paths.find("/a/b"), paths.find("/c")),
            (Some(&"high"), Some(&"refusal"))
        );
    }
}

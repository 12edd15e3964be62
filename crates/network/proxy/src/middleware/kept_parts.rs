//! The parts of routes that last from one table to the next: regular expressions, and the buckets of rate limits.

use std::collections::HashMap;
use std::sync::Arc;

use regex_lite::Regex;
use revoada_routes::{RateLimit, compile_regex};

use super::invalid::InvalidMiddleware;
use super::rate_limit::RateLimiter;

/// Those that one table uses.
#[derive(Default)]
pub struct KeptParts {
    regexes: HashMap<String, Arc<Regex>>,
    limiters: HashMap<(String, RateLimit), Arc<RateLimiter>>,
}

/// The change to a new table.
pub struct PartsUpdate<'a> {
    former: &'a KeptParts,
    next: KeptParts,
}

impl<'a> PartsUpdate<'a> {
    pub fn new(former: &'a KeptParts) -> Self {
        let next = KeptParts::default();
        Self { former, next }
    }

    pub fn regex(&mut self, text: &str) -> Result<Arc<Regex>, InvalidMiddleware> {
        let known = self.next.regexes.get(text).or_else(|| self.former.regexes.get(text));
        let regex = known.cloned().or_else(|| compile_regex(text).map(Arc::new));
        let regex = regex.ok_or_else(|| InvalidMiddleware::Regex(text.to_owned()))?;
        self.next.regexes.insert(text.to_owned(), regex.clone());
        Ok(regex)
    }

    pub fn limiter(&mut self, name: &str, limit: &RateLimit) -> Arc<RateLimiter> {
        let entry = self.next.limiters.entry((name.to_owned(), limit.clone()));
        let limiter = entry.or_insert_with_key(|key| {
            let known = self.former.limiters.get(key).cloned();
            known.unwrap_or_else(|| Arc::new(RateLimiter::new(limit.clone())))
        });
        limiter.clone()
    }

    pub fn finish(self) -> KeptParts {
        self.next
    }
}

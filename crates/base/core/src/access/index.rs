//! Look-ups whose time does not grow with the number of rules.
//!
//! A rule becomes one entry for each group, resource and name that it combines. A request can match eight entries: its own
//! three words, each as it is or as a wildcard. Rejected: the standard hash map, whose order core must not depend on, and
//! whose keyed hash alone takes the time that a decision may take. Only administrators choose the keys.

use super::document::PolicyRule;
use super::{ANY, AccessRequest};

/// Hashes a word, eight bytes at a time.
pub(super) fn hash(word: &str) -> u64 {
    let (whole, rest) = word.as_bytes().as_chunks::<8>();
    let last = rest.iter().fold(0, |last, byte| last << 8 | u64::from(*byte));
    let sum = whole
        .iter()
        .fold(word.len() as u64, |sum, eight| mix(sum, u64::from_le_bytes(*eight)));
    mix(sum, last)
}

/// Combines two hashes, in order.
pub(super) fn mix(first: u64, second: u64) -> u64 {
    let product = u128::from(first ^ 0x243f_6a88_85a3_08d3) * u128::from(second ^ 0x9e37_79b9_7f4a_7c15);
    (product >> 64) as u64 ^ product as u64
}

/// A hash table that is built once, with linear probing. Items with the same hash keep their order.
#[derive(Debug, Clone)]
pub(super) struct FrozenTable<T> {
    /// The hash of an item, and its position from 1; 0 for a free slot. At least half are free.
    slots: Vec<(u64, usize)>,
    items: Vec<T>,
}

impl<T> FrozenTable<T> {
    pub(super) fn new(hashed: Vec<(u64, T)>) -> Self {
        let mut slots = vec![(0, 0); (hashed.len() * 2).next_power_of_two()];
        let mut items = Vec::with_capacity(hashed.len());
        for (hash, item) in hashed {
            let mut at = hash as usize & (slots.len() - 1);
            while slots[at].1 != 0 {
                at = (at + 1) & (slots.len() - 1);
            }
            items.push(item);
            slots[at] = (hash, items.len());
        }
        Self { slots, items }
    }

    /// Returns the first item with this hash that `accepts`.
    pub(super) fn find(&self, hash: u64, accepts: impl Fn(&T) -> bool) -> Option<&T> {
        let mut at = hash as usize & (self.slots.len() - 1);
        loop {
            let (found, position) = self.slots[at];
            let item = self.items.get(position.checked_sub(1)?)?;
            if found == hash && accepts(item) {
                return Some(item);
            }
            at = (at + 1) & (self.slots.len() - 1);
        }
    }

    pub(super) fn items(&self) -> &[T] {
        &self.items
    }
}

/// The verbs that one rule grants on one target.
#[derive(Debug, Clone)]
pub(super) struct RuleEntry {
    /// Group, resource and name; [`WILDCARDS`] for all.
    pub target: [Box<str>; 3],
    pub verbs: u16,
    /// The position of the role in the table's list, and of the rule in the role.
    pub role: usize,
    pub rule: usize,
}

/// The words that stand for all groups, resources and names.
const WILDCARDS: [&str; 3] = [ANY, ANY, ""];

/// The rules of some roles.
#[derive(Debug, Clone)]
pub(super) struct RuleTable {
    entries: FrozenTable<RuleEntry>,
    /// The patterns of wildcards that occur, the most exact first; a bit for each word.
    patterns: Vec<u8>,
}

impl RuleTable {
    pub(super) fn new(roles: &[&[PolicyRule]]) -> Self {
        let mut granted = std::collections::BTreeMap::<[&str; 3], u16>::new();
        let (mut entries, mut patterns) = (Vec::new(), Vec::new());
        for (role, rules) in roles.iter().enumerate() {
            for (index, rule) in rules.iter().enumerate() {
                let verbs = rule.each_verb().iter().fold(0, |verbs, verb| verbs | verb.bit());
                for target in rule.targets() {
                    let earlier = granted.entry(target).or_default();
                    // A thousand rules for one target leave a few entries.
                    if verbs & !*earlier == 0 {
                        continue;
                    }
                    *earlier |= verbs;
                    patterns.push(
                        (0..3)
                            .map(|word| u8::from(target[word] == WILDCARDS[word]) << word)
                            .sum(),
                    );
                    let entry = RuleEntry {
                        target: target.map(Box::from),
                        verbs,
                        role,
                        rule: index,
                    };
                    entries.push((combine(target.map(hash)), entry));
                }
            }
        }
        patterns.sort_unstable();
        patterns.dedup();
        let entries = FrozenTable::new(entries);
        Self { entries, patterns }
    }

    /// Returns an entry that grants the request, whatever its namespace is.
    pub(super) fn find(&self, request: &AccessRequest<'_>) -> Option<&RuleEntry> {
        if self.patterns.is_empty() {
            return None;
        }
        let asked = [request.group, request.resource, request.name];
        let (exact, wild) = (asked.map(hash), WILDCARDS.map(hash));
        self.patterns.iter().find_map(|pattern| {
            let is_wild = |word: usize| pattern >> word & 1 == 1;
            let hashes = [0, 1, 2].map(|word| if is_wild(word) { wild[word] } else { exact[word] });
            self.entries.find(combine(hashes), |entry| {
                let wanted = |word| if is_wild(word) { WILDCARDS[word] } else { asked[word] };
                entry.verbs & request.verb.bit() != 0 && (0..3).all(|word| *entry.target[word] == *wanted(word))
            })
        })
    }

    pub(super) fn entries(&self) -> &[RuleEntry] {
        self.entries.items()
    }
}

fn combine([group, resource, name]: [u64; 3]) -> u64 {
    mix(mix(group, resource), name)
}

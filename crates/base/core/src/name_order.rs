//! The order in which people count the names of nodes: `node-2` comes before `node-10`.

use std::cmp::Ordering;

/// A name that compares as people count. Names that differ only in leading zeros compare by their bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NaturalName<'a>(pub &'a str);

impl Ord for NaturalName<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        natural(self.0, other.0)
    }
}

impl PartialOrd for NaturalName<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Compares runs of digits by their number, and all else by its bytes.
fn natural(a: &str, b: &str) -> Ordering {
    let (mut left, mut right) = (a.as_bytes(), b.as_bytes());
    loop {
        match (left, right) {
            ([], []) => return a.cmp(b),
            ([], _) => return Ordering::Less,
            (_, []) => return Ordering::Greater,
            ([x, ..], [y, ..]) if x.is_ascii_digit() && y.is_ascii_digit() => {
                let (x, rest_of_left) = digits(left);
                let (y, rest_of_right) = digits(right);
                match x.len().cmp(&y.len()).then_with(|| x.cmp(y)) {
                    Ordering::Equal => (left, right) = (rest_of_left, rest_of_right),
                    unequal => return unequal,
                }
            }
            ([x, rest_of_left @ ..], [y, rest_of_right @ ..]) => match x.cmp(y) {
                Ordering::Equal => (left, right) = (rest_of_left, rest_of_right),
                unequal => return unequal,
            },
        }
    }
}

/// Splits `text` into its first digits, without leading zeros, and the rest.
fn digits(text: &[u8]) -> (&[u8], &[u8]) {
    let end = text
        .iter()
        .position(|byte| !byte.is_ascii_digit())
        .unwrap_or(text.len());
    let start = text[..end].iter().position(|byte| *byte != b'0').unwrap_or(end);
    (&text[start..end], &text[end..])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn numbers_in_names_are_compared_as_numbers() {
        let mut names = [
            "node-10", "node-2", "node-1", "node", "node-02", "a10b2", "a10b10", "a9", "0", "00",
        ];
        names.sort_by(|a, b| natural(a, b));
        assert_eq!(
            names,
            [
                "0", "00", "a9", "a10b2", "a10b10", "node", "node-1", "node-02", "node-2", "node-10"
            ]
        );
    }

    proptest! {
        #[test]
        fn the_order_of_names_is_total(a in "[a0-2-]{0,4}", b in "[a0-2-]{0,4}", c in "[a0-2-]{0,4}") {
            prop_assert_eq!(natural(&a, &b), natural(&b, &a).reverse());
            prop_assert_eq!(natural(&a, &b) == Ordering::Equal, a == b);
            if natural(&a, &b).is_le() && natural(&b, &c).is_le() {
                prop_assert!(natural(&a, &c).is_le());
            }
        }
    }
}

//! The reference page says of each key of a service what the reader does with it.

use super::*;

const PAGE: &str = include_str!("../../../../../../docs/compose-reference.md");

#[test]
fn the_reference_has_the_verdict_on_each_key_of_a_service() {
    let table = PAGE.split("\n## ").find(|part| part.starts_with("Services")).unwrap();
    let rows = table
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split_once("` | "));
    let mut listed = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (keys, verdict) in rows {
        for key in keys.split("`, `").filter(|key| *key != "image") {
            let messages = match empty().translate(&service(&format!("{key}: x"))) {
                Ok(translated) => translated.warnings,
                Err(invalid) => invalid.problems,
            };
            assert!(
                !messages.contains(&format!("services.a.{key}: is an unknown key")),
                "{key}"
            );
            listed.entry(verdict.trim_end_matches(" |")).or_default().insert(key);
        }
    }
    let set = |keys: &'static str| BTreeSet::from_iter(keys.split(' '));
    assert_eq!(listed["No effect."], set(container::WITHOUT_EFFECT));
    assert_eq!(listed["Refused."], set(container::UNSUPPORTED));
}

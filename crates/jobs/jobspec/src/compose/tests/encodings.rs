//! The encodings of a project's files.

use super::*;

const WITH_ENV_FILE: &str = "services: {a: {image: a, env_file: a.env}}";

fn utf_16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn project_with(name: &str, bytes: &[u8]) -> ComposeProject {
    let project = ComposeProject::new(&[], &[]);
    fs::write(project.folder.path().join(name), bytes).unwrap();
    project
}

#[test]
fn an_env_file_is_read_with_marks_and_with_invalid_bytes_in_a_comment() {
    for bytes in [
        utf_16("\u{feff}A=é\r\nB=2\r\n"),
        "\u{feff}A=é\n\u{feff}B=2".as_bytes().to_vec(),
        "A=é\rB=2\r".as_bytes().to_vec(),
        b"# caf\xe9\nA=\xc3\xa9\nB=2 # caf\xe9\n".to_vec(),
    ] {
        let admitted = project_with("a.env", &bytes).admit(WITH_ENV_FILE);
        assert_eq!(json!(admitted.task("a").env), json!({"A": "é", "B": "2"}), "{bytes:?}");
    }
}

#[test]
fn an_env_file_with_invalid_bytes_in_a_value_or_in_utf_16_without_a_mark_is_refused() {
    for (bytes, expected) in [
        (b"A=1\nB='caf\xe9'".to_vec(), "a.env, line 2: is not UTF-8"),
        (utf_16("A=1\n"), "a.env, it is UTF-16 without a byte order mark"),
    ] {
        let problems = project_with("a.env", &bytes).problems(WITH_ENV_FILE);
        assert!(problems.contains(expected), "{problems}");
    }
}

#[test]
fn an_included_file_in_utf_16_needs_its_mark() {
    let (included, text) = (
        utf_16("\u{feff}services: {b: {image: b}}"),
        "include: [b.yaml]\nservices: {a: {image: a}}",
    );
    assert_eq!(project_with("b.yaml", &included).admit(text).task("b").name, "b");
    let problems = project_with("b.yaml", &included[2..]).problems(text);
    assert!(
        problems.contains("it is UTF-16 without a byte order mark"),
        "{problems}"
    );
}

#[test]
fn a_mounted_file_is_never_decoded() {
    let text = "services: {a: {image: a, volumes: ['./site:/site:ro']}}";
    // Decoding would remove both marks, and would refuse the second file.
    for content in ["\u{feff}one\n\u{feff}two", "a\0b\0"] {
        let admitted = ComposeProject::new(&[("site/page", content)], &[]).admit(text);
        assert_eq!(admitted.task("a").templates[0].embedded_tmpl, content);
    }
}

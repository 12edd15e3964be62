//! Tests of the way from bytes to text.

use bytes::Bytes;

use super::super::*;

fn utf_16(text: &str) -> [Vec<u8>; 2] {
    [u16::to_le_bytes, u16::to_be_bytes].map(|unit| text.encode_utf16().flat_map(unit).collect())
}

#[test]
fn every_supported_encoding_decodes_to_the_same_text() {
    let plain = "kind: A\n---\nkind: Ä😀\n";
    let [little, big] = utf_16(&format!("\u{feff}{plain}"));
    for encoded in [
        plain.as_bytes().to_vec(),
        little,
        big,
        plain.replace('\n', "\r").into_bytes(),
        format!("\u{feff}{plain}").into_bytes(),
        format!("\u{feff}\u{feff}{plain}").into_bytes(),
        plain.replace("---\n", "\u{feff}---\n\u{feff}").into_bytes(),
    ] {
        assert_eq!(decode_text(&encoded).unwrap(), plain);
    }
    for kept in ["a\r\nb\rc", "a: b\u{feff}\u{fffd}\0"] {
        assert_eq!(decode_text(kept.as_bytes()).unwrap(), kept);
    }
}

#[test]
fn a_value_with_invalid_bytes_is_refused_and_never_altered() {
    // Latin-1, half a character of UTF-16, and half a pair of surrogates.
    for (bytes, line, column) in [
        (&b"a: b\nc: caf\xe9"[..], 2, 7),
        (b"\xff\xfea\0b", 1, 2),
        (b"\xff\xfe\n\0\0\xd8", 2, 1),
    ] {
        let position = TextPosition { line, column };
        assert_eq!(decode_text(bytes), Err(TextError::InvalidBytes(position)));
        let error = Resource::parse(Bytes::copy_from_slice(bytes), ResourceFormat::Yaml).unwrap_err();
        assert_eq!(error.refusal, ManifestRefusal::NotUtf8);
        assert_eq!(error.place.position, Some(position));
    }
}

#[test]
fn yaml_with_a_mark_before_a_later_document_is_accepted() {
    let [first, second] = ["a", "b"].map(|name| format!("kind: A\nmetadata: {{name: {name}}}\n"));
    for between in ["\u{feff}---\n", "---\n\u{feff}"] {
        let joined = format!("\u{feff}{first}{between}{second}");
        let resources = parse_documents(joined.as_bytes(), None, "joined").unwrap();
        let documents: Vec<&[u8]> = resources.iter().map(|resource| &resource.document[..]).collect();
        assert_eq!(documents, [first.as_bytes(), second.as_bytes()]);
    }
}

#[test]
fn utf_16_is_refused_with_its_cause_only_without_a_mark() {
    let text = "kind: A\nmetadata: {name: a}\n";
    for marked in utf_16(&format!("\u{feff}{text}")) {
        assert_eq!(parse_documents(&marked, None, "a.yaml").unwrap()[0].document, text);
        assert_eq!(
            parse_documents(&marked[2..], None, "a.yaml").unwrap_err().to_string(),
            "a.yaml: the document is UTF-16 without a byte order mark; save it as UTF-8"
        );
    }
}

#[test]
fn a_stored_document_is_not_decoded_again() {
    let stored = "\u{feff}{\"kind\": \"A\",\r\"metadata\": {\"name\": \"a\"}}";
    let resource = Resource::parse_stored(stored.into(), ResourceFormat::Json).unwrap();
    assert_eq!(resource.document, stored);
    assert_eq!(resource.reference.name, "a");
}

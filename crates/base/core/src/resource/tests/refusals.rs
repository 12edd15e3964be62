//! Tests of every refusal: its input, its place and its message.

use bytes::Bytes;
use serde_json::{Value, json};

use super::super::*;
use super::config_map;
use crate::error::ErrorKind;

fn refusal(text: impl Into<Bytes>, format: ResourceFormat) -> ManifestRefusal {
    Resource::parse(text.into(), format).expect_err("it is refused").refusal
}

/// Returns the refusal of a stored document in YAML.
fn stored_refusal(text: &str) -> ManifestRefusal {
    let stored = Resource::parse_stored(Bytes::copy_from_slice(text.as_bytes()), ResourceFormat::Yaml);
    stored.expect_err("it is refused").refusal
}

/// The same content in every format.
fn in_every_format(content: &Value) -> impl Iterator<Item = (ResourceFormat, Bytes)> {
    ResourceFormat::ALL
        .into_iter()
        .map(move |format| (format, render_content(content, format).unwrap()))
}

fn check(content: &Value, expected: &ManifestRefusal) {
    for (format, document) in in_every_format(content) {
        assert_eq!(&refusal(document, format), expected, "{format}");
    }
}

#[test]
fn a_resource_without_a_kind_or_a_name_is_refused() {
    let without_kind = json!({"metadata": {"name": "a"}});
    check(&without_kind, &ManifestRefusal::Missing { field: "kind" });
    check(
        &json!({"kind": null, "metadata": {"name": "a"}}),
        &ManifestRefusal::Missing { field: "kind" },
    );
    check(
        &json!({"kind": "", "metadata": {"name": "a"}}),
        &ManifestRefusal::Missing { field: "kind" },
    );
    for content in [
        json!({"kind": "A"}),
        json!({"kind": "A", "metadata": null}),
        json!({"kind": "A", "metadata": {}}),
        json!({"kind": "A", "metadata": {"name": ""}}),
    ] {
        check(&content, &ManifestRefusal::Missing { field: "metadata.name" });
    }
    let number = json!({"kind": "A", "metadata": {"name": 1}});
    check(
        &number,
        &ManifestRefusal::NotAString {
            field: "metadata.name",
            found: "a number",
        },
    );
    assert!(matches!(
        refusal(r#"{"kind":"A","metadata":"a"}"#, ResourceFormat::Json),
        ManifestRefusal::Unrepresentable { .. }
    ));
}

#[test]
fn a_name_has_at_most_253_bytes() {
    let named = |name: String| json!({"kind": "A", "metadata": {"name": name}});
    for (format, document) in in_every_format(&named("a".repeat(253))) {
        assert!(Resource::parse(document, format).is_ok());
    }
    check(
        &named("a".repeat(254)),
        &ManifestRefusal::NameTooLong {
            field: "metadata.name",
            bytes: 254,
        },
    );
    check(
        &named("ä".repeat(127)),
        &ManifestRefusal::NameTooLong {
            field: "metadata.name",
            bytes: 254,
        },
    );
}

#[test]
fn a_name_with_path_syntax_or_control_characters_is_refused() {
    for bad in [
        "..", ".", "../etc", "a/b", "/", "a\0b", "a\nb", "\u{7f}", "\u{85}", "a..b",
    ] {
        for (field, content) in [
            ("metadata.name", json!({"kind": "A", "metadata": {"name": bad}})),
            (
                "metadata.namespace",
                json!({"kind": "A", "metadata": {"name": "a", "namespace": bad}}),
            ),
            ("kind", json!({"kind": bad, "metadata": {"name": "a"}})),
        ] {
            for (format, document) in in_every_format(&content) {
                match refusal(document, format) {
                    ManifestRefusal::BadName { field: found, name, .. } => assert_eq!((found, &*name), (field, bad)),
                    other => panic!("{format} {bad:?}: {other:?}"),
                }
            }
        }
    }
    let group = json!({"apiVersion": "../v1", "kind": "A", "metadata": {"name": "a"}});
    for (format, document) in in_every_format(&group) {
        assert!(matches!(
            refusal(document, format),
            ManifestRefusal::BadName {
                field: "apiVersion",
                ..
            }
        ));
    }
}

#[test]
fn invalid_utf_8_is_refused_with_its_position() {
    for format in [ResourceFormat::Yaml, ResourceFormat::Json, ResourceFormat::Hcl] {
        let error = parse_documents(b"kind = \"A\"\nb = \"\xff\"", Some(format), "a.txt").unwrap_err();
        assert_eq!(error.refusal, ManifestRefusal::NotUtf8);
        assert_eq!(error.place.position, Some(TextPosition { line: 2, column: 6 }));
    }
    assert_eq!(
        parse_documents(b"\xd9\xd9", None, "a").unwrap_err().refusal,
        ManifestRefusal::NotUtf8
    );
}

#[test]
fn a_content_of_one_and_a_half_mebibytes_as_compact_json_is_refused() {
    let limit = limits::DOCUMENT_BYTES_MAX;
    let sized = |bytes: usize| {
        let frame = config_map(json!("")).to_string().len();
        config_map(json!("a".repeat(bytes - frame)))
    };
    for format in ResourceFormat::ALL {
        let largest = render_content(&sized(limit - 1), format).unwrap();
        assert!(Resource::parse(largest.clone(), format).is_ok(), "{format}");
        let found = parse_documents(&largest, Some(format), "a");
        assert_eq!(found.map(|found| found.len()), Ok(1), "{format}");
        let too_large = render_content(&sized(limit), format).unwrap();
        let error = parse_documents(&too_large, Some(format), "a").unwrap_err();
        assert_eq!(error.refusal, ManifestRefusal::TooLarge { bytes: limit }, "{format}");
        assert_eq!(error.kind(), ErrorKind::Exhausted);
        // A stored document is not even parsed.
        let stored = Resource::parse_stored(vec![b'{'; limit].into(), format).unwrap_err();
        assert_eq!(stored.refusal, ManifestRefusal::TooLarge { bytes: limit }, "{format}");
    }
    // Several documents, and the items of a list, may be larger together.
    let one = sized(limit - 1).to_string();
    assert_eq!(
        parse_documents([&*one, &one].concat().as_bytes(), None, "a").map(|found| found.len()),
        Ok(2)
    );
    let list = format!("{{\"kind\":\"List\",\"items\":[{one},{one}]}}");
    assert_eq!(
        parse_documents(list.as_bytes(), None, "a").map(|found| found.len()),
        Ok(2)
    );
}

#[test]
fn a_document_that_is_large_because_of_its_layout_is_stored_as_compact_json() {
    let deep = (0..30).fold(json!(vec!["a"; 25_000]), |inner, _| json!({"k": inner}));
    let content = config_map(deep);
    for format in [ResourceFormat::Yaml, ResourceFormat::Hcl] {
        let document = render_content(&content, format).unwrap();
        assert!(document.len() > limits::DOCUMENT_BYTES_MAX);
        let resource = Resource::parse(document.clone(), format).unwrap();
        assert_eq!(
            (resource.format, &*resource.document),
            (ResourceFormat::Json, content.to_string().as_bytes())
        );
        assert_eq!(resource.render(format).unwrap(), document);
    }
}

#[test]
fn nesting_is_bounded_in_every_format() {
    let nested = |levels: usize| {
        // The object itself and `data` are one level each.
        config_map((0..levels).fold(json!(1), |inner, level| {
            if level % 2 == 0 {
                json!([inner])
            } else {
                json!({"k": inner})
            }
        }))
    };
    let deepest = nested(limits::DOCUMENT_DEPTH_MAX - 1);
    for (format, document) in in_every_format(&deepest) {
        assert!(Resource::parse(document, format).is_ok(), "{format}");
    }
    let too_deep = nested(limits::DOCUMENT_DEPTH_MAX);
    assert_eq!(
        render_content(&too_deep, ResourceFormat::Yaml),
        Err(RenderError::TooDeep)
    );
    for format in ResourceFormat::ALL {
        let document = match format {
            ResourceFormat::Native => format::native::write(&too_deep),
            ResourceFormat::Yaml => format::yaml_write::write(&too_deep),
            ResourceFormat::Json => format::json::write(&too_deep),
            ResourceFormat::Hcl => format::hcl_write::write(too_deep.as_object().unwrap()),
        };
        assert_eq!(refusal(document, format), ManifestRefusal::TooDeep, "{format}");
    }
}

#[test]
fn no_nesting_overflows_the_stack() {
    let many = 1_000_000;
    let repeated = |open: &str| open.repeat(many / open.len());
    for (format, document) in [
        (ResourceFormat::Json, repeated("[")),
        (ResourceFormat::Json, repeated("{\"a\":")),
        (ResourceFormat::Yaml, repeated("[")),
        (ResourceFormat::Yaml, repeated("{a: ")),
        (ResourceFormat::Yaml, repeated("- ")),
        (ResourceFormat::Hcl, format!("a = {}", repeated("["))),
        (ResourceFormat::Hcl, format!("a = {}", repeated("{a="))),
        (ResourceFormat::Hcl, repeated("a {\n")),
        (ResourceFormat::Hcl, format!("document = {}", repeated("["))),
    ] {
        let start = document.chars().take(12).collect::<String>();
        assert_eq!(refusal(document, format), ManifestRefusal::TooDeep, "{format} {start}");
    }
    let keys = refusal(repeated("? "), ResourceFormat::Yaml);
    assert!(matches!(keys, ManifestRefusal::Unrepresentable { .. }), "{keys:?}");
    for head in [&b"\x81"[..], b"\x9f", b"\xa1\x61a", b"\xbf\x61a"] {
        let document = [format::native::MAGIC, b"\x01", &head.repeat(many / head.len())].concat();
        assert_eq!(refusal(document, ResourceFormat::Native), ManifestRefusal::TooDeep);
    }
}

#[test]
fn a_duplicate_key_is_refused_at_any_depth() {
    let twice = |format, text: &str, line, column| {
        let error = parse_documents(text.as_bytes(), Some(format), "a").unwrap_err();
        assert_eq!(
            error.refusal,
            ManifestRefusal::DuplicateKey { key: "x".to_owned() },
            "{text}"
        );
        assert_eq!(error.place.position, Some(TextPosition { line, column }), "{text}");
    };
    twice(ResourceFormat::Json, "{\"x\":1,\n \"x\":1}", 2, 2);
    twice(
        ResourceFormat::Json,
        "{\"a\":[{\"x\":{},\"y\":1,\"\\u0078\":2}]}",
        1,
        21,
    );
    twice(ResourceFormat::Yaml, "x: 1\ny: 2\nx: 1\n", 3, 1);
    twice(ResourceFormat::Yaml, "a:\n- b: {x: 1, \"x\": 2}\n", 2, 13);
    twice(ResourceFormat::Yaml, "a: 1\n? x\n: 1\n? 'x'\n: 2\n", 4, 3);
    twice(ResourceFormat::Hcl, "x = 1\nx = 1\n", 2, 1);
    twice(ResourceFormat::Hcl, "a = [{ x = 1, \"x\" = 2 }]\n", 1, 15);
    twice(ResourceFormat::Hcl, "x = {}\nx {\n}\n", 2, 1);
    twice(ResourceFormat::Hcl, "b {\n  x = 1\n  x = 2\n}\n", 3, 3);
    let native = [format::native::MAGIC, b"\x01\xa1\x61a\xa2\x61x\x01\x61x\x01"].concat();
    assert_eq!(
        refusal(native, ResourceFormat::Native),
        ManifestRefusal::DuplicateKey { key: "x".to_owned() }
    );
}

#[test]
fn a_yaml_bomb_is_refused_before_it_grows() {
    let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..30 {
        let alias = format!("*a{}", level - 1);
        bomb += &format!("a{level}: &a{level} [{}]\n", [&*alias; 10].join(", "));
    }
    assert_eq!(refusal(bomb, ResourceFormat::Yaml), ManifestRefusal::AliasBomb);
    let quadratic = format!("a: &a {}\nb: [{}]\n", "x".repeat(500_000), ["*a"; 10_000].join(","));
    assert_eq!(refusal(quadratic, ResourceFormat::Yaml), ManifestRefusal::AliasBomb);
    let merges = format!(
        "a: &a {{k: {}}}\nb: [{}]\n",
        "x".repeat(500_000),
        ["{<<: *a}"; 10_000].join(",")
    );
    assert_eq!(refusal(merges, ResourceFormat::Yaml), ManifestRefusal::AliasBomb);
    let anchors = format!("a: {}{}{}\n", "&a [".repeat(4), "x".repeat(500_000), "]".repeat(4));
    assert_eq!(refusal(anchors, ResourceFormat::Yaml), ManifestRefusal::AliasBomb);
    assert_eq!(
        refusal("a: &a [*a]\n", ResourceFormat::Yaml),
        ManifestRefusal::AliasCycle
    );
    assert_eq!(
        refusal("a: &a {b: *a}\n", ResourceFormat::Yaml),
        ManifestRefusal::AliasCycle
    );
    assert!(matches!(
        refusal("a: *b\n", ResourceFormat::Yaml),
        ManifestRefusal::Syntax { .. }
    ));
    // An alias that would nest too deeply at its place.
    let deep = format!(
        "a: &a {}{}\nb: {}*a{}\n",
        "[".repeat(40),
        "]".repeat(40),
        "[".repeat(40),
        "]".repeat(40)
    );
    assert_eq!(refusal(deep, ResourceFormat::Yaml), ManifestRefusal::TooDeep);
}

#[test]
fn an_envelope_that_is_cut_or_followed_by_something_is_refused() {
    let whole = render_content(
        &config_map(json!([1.5, "text", null, {"a": -1}])),
        ResourceFormat::Native,
    )
    .unwrap();
    for length in 0..whole.len() {
        assert_eq!(
            refusal(whole.slice(..length), ResourceFormat::Native),
            ManifestRefusal::Truncated,
            "{length}"
        );
    }
    let followed = [&whole[..], b"\0"].concat();
    assert_eq!(
        refusal(followed.clone(), ResourceFormat::Native),
        ManifestRefusal::TrailingBytes
    );
    let error = parse_documents(&followed, None, "a").unwrap_err();
    assert_eq!(error.place.document, Some(2));
    let newer = [format::native::MAGIC, b"\x02\xa0"].concat();
    assert_eq!(
        refusal(newer, ResourceFormat::Native),
        ManifestRefusal::NewerEnvelope { version: 2 }
    );
    // A length beyond the end of the input allocates no memory.
    let promise = [format::native::MAGIC, b"\x01\x9b\x7f\xff\xff\xff\xff\xff\xff\xff"].concat();
    assert_eq!(refusal(promise, ResourceFormat::Native), ManifestRefusal::Truncated);
    for (content, what) in [
        (&b"\x41a"[..], "a CBOR byte string"),
        (b"\xf7", "CBOR's undefined"),
        (b"\xc0\x61a", "the CBOR tag 0"),
        (b"\xf9\x7c\x00", "a number that is not finite"),
        (b"\xfb\x7f\xf8\0\0\0\0\0\0", "a number that is not finite"),
    ] {
        let document = [format::native::MAGIC, b"\x01", content].concat();
        match refusal(document, ResourceFormat::Native) {
            ManifestRefusal::Unrepresentable { what: found, .. } => assert_eq!(found, what),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn bytes_after_the_document_are_refused() {
    let json = r#"{"kind":"A","metadata":{"name":"a"}}"#;
    assert_eq!(
        refusal(format!("{json} x"), ResourceFormat::Json),
        ManifestRefusal::TrailingBytes
    );
    assert_eq!(
        refusal(format!("{json}{json}"), ResourceFormat::Json),
        ManifestRefusal::TrailingBytes
    );
    assert_eq!(
        refusal(format!("{json}\n---\n{json}"), ResourceFormat::Yaml),
        ManifestRefusal::SeveralDocuments
    );
    let blocks = "resource \"A\" \"a\" {}\nresource \"A\" \"b\" {}\n";
    assert_eq!(refusal(blocks, ResourceFormat::Hcl), ManifestRefusal::SeveralDocuments);
}

#[test]
fn a_top_level_that_is_not_an_object_is_refused() {
    for (text, format, found) in [
        ("[]", ResourceFormat::Json, "a list"),
        ("null", ResourceFormat::Json, "null"),
        ("\"a\"", ResourceFormat::Json, "a string"),
        ("- a", ResourceFormat::Yaml, "a list"),
        ("hello", ResourceFormat::Yaml, "a string"),
        ("1", ResourceFormat::Yaml, "a number"),
    ] {
        assert_eq!(refusal(text, format), ManifestRefusal::NotAnObject { found }, "{text}");
    }
}

#[test]
fn an_input_without_documents_is_refused() {
    for format in [ResourceFormat::Yaml, ResourceFormat::Json, ResourceFormat::Hcl] {
        for text in ["", " \n", "\u{feff}"] {
            assert_eq!(refusal(text, format), ManifestRefusal::Empty, "{format} {text:?}");
            assert_eq!(
                parse_documents(text.as_bytes(), Some(format), "a").unwrap_err().refusal,
                ManifestRefusal::Empty
            );
        }
    }
    for text in ["", "---\n---\n", "# nothing\n", "...\n"] {
        assert_eq!(
            parse_documents(text.as_bytes(), None, "a").unwrap_err().refusal,
            ManifestRefusal::Empty,
            "{text:?}"
        );
    }
}

#[test]
fn the_second_of_two_documents_is_named_with_its_line() {
    let text = "kind: A\nmetadata: {name: a}\n---\nkind: B\nmetadata: {name: b}\nx: [1, 2\n";
    let error = parse_documents(text.as_bytes(), None, "two.yaml").unwrap_err();
    assert!(error.to_string().starts_with("two.yaml, document 2, line "), "{error}");
    assert!(error.place.position.unwrap().line >= 6, "{error}");
    let text = "{\"kind\":\"A\",\"metadata\":{\"name\":\"a\"}}\n---\n{\"kind\":\"B\"}";
    let error = parse_documents(text.as_bytes(), None, "stdin").unwrap_err();
    assert_eq!(
        error.to_string(),
        "stdin, document 2, line 3, column 1: metadata.name is missing; add it"
    );
    let text = "{\"kind\":\"A\",\"metadata\":{\"name\":\"a\"}} {\"kind\": }";
    let error = parse_documents(text.as_bytes(), None, "stdin").unwrap_err();
    assert_eq!(
        error.to_string(),
        "stdin, document 2, line 1, column 47: it is not valid json: expected a value, found '}'"
    );
    let list = "kind: List\nitems:\n- {kind: A, metadata: {name: a}}\n- {kind: A}\n";
    let error = parse_documents(list.as_bytes(), None, "list.yaml").unwrap_err();
    assert_eq!(error.place.item, Some(2), "{error}");
    assert_eq!(
        parse_documents(b"kind: List\n", None, "a").unwrap_err().refusal,
        ManifestRefusal::BadList
    );
}

#[test]
fn yaml_that_no_resource_can_hold_is_refused() {
    for text in [
        "x: .inf",
        "x: -.Inf",
        "x: .nan",
        "x: !foo a",
        "x: !!binary aGk=",
        "x: !!int a",
        "~: 1",
        "[a]: 1",
        "<<: 1",
    ] {
        assert!(
            matches!(
                refusal(text, ResourceFormat::Yaml),
                ManifestRefusal::Unrepresentable { .. }
            ),
            "{text}"
        );
    }
    // Stored documents never had these, because readers disagree about them; input has what `kubectl` reads.
    let beyond = "02000000000000000000000";
    for text in ["+08", "089", "-0128", "!!int 0800", beyond, "-01000000000000000000001"] {
        let named = text.trim_start_matches("!!int ").to_owned();
        let expected = ManifestRefusal::AmbiguousZero { text: named };
        assert_eq!(stored_refusal(&format!("x: {text}")), expected);
    }
    for key in ["0644", "-017", "00", "089"] {
        let expected = ManifestRefusal::AmbiguousZero { text: key.to_owned() };
        assert_eq!(stored_refusal(&format!("{{{key}: x}}")), expected);
    }
    assert_eq!(
        stored_refusal("<<: {}\n<<: {a: 1}\n<<: {}"),
        ManifestRefusal::DuplicateKey { key: "<<".to_owned() }
    );
}

#[test]
fn hcl_that_would_have_to_be_evaluated_is_refused() {
    for text in ["x = \"${a}\"", "x = \"%{if a}\"", "x = <<EOT\n${a}\nEOT\n"] {
        assert!(
            matches!(
                refusal(text, ResourceFormat::Hcl),
                ManifestRefusal::Unrepresentable { .. }
            ),
            "{text}"
        );
    }
    for text in [
        "x = a",
        "x = 1 + 1",
        "x = f(1)",
        "x = a.b",
        "x = -a",
        "x = !true",
        "x = (1)",
        "x = [for a in b : a]",
        "x = 1 2",
        "x \"label\" {}",
        "x = 1 y = 2",
        "x = \"a",
        "x = <<EOT\na\n",
        "x =",
        "x",
        "= 1",
        "x = \"\\q\"",
        "x = \"\\ud800\"",
        "x = {a = 1 b = 2}",
        "x = [1 2]",
        "resource \"A\" {}",
        "resource \"A\" \"a\" {",
        "kind = 1\nresource \"A\" \"a\" {}\n",
    ] {
        assert!(
            matches!(refusal(text, ResourceFormat::Hcl), ManifestRefusal::Syntax { .. }),
            "{text}"
        );
    }
    assert!(matches!(
        refusal("resource \"A\" \"a\" {\n kind = \"B\"\n}", ResourceFormat::Hcl),
        ManifestRefusal::Contradiction { field: "kind", .. }
    ));
    assert!(matches!(
        refusal(
            "resource \"A\" \"a\" {\n metadata = { name = \"b\" }\n}",
            ResourceFormat::Hcl
        ),
        ManifestRefusal::Contradiction {
            field: "metadata.name",
            ..
        }
    ));
}

#[test]
fn a_number_is_bounded_in_its_digits_and_its_exponent() {
    let long = "9".repeat(limits::NUMBER_DIGITS_MAX + 1);
    for number in [
        &*long,
        "1e1000000001",
        "1e-99999999999999999999999",
        "1e-9223372036854775808",
        "1.5e-9223372036854775807",
    ] {
        for (format, text) in [
            (ResourceFormat::Json, format!("{{\"x\":{number}}}")),
            (ResourceFormat::Yaml, format!("x: {number}")),
            (ResourceFormat::Hcl, format!("x = {number}")),
        ] {
            assert_eq!(refusal(text, format), ManifestRefusal::NumberTooLong, "{format}");
        }
        let content = config_map(Value::Number(number.parse().unwrap()));
        for format in ResourceFormat::ALL {
            let refused = Resource::from_content(content.clone(), format).unwrap_err();
            assert_eq!(refused.refusal, ManifestRefusal::NumberTooLong, "{format}");
        }
    }
}

#[test]
fn the_limit_on_the_number_of_resources_is_exact_in_every_input_form() {
    let json = |count: usize| (0..count).map(|n| format!(r#"{{"kind":"A","metadata":{{"name":"a{n}"}}}}"#));
    let yaml = |count: usize| (0..count).map(|n| format!("kind: A\nmetadata: {{name: a{n}}}\n"));
    let hcl = |count: usize| (0..count).map(|n| format!("resource \"A\" \"a{n}\" {{}}\n"));
    let native = |count: usize| {
        let resource = Resource::from_content(json!({"kind": "A", "metadata": {"name": "a"}}), ResourceFormat::Native);
        resource.unwrap().document.repeat(count)
    };
    let list = |count: usize| {
        format!(
            r#"{{"kind":"List","items":[{}]}}"#,
            json(count).collect::<Vec<_>>().join(",")
        )
    };
    type Writer<'a> = &'a dyn Fn(usize) -> Vec<u8>;
    let forms: [(&str, Writer<'_>); 6] = [
        ("JSON", &|count| json(count).collect::<String>().into()),
        ("YAML", &|count| yaml(count).collect::<Vec<_>>().join("---\n").into()),
        ("HCL", &|count| hcl(count).collect::<String>().into()),
        ("native", &native),
        ("a list", &|count| list(count).into()),
        ("lists", &|count| {
            format!("{}\n---\n{}", list(1), list(count - 1)).into()
        }),
    ];
    for (what, text) in forms {
        let parse = |count| parse_documents_up_to(3, &ContentBudget::unlimited(), &text(count), None, "test");
        assert_eq!(parse(3).unwrap().len(), 3, "{what}");
        let refused = parse(4).unwrap_err();
        assert_eq!(
            refused.refusal,
            ManifestRefusal::TooManyResources { max: 3 },
            "{what}: {refused}"
        );
    }
}

#[test]
fn an_oversized_input_is_refused_before_it_is_fully_parsed() {
    // The end is not valid, which only a reader that gets there reports.
    let (many, too_many) = ("{},".repeat(1_000_000), ManifestRefusal::TooManyResources { max: 3 });
    let yaml = "- {}\n".repeat(1_000_000);
    for text in [
        format!(r#"{{"kind":"List","items":[{many}!"#),
        format!("kind: List\nitems:\n{yaml}!: ["),
        format!("kind = \"List\"\nitems = [{many}!"),
    ] {
        let refused = parse_documents_up_to(3, &ContentBudget::unlimited(), text.as_bytes(), None, "test").unwrap_err();
        assert_eq!(refused.refusal, too_many, "{}", &text[..30]);
    }
    for text in [
        format!(r#"{{"kind":"A","spec":[{many}!"#),
        format!("kind: A\nspec:\n{yaml}!: ["),
        format!("kind = \"A\"\nspec = [{many}!"),
    ] {
        let refused = parse_documents_up_to(3, &ContentBudget::unlimited(), text.as_bytes(), None, "test").unwrap_err();
        assert!(matches!(refused.refusal, ManifestRefusal::TooLarge { .. }), "{refused}");
    }
}

#[test]
fn the_inputs_of_a_request_share_one_budget_of_memory() {
    let bytes_max = 250_000;
    let text = "x".repeat(1_000);
    let copies = format!(
        "kind: A\nmetadata: {{name: a}}\na: &a {text}\nb: [{}]\n",
        "*a,".repeat(80)
    );
    let items = "{metadata: {name: a}},".repeat(120);
    let typed = format!("kind: {}List\nitems: [{items}]\n", &text[..200]);
    let zeros = in_every_format(&config_map(json!(vec![0; 1_000])))
        .map(|(_, document)| document)
        .collect::<Vec<_>>();
    for document in zeros.into_iter().chain([copies.into(), typed.into()]) {
        let budget = ContentBudget::new(bytes_max);
        let parse = || parse_documents_up_to(usize::MAX, &budget, &document, None, "test");
        parse().unwrap();
        parse().unwrap();
        let refused = parse().unwrap_err();
        assert_eq!(refused.refusal, ManifestRefusal::TooMuchContent { bytes_max });
        assert_eq!(refused.kind(), ErrorKind::Exhausted);
    }
}

//! Tests of bytes that are not a document, and of the recognition of formats.

use std::error::Error;

use super::*;
use crate::limits::DECLARATION_BYTES_MAX;

fn refused(bytes: &[u8], format: DeclarationFormat) -> String {
    let error = check(bytes, Some(format)).expect_err("no document");
    match error.source() {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

#[test]
fn an_unparsable_document_is_a_syntax_error() {
    use DeclarationFormat::{Hcl, Json, Yaml};
    let deep_json = "[".repeat(100_000);
    let deep_yaml = "[".repeat(100_000);
    let deep_blocks = "a {\n".repeat(20_000);
    let deep_lists = format!("a = {}", "[".repeat(20_000));
    let deep_signs = format!("a = {}1", "-".repeat(20_000));
    let deep_nots = format!("a = {}true", "!".repeat(20_000));
    let deep_conditions = format!("a = {}1", "true ? 1 : ".repeat(20_000));
    let bomb = format!(
        "a0: &a0 [x, x, x, x, x, x, x, x, x]\n{}",
        (1..20)
            .map(|n| format!("a{n}: &a{n} [{}]\n", vec![format!("*a{}", n - 1); 9].join(", ")))
            .collect::<String>()
    );
    let cases = [
        (
            "{",
            Json,
            "it is not valid JSON: EOF while parsing an object at line 1 column 1",
        ),
        (
            "{\"a\": NaN, b}",
            Json,
            "it is not valid JSON: expected value at line 1 column 7",
        ),
        ("{} {}", Json, "it is not valid JSON: trailing characters"),
        (r#"{"a": 1, "a": 2}"#, Json, "it is not valid JSON: duplicate key \"a\""),
        (&deep_json, Json, "it is not valid JSON: "),
        ("a: [", Yaml, "it is not valid YAML: "),
        ("a: 1\na: 2\n", Yaml, "it is not valid YAML: "),
        (
            "a: 1\n---\nb: 2\n",
            Yaml,
            "it has 2 documents, and a declaration is a single one",
        ),
        (&deep_yaml, Yaml, "it is not valid YAML: "),
        (&bomb, Yaml, "it is not valid YAML: "),
        ("a = ", Hcl, "it is not valid HCL: "),
        ("a = 1\na = 2\n", Hcl, "it is not valid HCL: "),
        ("a { }\na { }\n", Hcl, "it is not valid HCL: `a` occurs twice"),
        ("a = 1\na { }\n", Hcl, "it is not valid HCL: "),
        ("a = { b = 1, b = 2 }\n", Hcl, "it is not valid HCL: "),
        (
            "a = { b = 1, \"b\" = 2 }\n",
            Hcl,
            "it is not valid HCL: the value of `a` is an object with the duplicate key \"b\"",
        ),
        (
            "a = { (b) = 1 }\n",
            Hcl,
            "it is not valid HCL: the value of `a` is an object with a key that is not a string",
        ),
        ("a \"b\" { }\n", Hcl, "it is not valid HCL: the block `a` has a label"),
        (
            "a = b\n",
            Hcl,
            "it is not valid HCL: the value of `a` is the variable \"b\"; write strings in quotes",
        ),
        (
            "a = 1 + 1\n",
            Hcl,
            "it is not valid HCL: the value of `a` is an operation",
        ),
        (
            "a = \"${b}\"\n",
            Hcl,
            "it is not valid HCL: the value of `a` is an expression",
        ),
        (&deep_blocks, Hcl, "it is not valid HCL: "),
        (&deep_lists, Hcl, "it is not valid HCL: "),
        (&deep_signs, Hcl, "it is not valid HCL: "),
        (&deep_nots, Hcl, "it is not valid HCL: "),
        (&deep_conditions, Hcl, "it is not valid HCL: "),
    ];
    for (text, format, expected) in cases {
        let refusal = refused(text.as_bytes(), format);
        assert!(refusal.starts_with(expected), "{:.40}: {refusal}", text);
    }
    // Every other construct of HCL that nests.
    for open in [
        "(",
        "{b=",
        "\"${",
        "f(",
        "[for x in ",
        "b[b",
        "\"%{if ",
        "<<E\n${",
        "-(",
        "(b ? ",
    ] {
        let refusal = refused(format!("a = {}", open.repeat(20_000)).as_bytes(), Hcl);
        assert!(refusal.starts_with("it is not valid HCL: "), "{open}: {refusal}");
    }
    let latin = refused(b"name: caf\xe9", Yaml);
    assert!(latin.starts_with("it is not UTF-8 at line 1, column 10"), "{latin}");
    let wide = refused(b"{\0}\0", Json);
    assert!(wide.starts_with("it is UTF-16 without a byte order mark"), "{wide}");
    assert!(check(b"\xff\xfe{\0}\0", Some(Json)).is_ok());
    let large = refused(&vec![b' '; DECLARATION_BYTES_MAX + 1], Json);
    assert!(large.contains("more than the 1048576"), "{large}");
}

#[test]
fn a_document_that_is_not_an_object_is_a_type_error_at_the_root() {
    for (text, what) in [
        ("", "null"),
        ("5", "the number 5"),
        ("[1, 2]", "a list of 2 items"),
        ("hello", "the string \"hello\""),
    ] {
        let findings = check(text.as_bytes(), Some(DeclarationFormat::Yaml))
            .expect("YAML")
            .findings;
        let refusal: Vec<String> = findings.iter().map(ToString::to_string).collect();
        assert_eq!(
            refusal,
            [format!(
                "error[wrong-type] .: it is {what}, not an object that is a cluster"
            )]
        );
    }
}

#[test]
fn the_format_is_recognised_by_name_and_by_content() {
    assert_eq!(
        DeclarationFormat::from_file_name("a/b.YML"),
        Some(DeclarationFormat::Yaml)
    );
    assert_eq!(
        DeclarationFormat::from_file_name("b.c.json"),
        Some(DeclarationFormat::Json)
    );
    assert_eq!(
        DeclarationFormat::from_file_name("cluster.hcl"),
        Some(DeclarationFormat::Hcl)
    );
    assert_eq!(DeclarationFormat::from_file_name("cluster"), None);
    let declaration = validated(&base());
    for format in DeclarationFormat::ALL {
        let again = check(declaration.render(format).as_bytes(), None)
            .expect("recognised")
            .into_result();
        assert_eq!(again.expect("valid").digest(), declaration.digest(), "{format}");
    }
}

#[test]
fn non_finite_yaml_numbers_are_reported_as_out_of_range() {
    for number in [
        ".nan",
        ".inf",
        "-.inf",
        "1e400",
        "NaN",
        "99999999999999999999999999999999999999999999",
    ] {
        let text = format!(
            "apiVersion: revoada.dev/v1\nkind: Cluster\nname: homelab\nface: {{kind: pure-raft}}\n\
             topology: {{kind: solo}}\nstrategy: {{consensus: {{size: {number}}}}}\n"
        );
        let findings = check(text.as_bytes(), Some(DeclarationFormat::Yaml))
            .expect("YAML")
            .findings;
        let mut out_of_range = findings.iter().filter(|f| f.code == FindingCode::NumberOutOfRange);
        assert!(
            out_of_range.any(|f| f.path == "strategy.consensus.size"),
            "{number}: {findings:?}"
        );
        assert!(
            findings.iter().all(|f| f.code != FindingCode::WrongType),
            "{number}: {findings:?}"
        );
    }
}

#[test]
fn non_finite_json_numbers_are_reported_as_out_of_range_with_their_field() {
    let file = with(&[
        ("strategy.consensus.size", json!("HERE")),
        ("strategy.membership.gossipCadence", json!("HERE")),
        ("strategy.membership.phiThreshold", json!("HERE")),
        ("backend", json!({"kind": "folder", "path": "\\\"NaN\\"})),
    ]);
    for word in ["NaN", "Infinity", "-Infinity"] {
        let text = file.to_string().replace("\"HERE\"", word);
        let findings = check(text.as_bytes(), Some(DeclarationFormat::Json))
            .expect("read")
            .findings;
        let refusal: Vec<_> = findings.iter().map(|f| format!("{} {}", f.code, f.path)).collect();
        assert_eq!(
            refusal,
            [
                "number-out-of-range strategy.consensus.size",
                "number-out-of-range strategy.membership.gossipCadence",
                "phi-out-of-range strategy.membership.phiThreshold",
                "number-out-of-range strategy.membership.phiThreshold",
            ],
            "{word}"
        );
    }
}

/// As in manifests, `010` is 8, and `08` is refused.
#[test]
fn a_yaml_number_that_begins_with_a_zero_is_octal() {
    for (number, expected) in [("010", Some(8)), ("08", None)] {
        let text = format!(
            "apiVersion: revoada.dev/v1\nkind: Cluster\nname: homelab\nface: {{kind: pure-raft}}\n\
             topology: {{kind: quorum-3m}}\nstrategy: {{standbys: {number}}}\n"
        );
        let declaration = check(text.as_bytes(), None).expect("YAML").into_result();
        assert_eq!(
            declaration.ok().map(|valid| valid.strategy().standbys),
            expected,
            "{number}"
        );
    }
}

#[test]
fn an_invalid_declaration_is_distinguished_from_a_resource() {
    let text = base().to_string();
    let metadata = r#""metadata": {"name": "a"}, "kind""#;
    for declares in [
        text.clone(),
        text.replace("Cluster", "cluster"),
        text.replace("revoada.dev/v1", "v1"),
        text.replace("Cluster", "Klaster"),
        text.replace("\"kind\":\"Cluster\"", "\"kind\":\"Cluster\",\"metadata\":{}"),
        format!("{text}\n---\n"),
        format!("kind: A\nmetadata: {{name: a}}\n---\n{text}"),
    ] {
        assert!(
            is_declaration(declares.as_bytes(), Some(DeclarationFormat::Yaml)),
            "{declares}"
        );
    }
    for resource in [
        format!("{{{metadata}: \"Cluster\", \"apiVersion\": \"cluster.x-k8s.io/v1\"}}"),
        format!("{{{metadata}: \"Widget\", \"topology\": 1}}"),
        "kind: ConfigMap".to_owned(),
        String::new(),
    ] {
        assert!(!is_declaration(resource.as_bytes(), None), "{resource}");
    }
    let framed = format!("---\n# empty\n---\n{text}\n---\n");
    let read = check(framed.as_bytes(), Some(DeclarationFormat::Yaml)).unwrap();
    assert_eq!(read.into_result().unwrap(), validated(&base()));
}

/// This workspace optimizes the parser even in tests, and a library user's debug build does not. The small stack makes up for
/// the smaller frames.
#[test]
#[allow(clippy::disallowed_types, reason = "the test needs a thread with a small stack")]
fn the_deepest_hcl_does_not_overflow_the_stack_of_its_caller() {
    let parse = || {
        for open in ["[", "(", "{b=", "f(", "\"${"] {
            let refusal = refused(format!("a = {}", open.repeat(1_000)).as_bytes(), DeclarationFormat::Hcl);
            assert!(refusal.contains("nesting depth"), "{open}: {refusal}");
        }
    };
    let caller = std::thread::Builder::new().stack_size(64 << 10).spawn(parse);
    caller.unwrap().join().unwrap();
}

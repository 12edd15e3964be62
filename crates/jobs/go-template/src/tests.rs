//! Templates in, text out.

use std::time::Instant;

use super::*;

/// A host without functions, and with this deadline.
struct BareHost(Instant);

impl TemplateHost for BareHost {
    fn call(&self, name: &str, _: &[GoValue]) -> Evaluated {
        unreachable!("{name} is no function of this host")
    }

    fn item_count(&self) -> usize {
        0
    }

    fn deadline(&self) -> Instant {
        self.0
    }
}

/// Returns the result of a template, or its error.
fn rendered(text: &str) -> String {
    let host = BareHost(Instant::now() + RENDER_TIME_MAX);
    let result = GoTemplate::parse(text, "{{", "}}", |_| None).and_then(|template| template.render(&host, false));
    result.unwrap_or_else(|error| error.to_string())
}

fn assert_rendered(cases: &[(&str, &str)]) {
    for (template, expected) in cases {
        assert_eq!(rendered(template), *expected, "{template}");
    }
}

#[test]
fn actions_behave_as_in_go() {
    assert_rendered(&[
        (
            "a \n{{- /* }} */ -}}\n b {{- -3 }} {{ \"}}\\x41\\u00e9\" }}{{ `\\n` }} {{ 'a' }} {{ 0x10 }} {{ 1e-2 }}",
            "ab-3 }}Aé\\n 97 16 0.01",
        ),
        (
            "{{ if 0 }}a{{ else if eq 1 2 1 }}b{{ else }}c{{ end }}{{ with \"\" }}d{{ else with 5 }}{{ . }}{{ end }}",
            "b5",
        ),
        (
            "{{ range $i, $n := loop 3 9 }}{{ if eq $i 1 }}{{ continue }}{{ end }}\
             {{ if gt $n 5 }}{{ break }}{{ end }}{{ . }}{{ end }}",
            "35",
        ),
        ("{{ range loop 0 }}a{{ else }}none{{ end }}", "none"),
        (
            "{{ $x := 1 }}{{ range loop 3 }}{{ $x = add $x . }}{{ $x := 0 }}{{ end }}{{ $x }}",
            "4",
        ),
        (
            "{{ define \"n\" }}{{ $ }}{{ if . }}{{ template \"n\" subtract 1 . }}{{ end }}{{ end }}{{ template \"n\" 2 }}",
            "210",
        ),
        (
            "{{ or 0 \"a\" (index nil 1) }} {{ and 1 0 (index nil 1) }} {{ not 1 }} {{ slice \"abc\" 1 | len }}",
            "a 0 false 2",
        ),
    ]);
}

#[test]
fn helpers_return_what_those_of_nomad_do() {
    assert_rendered(&[
        (
            "{{ subtract 2 5 }} {{ divide 2 5 }} {{ divide 2 5.0 }} {{ modulo 2 5 }}",
            "3 2 2.5 1",
        ),
        (
            r#"{{ $m := parseJSON `{"a":1000000,"b":[1,null]}` }}{{ $m }} {{ $m.x }} {{ toJSON $m }}"#,
            r#"map[a:1e+06 b:[1 <nil>]] <no value> {"a":1000000,"b":[1,null]}"#,
        ),
        (
            r#"{{ printf "%5s|%-5d|%05.1f|%q|%x|%v|%d" "a" 1 2.5 "a\n" "hi" nil "s" }}"#,
            r#"    a|1    |002.5|"a\n"|6869|<nil>|%!d(string=s)"#,
        ),
        (
            r#"{{ printf "%d" }} {{ printf "a" 1 }} {{ print 1 2 "a" 3 }} {{ split "," "" }}"#,
            "%!d(MISSING) a%!(EXTRA int=1) 1 2a3 []",
        ),
        (
            r#"{{ "a\n\nc" | indent 2 }} {{ toTitle "a b-c_d" }} {{ regexReplaceAll "(a)" "${1}x" "bab" }}"#,
            "  a\n\n  c A B-C_d baxb",
        ),
        (
            r#"{{ "a,b" | split "," | join "+" | base64Encode | base64Decode | sprig_upper }} {{ toJSON "<" }}"#,
            r#"A+B "\u003c""#,
        ),
        (
            r#"{{ sprig_dict "a/b" (sprig_list 1 "no") | explodeMap | toYAML }}"#,
            "a:\n  b:\n  - 1\n  - \"no\"",
        ),
    ]);
}

#[test]
fn bad_templates_are_refused_with_their_line_and_their_reason() {
    let nested = format!("{{{{ {}1{} }}}}", "(".repeat(9_999), ")".repeat(9_999));
    for (template, reason) in [
        (
            "\n{{ if false }}{{ env \"x\" }}{{ end }}",
            "line 2: function \"env\" not defined",
        ),
        ("{{ if 1 }}", "expected {{end}}"),
        ("{{ 1 ", "unclosed action"),
        ("{{ toUpper }}", "want 1 got 0"),
        ("{{ divide 0 1 }}", "division by zero"),
        (&nested, "nested deeper"),
        (
            "{{ define \"a\" }}{{ range 1 }}{{ template \"a\" }}{{ end }}{{ end }}{{ template \"a\" }}",
            "maximum template depth",
        ),
        ("{{ range 99999999999 }}{{ $x := loop 9999 }}{{ end }}", "steps"),
        (
            "{{ $x := \"a\" }}{{ range 99 }}{{ $x = print $x $x }}{{ end }}",
            "larger than 4 MiB",
        ),
        (
            "{{ $x := 1 }}{{ range 999 }}{{ $x = sprig_list $x }}{{ end }}",
            "nested deeper",
        ),
        ("{{ loop 99999999999 }}", "larger than"),
        ("{{ indent 99999999999 \"a\" }}", "larger than"),
    ] {
        let message = rendered(template);
        assert!(
            message.starts_with("line ") && message.contains(reason),
            "{reason}: {message}"
        );
    }
}

#[test]
fn no_cut_of_a_template_panics() {
    let whole = r#"é{{- range $i, $é := (split "\101" `é`).x | printf "%-*.2[1]é" 'é' 1e+3 -0x1 -}}{{/* c */}}{{ else }}{{ end }}"#;
    for (start, letter) in whole.char_indices() {
        for text in [
            &whole[..start],
            &format!("{}{}", &whole[..start], &whole[start + letter.len_utf8()..]),
        ] {
            drop(rendered(text));
            drop(formats::printf(text, &[GoValue::Int(1)]));
        }
    }
}

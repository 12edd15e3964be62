//! Templates in, files out.

use std::os::unix::fs::symlink;
use std::sync::Arc;

use revoada_scheduler::{JobVariable, NamespaceService, NamespacedName, ServiceInstance, WorkId};
use serde_json::{Value, json};

use super::*;
use crate::fixtures::SampleTask;

fn assignment(password: &str) -> NodeAssignment {
    let variable = |namespace: &str, path: &str, items: Value| {
        let (key, items) = (
            NamespacedName::new(namespace, path),
            serde_json::from_value(items).unwrap(),
        );
        Arc::new(JobVariable {
            key,
            items,
            ..JobVariable::default()
        })
    };
    let service = |namespace: &str, port: u16, tag: &str, healthy| NamespaceService {
        job: NamespacedName::new(namespace, "db"),
        allocation: WorkId(port.into()),
        service: ServiceInstance {
            name: "db".into(),
            address: "10.0.0.1".into(),
            port,
            tags: vec![tag.into()],
            healthy,
            ..ServiceInstance::default()
        },
        ..NamespaceService::default()
    };
    NodeAssignment {
        variables: vec![
            variable("other", "nomad/jobs/web/g", json!({"user": "foreign"})),
            variable("default", "nomad/jobs", json!({"user": "all", "site/name": "example"})),
            variable(
                "default",
                "nomad/jobs/web",
                json!({"user": "ann", "password": password}),
            ),
            variable("default", "nomad/jobs/db", json!({"user": "foreign"})),
        ],
        services: vec![
            service("default", 2, "replica", false),
            service("default", 1, "main", true),
            service("other", 3, "main", true),
        ],
        ..NodeAssignment::default()
    }
}

fn sample(template: Value) -> SampleTask {
    let env = json!({"NOMAD_ALLOC_DIR": "/alloc", "NOMAD_SECRETS_DIR": "/secrets", "A": "1"});
    SampleTask::new(json!({"Env": env, "Templates": [template]}))
}

/// Returns the result of a template, what it misses, or its error.
fn rendered(text: &str) -> String {
    let sample = sample(json!({"EmbeddedTmpl": text, "DestPath": "local/x"}));
    match render(&sample.task, &assignment("s3"), &mut TemplateHistory::default()) {
        Ok(RenderedTemplates::Written { .. }) => sample.read("t/local/x"),
        Ok(RenderedTemplates::Missing(names)) => format!("missing {}", names.join(" ")),
        Err(error) => error.message,
    }
}

fn assert_rendered(cases: &[(&str, &str)]) {
    for (template, expected) in cases {
        assert_eq!(rendered(template), *expected, "{template}");
    }
}

#[test]
fn a_timestamp_has_every_element_of_a_go_layout() {
    let at = |create_ns: u64, text: &str| {
        let spec = json!({"Templates": [{"EmbeddedTmpl": text, "DestPath": "local/x"}]});
        let sample = SampleTask::changed(spec, |_, allocation| allocation.create_ns = create_ns);
        assert!(
            render(&sample.task, &assignment("s3"), &mut TemplateHistory::default()).is_ok(),
            "{text}"
        );
        sample.read("t/local/x")
    };
    let night = 1_804_378_089_012_340_000;
    let leap_noon = 1_861_878_645_000_000_000;
    let day_end = 4_107_628_799_999_999_999;
    assert_eq!(at(night, "{{ timestamp }}"), "2027-03-07T00:08:09Z");
    assert_eq!(at(night, "{{ timestamp `unix` }}"), "1804378089");
    // The expected strings are the output of `time.Format` in Go 1.26.
    for (create_ns, layout, expected) in [
        (night, "02 Jan 2006", "07 Mar 2027"),
        (night, "Monday Mon January 01 1 06", "Sunday Sun March 03 3 27"),
        (night, "2|_2|__2|002", "7| 7| 66|066"),
        (night, "15 3 03 4 04 5 05 PM pm", "00 12 12 8 08 9 09 AM am"),
        (
            night,
            "MST -07 -0700 -07:00 -070000 -07:00:00",
            "UTC +00 +0000 +00:00 +000000 +00:00:00",
        ),
        (night, "Z07 Z0700 Z07:00 Z070000 Z07:00:00", "Z Z Z Z Z"),
        (
            night,
            "5.0 5,000 5.9 5,999999 5.0000000000",
            "9.0 9,012 9 9,01234 9.012340000",
        ),
        (
            night,
            "Janet Month Mondays é_2006 __2006",
            "Janet Month Sundays é_2027  66027",
        ),
        (night, "2006.01.02 .09 .002 0001", "2027.03.07 .09 .066 0003"),
        (night, "20060102150405", "20270307000809"),
        (leap_noon, "02 Jan 2006", "31 Dec 2028"),
        (leap_noon, "2|_2|__2|002", "31|31|366|366"),
        (leap_noon, "15 3 03 4 04 5 05 PM pm", "12 12 12 30 30 45 45 PM pm"),
        (
            leap_noon,
            "5.0 5,000 5.9 5,999999 5.0000000000",
            "45.0 45,000 45 45 45.000000000",
        ),
        (day_end, "2|_2|__2|002", "1| 1| 60|060"),
        (day_end, "15 3 03 4 04 5 05 PM pm", "23 11 11 59 59 59 59 PM pm"),
        (
            day_end,
            "5.0 5,000 5.9 5,999999 5.0000000000",
            "59.9 59,999 59.9 59,999999 59.999999999",
        ),
    ] {
        let text = format!("{{{{ timestamp `{layout}` }}}}");
        assert_eq!(at(create_ns, &text), expected, "{layout}");
    }
}

#[test]
fn a_task_reads_its_own_variables_and_services() {
    assert_rendered(&[
        (r#"{{ env "A" }}{{ env "meta.rack" }}[{{ env "PATH" }}]"#, "1r4[]"),
        (
            r#"{{ with nomadVar "nomad/jobs/web" }}{{ .user }} {{ .user.Value | toUpper }} [{{ .no }}] {{ .Keys }} {{ .Tuples }}
            {{- " " }}{{ .Metadata.Path }} {{ toJSON . }}{{ end }}"#,
            r#"ann ANN [] [password user] [{password s3} {user ann}] nomad/jobs/web {"password":"s3","user":"ann"}"#,
        ),
        (
            r#"{{ nomadVarList }} {{ nomadVarExists "nomad/jobs/web/g" }}"#,
            "[nomad/jobs nomad/jobs/web] false",
        ),
        (
            r#"{{ key "user" }} {{ key "site/name" }} {{ key "nomad/jobs/web/password" }} {{ keyOrDefault "a/b" "c" }}"#,
            "ann example s3 c",
        ),
        (
            r#"{{ (nomadVar "nomad/jobs/web/g/t").a | toUpper }}"#,
            "missing the secrets in the variable nomad/jobs/web/g/t",
        ),
        (
            r#"{{ range nomadService "db" }}{{ .Port }}{{ .Tags.Contains "main" }} {{ end }}{{ nomadServices }}"#,
            "1true 2false [{db [main replica]}]",
        ),
        (
            r#"{{ len (service "db") }} {{ len (service "replica.db") }}
            {{- " " }}{{ len (service "replica.db|any") }} {{ len (nomadService 1 "k" "db") }}"#,
            "1 0 1 1",
        ),
    ]);
}

#[test]
fn a_child_reads_the_variables_of_its_parent_and_gets_its_payload() {
    let template =
        json!({"EmbeddedTmpl": "[[ key `user` ]]{{", "DestPath": "local/x", "LeftDelim": "[[", "RightDelim": "]]"});
    let sample = SampleTask::changed(
        json!({"Templates": [template], "DispatchPayload": {"File": "in/p"}}),
        |job, _| {
            (job["ID"], job["ParentID"]) = ("web/dispatch-1".into(), "web".into());
        },
    );
    render(&sample.task, &assignment(""), &mut TemplateHistory::default()).unwrap();
    write_payload(&sample.task).unwrap();
    assert_eq!([sample.read("t/local/x"), sample.read("t/local/in/p")], ["ann{{", "hi"]);
}

#[test]
fn bad_templates_are_refused_with_their_reason() {
    for (template, reason) in [
        (
            "\n{{ if false }}{{ file \"x\" }}{{ end }}",
            "line 2: function \"file\" is disabled",
        ),
        ("{{ plugin \"x\" }}", "cannot run programs"),
        (
            "{{ nomadVar \"nomad/jobs/db\" }}",
            "reads only the variables nomad/jobs, nomad/jobs/web,",
        ),
        ("{{ nomadVar \"nomad/jobs/web/g@other\" }}", "Permission denied"),
        ("{{ key \"nomad/jobs/db/user\" }}", "Permission denied"),
        ("{{ if 1 }}", "expected {{end}}"),
        ("{{ env }}", "want 1 got 0"),
    ] {
        let message = rendered(template);
        assert!(
            message.starts_with("Template failed") && message.contains(reason),
            "{reason}: {message}"
        );
    }
}

#[test]
fn a_changed_file_keeps_its_inode_and_an_unchanged_one_is_not_reported() {
    let text = "# note\nexport P = {{ key `password` | toJSON }}\nQ=a b 'c#' # d\n";
    let sample =
        sample(json!({"EmbeddedTmpl": text, "DestPath": "${NOMAD_SECRETS_DIR}/e", "Envvars": true, "Perms": "400"}));
    let run = |password| match render(&sample.task, &assignment(password), &mut TemplateHistory::default()).unwrap() {
        RenderedTemplates::Written { changed, env, .. } => (changed, env),
        missing @ RenderedTemplates::Missing(_) => panic!("{missing:?}"),
    };
    let (changed, env) = run("long\n\"one\"");
    assert_eq!(
        (changed, env["P"].as_str(), env["Q"].as_str()),
        (vec![0], "long\n\"one\"", "a b c#")
    );
    let mut mounted = std::fs::File::open(sample.path("t/secrets/e")).unwrap();
    assert_eq!((run("b").0, run("b").0), (vec![0], vec![]));
    assert_eq!(
        io::read_to_string(&mut mounted).unwrap(),
        "# note\nexport P = \"b\"\nQ=a b 'c#' # d\n"
    );
    assert_eq!(mounted.metadata().unwrap().mode() & 0o7777, 0o400);
    assert_eq!(
        env_file::parse("A=1\nsecret").unwrap_err(),
        "error on line 2: missing ="
    );
}

#[test]
fn sources_and_destinations_stay_in_the_allocations_folder() {
    for (path, place) in [
        ("/local/x", "t/local/x"),
        ("${NOMAD_ALLOC_DIR}/d/x", "alloc/d/x"),
        ("../alloc/x", "alloc/x"),
    ] {
        let sample = sample(json!({"EmbeddedTmpl": "a", "DestPath": path}));
        render(&sample.task, &assignment(""), &mut TemplateHistory::default()).unwrap();
        assert_eq!(sample.read(place), "a");
    }
    for (template, reason) in [
        (json!({"DestPath": "../../x"}), "escapes"),
        (json!({"DestPath": "local/out/x"}), "escapes"),
        (json!({"DestPath": "x", "SourcePath": "local/out/host"}), "escapes"),
        (json!({"DestPath": "x", "Perms": "4755"}), "setuid"),
    ] {
        let sample = sample(template);
        std::fs::write(sample.top.path().join("host"), "a").unwrap();
        symlink(sample.top.path(), sample.path("t/local/out")).unwrap();
        let error = render(&sample.task, &assignment(""), &mut TemplateHistory::default()).unwrap_err();
        assert!(error.message.contains(reason) && !error.is_recoverable, "{error}");
        assert!(!sample.top.path().join("x").exists());
    }
}

#[test]
fn sprigs_numbers_take_strings_and_keep_their_order() {
    let text = r#"{{ sprig_sub (sprig_mul (env "A") 7) (sprig_add 1 "2" "x") }} {{ sprig_atoi "3" | sprig_empty }}"#;
    assert_eq!(rendered(text), "4 false");
    let text = r#"{{ sprig_coalesce "" 0 (sprig_splitList "," "a, b") }} {{ sprig_repeat 2 "ab" }}"#;
    assert_eq!(rendered(text), "[a  b] abab");
}

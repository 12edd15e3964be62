//! Golden tests of the translation: manifests and their transcripts in `testdata/containers/`.
//!
//! `UPDATE_EXPECT=1` rewrites the transcripts; the change must explain every difference.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use revoada_core::declaration::ContainerRuntime;
use revoada_core::resource::{ResourceFormat, parse_documents};

use super::setting::{EngineProgram, HostProperties, PodFolders, TranslationContext};
use super::*;

fn setting(runtime: ContainerRuntime) -> TranslationContext {
    let program = match runtime {
        ContainerRuntime::Podman => "/usr/bin/podman",
        ContainerRuntime::Docker => "/usr/bin/docker",
    };
    TranslationContext {
        engine: EngineProgram {
            runtime,
            program: program.into(),
            arguments: Vec::new(),
        },
        folders: PodFolders {
            units: "/run/systemd/system".into(),
            run: "/run/revoada".into(),
            state: "/var/lib/revoada".into(),
        },
        host: HostProperties {
            name: "n1".into(),
            address: "192.0.2.1".into(),
            limits_memory: true,
            limits_cpu: true,
        },
        network: None,
    }
}

/// Returns a transcript of the plans for the Pods in a file, with the ConfigMaps and Secrets beside them.
fn told(manifests: &str, runtime: ContainerRuntime) -> String {
    let resources = parse_documents(manifests.as_bytes(), None, "the story").unwrap();
    let mut sources = PodSources::default();
    for resource in &resources {
        if let Some(kind) = SourceKind::of(&resource.reference.kind) {
            let data = data_of(kind, &resource.content).unwrap();
            sources.0.insert((kind, resource.reference.name.clone()), data);
        }
    }
    let setting = setting(runtime);
    let mut told = String::new();
    for pod in resources.iter().filter(|resource| resource.reference.kind == "Pod") {
        let TranslatedPod { plan, findings } = translate(pod, "0b9c", &sources, &setting);
        writeln!(told, "=== {}", pod.reference).unwrap();
        let found = [
            ("refused", &findings.refused),
            ("missing", &findings.missing),
            ("warning", &findings.warnings),
        ];
        for (kind, lines) in found {
            lines.iter().for_each(|line| writeln!(told, "{kind}: {line}").unwrap());
        }
        if findings.refused.is_empty() {
            tell(&plan, &mut told);
        }
    }
    told
}

fn tell(plan: &PodPlan, told: &mut String) {
    for folder in &plan.folders {
        writeln!(
            told,
            "folder {} {:o} {:?}",
            folder.path.display(),
            folder.mode,
            folder.group
        )
        .unwrap();
    }
    for file in &plan.files {
        let owner = format!("{:?}:{:?}", file.user, file.group);
        writeln!(told, "file {} {:o} {owner}", file.path.display(), file.mode).unwrap();
        for line in String::from_utf8_lossy(&file.content).lines() {
            writeln!(told, "  | {line}").unwrap();
        }
    }
    for entry in &plan.host {
        writeln!(told, "of the machine: {} {:?}", entry.path.display(), entry.kind).unwrap();
    }
    for unit in &plan.units {
        writeln!(told, "--- {}", unit_of(&unit.name)).unwrap();
        told.push_str(&unit.text);
    }
}

fn check(story: &str, runtime: ContainerRuntime) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/containers");
    let manifests = fs::read_to_string(folder.join(format!("{story}.yaml"))).unwrap();
    let told = told(&manifests, runtime);
    let transcript = folder.join(format!("{story}.txt"));
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        fs::write(&transcript, &told).unwrap();
    }
    let expected = fs::read_to_string(&transcript).unwrap_or_default();
    assert!(
        told == expected,
        "{story} is translated otherwise (UPDATE_EXPECT=1 rewrites it):\n{told}"
    );
}

#[test]
fn a_small_pod_becomes_its_network_and_a_container() {
    check("small", ContainerRuntime::Podman);
}

#[test]
fn values_reach_containers_by_files_and_never_by_a_command() {
    check("values", ContainerRuntime::Podman);
}

#[test]
fn init_containers_start_one_after_the_other_and_then_the_rest() {
    check("order", ContainerRuntime::Podman);
}

#[test]
fn every_supported_field_has_its_argument() {
    check("fields", ContainerRuntime::Podman);
}

#[test]
fn docker_is_waited_for_by_a_process_of_the_unit() {
    check("docker", ContainerRuntime::Docker);
}

#[test]
fn what_is_not_supported_is_refused_by_name() {
    check("refused", ContainerRuntime::Podman);
}

/// `empty.json` has all fields of a Pod that kube-apiserver 1.36 accepts with an empty value, and that value.
#[test]
fn an_empty_value_counts_as_unset_where_the_api_server_accepts_it() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/containers/empty.json");
    let file: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    let refused = |content: &Value| {
        let resource = Resource::from_content(content.clone(), ResourceFormat::Json);
        let pod = resource.unwrap().with_default_namespace("default").unwrap();
        let TranslatedPod { plan, findings } =
            translate(&pod, "", &PodSources::default(), &setting(ContainerRuntime::Podman));
        let mut words = plan.units.iter().flat_map(|unit| unit.text.split([' ', '\n']));
        let empty = words.find(|word| word.starts_with("--") && word.ends_with(['=', ':']));
        [findings.refused, empty.map(str::to_owned).into_iter().collect()].concat()
    };
    assert_eq!(refused(&file["pod"]), [""; 0]);
    let mut wrong = Vec::new();
    for accepted in file["accepted"].as_array().unwrap() {
        let (path, empty) = (accepted[0].as_str().unwrap(), &accepted[1]);
        let mut pod = file["pod"].clone();
        let (parent, field) = path.rsplit_once('/').unwrap();
        match pod.pointer_mut(parent).unwrap() {
            Value::Array(items) => items[field.parse::<usize>().unwrap()] = empty.clone(),
            parent => parent[field] = empty.clone(),
        }
        let refused = refused(&pod);
        if !refused.is_empty() {
            wrong.push(format!("{path} {empty}: {}", refused.join("; ")));
        }
    }
    assert_eq!(wrong, [""; 0]);
}

#[test]
fn a_variable_has_up_to_what_linux_passes_on() {
    let refused = |bytes: usize| {
        let value = "x".repeat(bytes - "LONG=".len());
        let pod = format!(
            "kind: Pod\nmetadata: {{name: p}}\nspec:\n  containers: [{{name: a, image: 'a:1', env: [{{name: LONG, value: {value}}}]}}]\n"
        );
        let pod = parse_documents(pod.as_bytes(), None, "the story").unwrap().remove(0);
        let TranslatedPod { plan, findings } =
            translate(&pod, "", &PodSources::default(), &setting(ContainerRuntime::Podman));
        let is_passed = plan.files.iter().any(|file| file.content.len() > bytes);
        assert_eq!(is_passed, findings.refused.is_empty());
        findings.refused
    };
    assert_eq!(refused(131_071), [""; 0]);
    assert!(refused(131_072)[0].contains("Linux"));
}

#[test]
fn a_probe_may_give_its_container_another_period_to_end() {
    let pod = "kind: Pod\nmetadata: {name: p}\nspec:\n  terminationGracePeriodSeconds: 60\n  containers:\n  - name: a\n    image: a:1\n    startupProbe: {tcpSocket: {port: 1}}\n    livenessProbe: {tcpSocket: {port: 1}, terminationGracePeriodSeconds: 3}\n";
    let pod = parse_documents(pod.as_bytes(), None, "the story").unwrap().remove(0);
    let TranslatedPod { plan, findings } =
        translate(&pod, "", &PodSources::default(), &setting(ContainerRuntime::Podman));
    assert_eq!(findings, ManifestProblems::default());
    let checks = &plan.units[1].checks;
    let seconds = |check: &Option<ContainerProbe>| {
        let stop = &check.as_ref().unwrap().stop;
        assert_eq!(stop.command[3], stop.grace.as_secs().to_string());
        stop.grace.as_secs()
    };
    assert_eq!((seconds(&checks.startup), seconds(&checks.liveness)), (60, 3));
}

#[test]
fn a_probe_sends_only_its_valid_headers() {
    let headers = "[{name: 'X-Probe:', value: a}, {name: X-Place, value: São Paulo}]";
    let container = format!("name: a, image: 'a:1', livenessProbe: {{httpGet: {{port: 1, httpHeaders: {headers}}}}}");
    let pod = format!("kind: Pod\nmetadata: {{name: p}}\nspec: {{containers: [{{{container}}}]}}\n");
    let pod = parse_documents(pod.as_bytes(), None, "the story").unwrap().remove(0);
    let plan = translate(&pod, "", &PodSources::default(), &setting(ContainerRuntime::Podman)).plan;
    let probe = plan.units[1].checks.liveness.as_ref().unwrap();
    let ProbeAction::Http { headers, .. } = &probe.action else {
        panic!("{probe:?}")
    };
    assert_eq!(headers, &[("X-Place".to_owned(), "São Paulo".to_owned())]);
}

#[test]
fn a_container_is_another_only_if_something_of_its_own_changed() {
    let digests = |manifest: &str| -> Vec<String> {
        let pod = parse_documents(manifest.as_bytes(), None, "the story")
            .unwrap()
            .remove(0);
        let TranslatedPod { plan, findings } =
            translate(&pod, "", &PodSources::default(), &setting(ContainerRuntime::Podman));
        assert_eq!(findings.refused, [""; 0]);
        plan.units.into_iter().map(|unit| unit.digest).collect()
    };
    let pod = |a: &str, b: &str| {
        format!(
            "kind: Pod\nmetadata: {{name: p}}\nspec:\n  containers:\n  - {{name: a, image: 'a:1'{a}}}\n  - {{name: b, image: 'b:1'{b}}}\n"
        )
    };
    let before = digests(&pod("", ""));
    let changed = |after: &[String]| -> Vec<bool> { before.iter().zip(after).map(|(a, b)| a != b).collect() };
    assert_eq!(changed(&digests(&pod("", ", args: [x]"))), [false, false, true]);
    assert_eq!(
        changed(&digests(&pod(", livenessProbe: {tcpSocket: {port: 1}}", ""))),
        [false; 3]
    );
    assert_eq!(
        changed(&digests(&pod(", ports: [{containerPort: 1, hostPort: 1}]", ""))),
        [true, true, false]
    );
}

//! Values that Docker Compose reads in its own way.

use std::net::IpAddr;

use super::*;

fn ports(project: &ComposeProject, listed: &str) -> Vec<String> {
    let admitted = project.admit(&service(&format!("ports: [{listed}]")));
    let described = |port: &revoada_scheduler::PortRequest| {
        let address = port
            .host_ip
            .as_ref()
            .map_or(port.host_network.clone(), IpAddr::to_string);
        let protocol = port.protocol.map_or("both", |protocol| protocol.name());
        format!("{} {address} {}>{} {protocol}", port.label, port.value, port.to)
    };
    let network = &admitted.job.task_groups[0].networks[0];
    network.reserved_ports.iter().map(described).collect()
}

#[test]
fn a_port_is_open_for_its_protocol_on_its_address() {
    for (listed, expected) in [
        ("'1:2'", &["port1 all 1>2 tcp"][..]),
        ("'1:2/udp', '1:2'", &["port1 all 1>2 both"]),
        ("'1:2', '1:3/udp'", &["port1 all 1>2 tcp", "port1_2 all 1>3 udp"]),
        (
            "'127.0.0.1:1:2', '1:2/udp'",
            &["port1 loopback 1>2 tcp", "port1_2 all 1>2 udp"],
        ),
        (
            "'127.0.0.2:1:2', '[::1]:1:2'",
            &["port1 127.0.0.2 1>2 tcp", "port1_2 ::1 1>2 tcp"],
        ),
        (
            "'0.0.0.0:1:2', '[::]:1:2'",
            &["port1 0.0.0.0 1>2 tcp", "port1_2 :: 1>2 tcp"],
        ),
        (
            "'100.64.0.1:1:2', {target: 2, published: 1, host_ip: 100.64.0.1}",
            &["port1 100.64.0.1 1>2 tcp"],
        ),
    ] {
        assert_eq!(ports(&empty(), listed), expected, "{listed}");
    }
}

#[test]
fn cpus_is_a_limit_and_no_reservation() {
    let admitted = empty().admit(&service("cpus: 0.5"));
    let task = admitted.task("a");
    assert_eq!((task.resources.cpu_mhz, &task.config["cpus"]), (20, &json!("0.5")));
    let admitted = empty().admit(&service(
        "deploy: {resources: {limits: {cpus: 2}, reservations: {cpus: 1}}}",
    ));
    let task = admitted.task("a");
    assert_eq!((task.resources.cpu_mhz, &task.config["cpus"]), (2_000, &json!("2")));
}

#[test]
fn only_a_file_with_a_key_of_swarm_restarts_by_default() {
    for (text, expected) in [
        (service("deploy: {replicas: 2}"), "never"),
        (service("deploy: {labels: [a=b]}"), "always"),
        (service("") + "networks: {n: {driver: overlay}}", "always"),
        (
            service("") + "  b: {image: b, deploy: {placement: {constraints: [node.role == manager]}}}",
            "always",
        ),
        (
            service("")
                + "  b: {image: b, restart: always, deploy: {placement: {constraints: [node.role == manager]}}}",
            "never",
        ),
        (service("restart: 'no', deploy: {mode: replicated}"), "never"),
        (
            service("deploy: {restart_policy: {condition: unless-stopped}}"),
            "always",
        ),
    ] {
        let job = empty().admit(&text).job;
        assert_eq!(job.task_groups[0].meta.entries()["revoada.restart"], expected, "{text}");
    }
}

#[test]
fn a_dollar_sign_that_cuts_a_value_is_named() {
    let files = [
        (".env", "# a\nP=open$esame\nQ='open$esame'\n"),
        ("a.env", "URL=pg://${HOST}/$x\n"),
    ];
    let admitted = ComposeProject::new(&files, &[]).admit(&service("env_file: a.env, environment: [P, Q, HOST=db]"));
    let expected = json!({"HOST": "db", "P": "open", "Q": "open$esame", "URL": "pg://db/"});
    assert_eq!(json!(admitted.task("a").env), expected);
    assert!(admitted.warns(".env: line 2: the variable esame is not set"));
    assert!(admitted.warns("a.env: line 1: the variable x is not set"));
    assert_eq!(admitted.translated.warnings.len(), 2);
}

#[test]
fn files_that_docker_compose_accepts_are_accepted() {
    let mut project = ComposeProject::new(&[("home/a.env", "A=\"x$y\" # z\r\n"), ("labels", "l=1\nm=1")], &[]);
    let home = project.folder.path().join("home");
    project.environment.insert("HOME".into(), home.display().to_string());
    fs::write(project.folder.path().join(".env"), b"# caf\xe9\nB=1\n").unwrap();
    let admitted = project.admit(
        "name: Corner Shop.1
services:
  a:
    image: \"x\"# comment
    env_file: [{path: ~/a.env, format: raw}]
    environment: [B]# comment
    label_file: labels
    labels: {m: 2}
    stop_signal: 9
    mem_limit: -1
  b: {image: b, stop_signal: SIGRTMIN+3}",
    );
    let task = admitted.task("a");
    assert_eq!(
        (&*admitted.job.id, &admitted.translated.warnings),
        ("cornershop1", &vec![])
    );
    assert_eq!(json!(task.env), json!({"A": "\"x$y\" # z", "B": "1"}));
    assert_eq!(task.config["labels"], json!([{"l": "1", "m": "2"}]));
    assert_eq!((&*task.kill_signal, task.resources.memory_max_mb), ("9", -1));

    fs::write(project.folder.path().join(".env"), b"A=1\nB=caf\xe9\n").unwrap();
    assert!(project.problems(&service("")).starts_with(".env: line 2: is not UTF-8"));
}

#[test]
fn a_command_is_split_as_docker_compose_splits_it() {
    for (line, expected, is_cut) in [
        (r#"sh -c "printf 'a\nb'""#, &["sh", "-c", "printf 'a\nb'"][..], false),
        (r#"a\tb "c\e\"" 'x\ny' '&'"#, &["a\tb", "ce\"", r"x\ny", "&"], false),
        ("a `b c` $$(d e) #f", &["a", "`b c`", "$(d e)", "#f"], false),
        ("serve --all && more", &["serve", "--all"], true),
        ("a 2>/dev/null", &["a"], true),
        ("a b2>c", &["a", "b2"], true),
    ] {
        let admitted = empty().admit(&service(&format!("command: {}", json!(line))));
        assert_eq!(admitted.task("a").config["args"], json!(expected), "{line}");
        assert_eq!(admitted.warns("services.a.command: ends at its"), is_cut, "{line}");
    }
}

#[test]
fn a_mode_without_a_zero_gets_the_sensible_reading_and_a_warning() {
    for (written, expected, is_ambiguous) in [
        ("01777", 0o1777, false),
        ("0o440", 0o440, false),
        ("288", 0o440, false),
        ("1777", 0o1777, true),
        ("1023", 0o1777, true),
        ("400", 0o400, true),
        ("420", 0o644, true),
        ("511", 0o777, true),
    ] {
        let admitted = empty().admit(&service(&format!(
            "volumes: [{{type: tmpfs, target: /t, tmpfs: {{mode: {written}}}}}]"
        )));
        let found = &admitted.task("a").config["mount"][0]["tmpfs_options"][0]["mode"];
        let warns = admitted.warns("services.a.volumes[0].tmpfs.mode");
        assert_eq!((found, warns), (&json!(expected), is_ambiguous), "{written}");
    }
}

#[test]
fn a_copy_keeps_its_modes_and_its_binary_files() {
    let project = ComposeProject::new(&[("ssh/key", "k"), ("ssh/run", "r")], &[]);
    let at = |path: &str| project.folder.path().join(path);
    fs::write(at("ssh/icon"), [0xFF]).unwrap();
    for (path, mode) in [
        ("ssh", 0o700),
        ("ssh/key", 0o600),
        ("ssh/run", 0o6755),
        ("ssh/icon", 0o644),
    ] {
        fs::set_permissions(at(path), fs::Permissions::from_mode(mode)).unwrap();
    }
    let file = service("volumes: ['./ssh:/s:ro']");
    let admitted = project.admit(&file);
    let task = admitted.task("a");
    assert_eq!([0, 1].map(|at| &*task.templates[at].perms), ["0600", "0755"]);
    let files = json!([{"path": "", "folder": true, "mode": 0o700}, {"path": "icon", "base64": "/w==", "mode": 0o644}]);
    assert_eq!(
        task.config["mount"][0]["bind_options"],
        json!([{"files": files, "chown": true}])
    );
    assert_eq!(
        (host_options(&admitted.job), &admitted.translated.warnings),
        (vec![], &vec![])
    );

    fs::write(at("ssh/icon"), vec![0xFF; 600_000]).unwrap();
    assert!(
        project.problems(&file).contains("a job can include at most"),
        "no file is left out"
    );
}

#[test]
fn the_limit_counts_the_bytes_of_the_files() {
    let file = service("volumes: ['./data:/d:ro']");
    for byte in [b'x', b'"', 1, 0xFF] {
        let project = empty();
        let write = |bytes| fs::write(project.folder.path().join("data"), vec![byte; bytes]).unwrap();
        write(limits::SHIPPED_BYTES_MAX);
        project.admit(&file);
        write(limits::SHIPPED_BYTES_MAX + 1);
        assert!(project.problems(&file).contains("512 KiB"), "{byte}");
    }
}

#[test]
fn a_service_in_the_network_of_another_is_a_sidecar_in_its_group() {
    let admitted = empty().admit(
        "services:
  app: {image: a, network_mode: 'service:vpn', depends_on: [vpn, db], restart: always}
  tool: {image: t, network_mode: 'container:the-app', depends_on: {vpn: {condition: service_healthy}}}
  vpn: {image: v, ports: ['8080:80'], healthcheck: {test: up}}
  db: {image: d}
  web: {image: w, depends_on: [app]}
+++
services: {app: {container_name: the-app}}",
    );
    let group = admitted.job.group("vpn").unwrap();
    let names = Vec::from_iter(group.tasks.iter().map(|task| &*task.name));
    assert_eq!((names, admitted.job.task_groups.len()), (vec!["vpn", "app", "tool"], 3));
    assert_eq!(
        (
            &*group.meta.entries()["revoada.aliases"],
            &*group.meta.entries()["revoada.depends-on"]
        ),
        ("app,the-app,tool", "db:started")
    );
    assert_eq!(
        admitted.job.group("web").unwrap().meta.entries()["revoada.depends-on"],
        "vpn:started"
    );
    assert_eq!(
        admitted.task("tool").meta.entries()["revoada.depends-on"],
        "vpn:healthy"
    );
    let app = admitted.task("app");
    assert_eq!(
        (
            &*app.meta.entries()["revoada.restart"],
            &*app.lifecycle.as_ref().unwrap().hook
        ),
        ("always", "poststart")
    );
    assert_eq!(
        (host_options(&admitted.job), &admitted.translated.warnings),
        (vec![], &vec![])
    );
    for (keys, expected) in [
        ("network_mode: 'service:a'", "forms a cycle"),
        ("network_mode: 'service:b', ports: ['1:1']", "move them to b"),
        ("network_mode: 'service:b', scale: 2", "must be that of b"),
    ] {
        let problems = empty().problems(&(service(keys) + "  b: {image: b}"));
        assert!(problems.contains(expected), "{keys}: {problems}");
    }
}

#[test]
fn a_key_without_its_effect_is_named() {
    let project = empty();
    let inside = format!("volumes: ['{}/conf:/c']", project.folder.path().display());
    for (keys, expected) in [
        (&*inside, "volumes[0]: /"),
        (
            "volumes: ['./a:/a:rshared']",
            "volumes[0]: the propagation rshared has no effect",
        ),
        ("volumes: ['/a:/a:nocopy']", "volumes[0]: nocopy has no effect"),
        (
            "healthcheck: {start_interval: 5s}",
            "healthcheck.start_interval: has no effect",
        ),
        (
            "restart: always, deploy: {restart_policy: {condition: none}}",
            "restart: has no effect",
        ),
        ("scale: 2, deploy: {replicas: 3}", "scale: has no effect"),
    ] {
        assert!(
            project.admit(&service(keys)).warns(&format!("services.a.{expected}")),
            "{keys}"
        );
    }
    let profile = project.problems(&service("security_opt: ['seccomp=./chrome.json']"));
    assert!(
        profile.starts_with("services.a.security_opt[0]: the nodes cannot read"),
        "{profile}"
    );
    let printed =
        service("ports: [{mode: ingress, target: 80}], networks: {default: }") + "networks: {default: {name: a}}";
    assert_eq!(project.admit(&printed).translated.warnings, [""; 0]);
}

#[test]
fn the_check_of_the_image_runs_unless_the_service_has_another_or_none() {
    let meta = |keys: &str| empty().admit(&service(keys)).job.task_groups[0].tasks[0].meta.clone();
    assert_eq!(meta("").image_check, Some(Default::default()));
    let timing = meta("healthcheck: {retries: 7, start_period: 1s}").image_check.unwrap();
    assert_eq!(
        (timing.retries, timing.start_period_ns, timing.interval_ns),
        (7, 1_000_000_000, 0)
    );
    for check in ["disable: true", "test: [NONE]", "test: up"] {
        assert_eq!(meta(&format!("healthcheck: {{{check}}}")).image_check, None);
    }
    // Running containers follow both settings, so neither is among their variables.
    let never = meta("pull_policy: never");
    assert!(never.never_pulls);
    assert_eq!(never.for_environment().count(), 0);
}

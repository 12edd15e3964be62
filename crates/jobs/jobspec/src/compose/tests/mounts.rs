//! Mounts whose meaning depends on other mounts, or on the cluster.

use super::*;

/// The name that version 0.7.0 gave to the volume of `./data` in this project.
const DATA: &str = "myshop_data_ce6c0ff4";

/// Returns a file whose services `s0`, `s1`, … have these `volumes`.
fn services(volumes: &[&str]) -> String {
    let service = |(at, volumes)| format!("  s{at}: {{image: a, volumes: [{volumes}]}}\n");
    "services:\n".to_owned() + &volumes.iter().enumerate().map(service).collect::<String>()
}

impl AdmittedCompose {
    fn first_mount(&self, service: &str) -> &Value {
        &self.task(service).config["mount"][0]
    }

    fn warns_of(&self, words: &str) -> bool {
        self.translated.warnings.iter().any(|warning| warning.contains(words))
    }
}

impl ComposeProject {
    /// Admits a file, and remembers its volumes as a cluster does.
    fn apply(&mut self, volumes: &[&str]) -> AdmittedCompose {
        let admitted = self.admit(&services(volumes));
        for at in 0..volumes.len() {
            let mount = admitted.first_mount(&format!("s{at}"));
            if mount["type"] == "volume" {
                self.cluster
                    .volumes
                    .insert(mount["source"].as_str().unwrap().to_owned());
            }
        }
        admitted
    }
}

#[test]
fn overlapping_folders_with_a_writer_are_one_volume_with_their_files() {
    let mut project = ComposeProject::new(&[("data/in/${a}", "hi")], &[]);
    let volumes = [
        "'./data/:/d:ro'",
        "'./x/../data/in:/d:ro'",
        "'./data/out:/d'",
        "'./data/in/$${a}:/f:ro'",
    ];
    fs::create_dir(project.folder.path().join("x")).unwrap();
    let private = fs::Permissions::from_mode(0o600);
    fs::set_permissions(project.folder.path().join("data/in/${a}"), private).unwrap();
    let first = project.apply(&volumes);
    assert!(first.warns_of("the mode of ./data/in/${a} becomes readable by all"));
    let file = |path: &str| json!([{"path": literal(path), "base64": "aGk=", "mode": 0o644}]);
    for (service, subpath, files) in [
        ("s0", "", file("in/${a}")),
        ("s1", "in", file("${a}")),
        ("s2", "out", json!([])),
    ] {
        let mount = JobMount::at(&first.translated.job, service, "/d").unwrap();
        let found: Value = mount
            .files()
            .iter()
            .filter(|file| file["folder"] != true)
            .cloned()
            .collect();
        assert_eq!(
            (&mount.block["source"], mount.subpath(), found),
            (&json!(DATA), subpath, files)
        );
    }
    assert_eq!(first.first_mount("s3")["type"], "bind", "a single file stays a copy");
    assert_eq!(host_options(&first.job), [""; 0]);
    assert_eq!(
        project.apply(&volumes).job,
        first.job,
        "applying it again changes nothing"
    );
}

#[test]
fn only_folders_without_a_writer_are_copies() {
    let project = ComposeProject::new(&[("data/in/a", "a"), ("data2/a", "a")], &[]);
    let admitted = project.admit(&services(&["'./data:/d:ro'", "'./data/in:/d:ro'", "'./data2:/d'"]));
    assert_eq!(
        ["s0", "s1", "s2"].map(|name| admitted.first_mount(name)["type"] == "bind"),
        [true, true, false]
    );
}

#[test]
fn the_projects_folder_does_not_contain_its_neighbours() {
    let project = ComposeProject::new(&[], &[]);
    let admitted = project.admit(&services(&["'.:/d'", "'../a-missing-neighbour:/d'"]));
    assert_ne!(
        admitted.first_mount("s0")["source"],
        admitted.first_mount("s1")["source"]
    );
}

#[test]
fn a_volume_stays_one_when_files_appear_in_its_folder() {
    let mut project = ComposeProject::new(&[("data/README", "hi")], &[]);
    project.cluster.volumes.insert(DATA.to_owned());
    let admitted = project.apply(&["'./data:/d'"]);
    assert_eq!(admitted.first_mount("s0")["source"], DATA);
    assert_eq!(
        admitted.first_mount("s0")["volume_options"][0]["files"][1]["path"],
        "README"
    );

    fs::write(project.folder.path().join("data/large"), vec![0; 600_000]).unwrap();
    let admitted = project.apply(&["'./data:/d'"]);
    assert!(admitted.first_mount("s0")["source"] == DATA && admitted.warns_of("gets its files only once"));
}

#[test]
fn an_inner_folder_stays_in_its_volume_when_the_outer_mount_comes_or_goes() {
    let mut project = ComposeProject::new(&[], &[]);
    let together = project.apply(&["'./data/in:/d'", "'./data:/d'"]);
    assert_eq!(
        project.apply(&["'./data/in:/d'"]).first_mount("s0"),
        together.first_mount("s0")
    );

    project.cluster.volumes.clear();
    let alone = project.apply(&["'./data/in:/d'"]);
    let beside = project.apply(&["'./data/in:/d'", "'./data:/d'"]);
    assert_eq!(beside.first_mount("s0"), alone.first_mount("s0"));
    assert!(beside.warns_of("./data/in keeps its own volume"));
}

#[test]
fn the_last_mount_of_a_target_wins() {
    let project = ComposeProject::new(&[], &[]);
    let admitted = project.admit(&services(&["'/srv/a:/d', './data:/d/', '/srv/b:/d'"]));
    let config = &admitted.task("s0").config;
    assert_eq!((&config["volumes"], config.get("mount")), (&json!(["/srv/b:/d"]), None));
    assert!(admitted.warns("services.s0.volumes[0]: has no effect"));

    let file = service("volumes: ['/srv/a:/c'], configs: [c]") + "\nconfigs: {c: {content: a}}";
    assert_eq!(project.admit(&file).task("a").config.get("volumes"), None);
}

#[test]
fn without_create_host_path_a_source_has_to_exist() {
    let project = ComposeProject::new(&[], &[]);
    let file = |source: &str| {
        services(&[&format!(
            "{{type: bind, source: {source}, target: /d, bind: {{create_host_path: false}}}}"
        )])
    };
    let admitted = project.admit(&file("/nas"));
    let expected = json!({"type": "bind", "source": "/nas", "target": "/d", "readonly": false});
    assert_eq!(
        (admitted.first_mount("s0"), host_options(&admitted.job).len()),
        (&expected, 1)
    );
    assert!(project.problems(&file("./nas")).contains("./nas does not exist"));
}

#[test]
fn a_mirrored_volume_is_named_in_the_groups_that_mount_it() {
    let file = |options: &str| {
        services(&["'db:/d'", "'logs:/l'"]) + &format!("volumes: {{logs: {{}}, db: {{x-revoada: {options}}}}}")
    };
    let admitted = empty().admit(&file("{size: 10GiB, copies: 3}"));
    let entries = admitted
        .job
        .task_groups
        .iter()
        .map(|group| group.meta.entries().get("revoada.mirrors").map(String::as_str));
    assert_eq!(
        Vec::from_iter(entries),
        [Some("myshop_db size=10240MiB copies=3 min_copies=1"), None]
    );
    for (options, reason) in [
        ("{copies: 9}", "volumes.db.x-revoada: copies is 9"),
        ("{size: big}", "volumes.db.x-revoada.size: \"big\" is not a size"),
        ("{size: 1g, copys: 2}", "volumes.db.x-revoada.copys: is an unknown key"),
        ("{size: 1g, min_copies: 3}", "volumes.db.x-revoada: min_copies is 3"),
    ] {
        let problems = empty().problems(&file(options));
        assert!(
            problems.lines().count() == 1 && problems.starts_with(reason),
            "{problems:?}"
        );
    }
}

#[test]
fn more_mirrored_volumes_than_a_cluster_may_have_are_refused_without_a_cluster() {
    let listed = |item: fn(u32) -> String| Vec::from_iter((0..3_000).map(item)).join(", ");
    let mounts = listed(|at| format!("'v{at}:/v{at}'"));
    let volumes = listed(|at| format!("v{at}: {{x-revoada: {{size: 32MiB}}}}"));
    let file = service(&format!("volumes: [{mounts}]")) + &format!("volumes: {{{volumes}}}");
    let target = JobTarget {
        region: "global",
        namespace: None,
    };
    let refused = admit_job(empty().translate(&file).unwrap().job, target).err();
    let problems = refused.unwrap().problems.concat();
    assert!(problems.contains("at most 256 mirrored volumes"), "{problems}");
}

#[test]
fn declared_volumes_have_the_names_that_docker_compose_gives_them() {
    let volumes = "volumes: {a: {}, b: {name: own}, c: {external: true}, d: {external: {name: old}}}";
    let model = empty().with_input(&(service("") + volumes), load_compose).unwrap();
    let declared = model.declared_volumes();
    let found = Vec::from_iter(declared.iter().map(|one| (one.name.as_str(), one.is_external)));
    assert_eq!(found, [("myshop_a", false), ("own", false), ("c", true), ("old", true)]);
}

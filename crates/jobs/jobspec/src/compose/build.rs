//! The `build` sections of a project, as arguments of `docker build`, which podman accepts too.
//!
//! A service that is built runs an image of the cluster's registry, whatever its `image` says: the registry of that name does
//! not have the new build.

use std::collections::BTreeMap;
use std::path::Path;

use revoada_scheduler::StringMap;
use serde_json::Value;

use super::fields::{ComposeField, ComposeReport, ComposeSection};
use super::{ComposeModel, container};
use crate::InvalidJob;

/// The choices of the user who deploys.
#[derive(Clone, Copy)]
pub struct BuildSettings<'a> {
    /// The project's folder.
    pub folder: &'a Path,
    /// The profiles to enable.
    pub profiles: &'a [String],
    /// The cluster's registry, such as `localhost:5555`.
    pub registry: &'a str,
    /// The first component of the names of images; none for the default namespace.
    pub namespace: Option<&'a str>,
    /// Nothing will be built: a service runs its `image`, or else its last build.
    pub is_skipped: bool,
}

/// The build of one service. Its relative paths start from the project's folder.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ComposeBuild {
    /// The service.
    pub service: String,
    /// The name of the result in the cluster's registry.
    pub image: String,
    /// A folder or a URL.
    pub context: String,
    /// The text of `dockerfile_inline`.
    pub dockerfile: Option<String>,
    /// Such as `linux/arm64`.
    pub platform: Option<String>,
    /// The other options.
    pub flags: Vec<String>,
    /// The variables with the values of its secrets.
    pub environment: StringMap,
}

/// Removes the `build` sections of the enabled services, and gives those services the names of the results.
///
/// # Errors
/// A section is not valid or not supported, or its Dockerfile is missing.
pub fn take_builds(model: &mut ComposeModel, settings: BuildSettings<'_>) -> Result<Vec<ComposeBuild>, InvalidJob> {
    let report = ComposeReport::default();
    let root = ComposeField::root(&model.tree, &report);
    let enabled: Vec<String> = model
        .enabled_services(settings.profiles)
        .into_iter()
        .map(str::to_owned)
        .collect();
    let (mut builds, mut images, mut renamed) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
    for name in &enabled {
        let service = root.child("services").child(name);
        let own = service.child("image").text().filter(|image| !image.is_empty());
        if !service.child("build").is_set() || (settings.is_skipped && own.is_some()) {
            continue;
        }
        let image = match own.filter(|own| own.starts_with(&format!("{}/", settings.registry))) {
            Some(own) => own.to_owned(),
            None => generated_name(settings, &model.name, name),
        };
        if !settings.is_skipped {
            let Some(build) = read_build(model, settings.folder, &service, own) else {
                continue;
            };
            let (service, image) = (name.clone(), image.clone());
            builds.push(ComposeBuild {
                service,
                image,
                ..build
            });
        }
        renamed.extend(own.map(|own| (own.to_owned(), image.clone())));
        images.insert(name, image);
    }
    model.warnings.extend(report.finish()?);
    for name in &enabled {
        let Some(service) = model.tree["services"][name].as_object_mut() else {
            continue;
        };
        service.remove("build");
        // A worker often names the image that another service builds.
        let shared = service.get("image").and_then(|own| renamed.get(own.as_str()?));
        if let Some(image) = images.get(name).or(shared) {
            service.insert("image".to_owned(), Value::from(image.as_str()));
            service.remove("pull_policy");
        }
    }
    Ok(builds)
}

/// Returns `PROJECT-SERVICE`, as Docker Compose does, with single dashes for everything that a name cannot have.
fn generated_name(settings: BuildSettings<'_>, project: &str, service: &str) -> String {
    let whole = format!("{project}-{service}").to_ascii_lowercase();
    let words: Vec<&str> = whole
        .split(|c: char| !c.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect();
    let namespace = settings.namespace.map(|name| format!("{name}/")).unwrap_or_default();
    format!("{}/{namespace}{}:latest", settings.registry, words.join("-"))
}

/// Reads the section of a service; none if its Dockerfile is missing.
fn read_build(
    model: &ComposeModel,
    folder: &Path,
    service: &ComposeField<'_>,
    image: Option<&str>,
) -> Option<ComposeBuild> {
    let field = service.child("build");
    let mut build = ComposeBuild {
        platform: service.child("platform").text().map(str::to_owned),
        flags: Vec::from_iter(image.map(|image| format!("--tag={image}"))),
        ..ComposeBuild::default()
    };
    let (context, file) = if field.value.is_object() {
        let section = field.section();
        add_options(model, &section, &mut build);
        (section.get("context").text(), section.get("dockerfile").text())
    } else {
        (field.text(), None)
    };
    context
        .filter(|context| !context.is_empty())
        .unwrap_or(".")
        .clone_into(&mut build.context);
    if build.context.contains("://") || build.context.starts_with("git@") {
        build.flags.extend(file.map(|file| format!("--file={file}")));
    } else if build.dockerfile.is_none() {
        let names = file.map_or_else(|| vec!["Dockerfile", "dockerfile", "Containerfile"], |file| vec![file]);
        let paths: Vec<_> = names.iter().map(|name| Path::new(&build.context).join(name)).collect();
        let Some(path) = paths.iter().find(|path| folder.join(path).is_file()) else {
            let missing = format!("{} does not exist", paths[0].display());
            match image {
                Some(image) => field.warn(format!("{missing}, so the nodes pull {image}")),
                None => field.refuse(missing),
            }
            return None;
        };
        build.flags.push(format!("--file={}", path.display()));
    }
    Some(build)
}

fn add_options(model: &ComposeModel, section: &ComposeSection<'_>, build: &mut ComposeBuild) {
    section.ignore("isolation provenance sbom ulimits", "");
    section.refuse("entitlements", "");
    if section.get("privileged").flag() == Some(true) {
        section.refuse("privileged", "");
    }
    let mut add = |flag: &str, value: &str| build.flags.push(format!("--{flag}={value}"));
    for (key, flag) in [("target", "target"), ("network", "network")] {
        section.get(key).text().into_iter().for_each(|value| add(flag, value));
    }
    let lists = [
        ("cache_from", "cache-from"),
        ("cache_to", "cache-to"),
        ("no_cache_filter", "no-cache-filter"),
        ("tags", "tag"),
    ];
    for (key, flag) in lists {
        section.get(key).texts().into_iter().for_each(|value| add(flag, value));
    }
    for (key, flag) in [("no_cache", "no-cache"), ("pull", "pull")] {
        if section.get(key).flag() == Some(true) {
            add(flag, "true");
        }
    }
    for (name, value) in section.get("args").pairs() {
        // Without a value it has that of the caller, or is not set.
        if let Some(value) = value.or(model.variables.get(name).map(String::as_str)) {
            add("build-arg", &format!("{name}={value}"));
        }
    }
    for (name, value) in section.get("labels").pairs() {
        add("label", &format!("{name}={}", value.unwrap_or_default()));
    }
    for (name, path) in section.get("ssh").pairs() {
        add(
            "ssh",
            &path.map_or_else(|| name.to_owned(), |path| format!("{name}={path}")),
        );
    }
    let contexts = section.get("additional_contexts");
    for (name, source) in contexts.pairs() {
        match source.filter(|source| !source.starts_with("service:")) {
            Some(source) => add("build-context", &format!("{name}={source}")),
            None => contexts.refuse(format!("{name} must be a folder, a URL or docker-image://NAME")),
        }
    }
    for host in container::extra_hosts(&section.get("extra_hosts")) {
        add("add-host", &host);
    }
    if let Some(bytes) = section.get("shm_size").size_bytes() {
        add("shm-size", &bytes.to_string());
    }
    add_secrets(model, &section.get("secrets"), build);
    build.dockerfile = section.get("dockerfile_inline").text().map(str::to_owned);
    let platforms = section.get("platforms");
    match (&build.platform, &platforms.texts()[..]) {
        (None, [only]) => build.platform = Some((*only).to_owned()),
        (_, [_, _, ..]) => {
            platforms.warn("has no effect: one image is built, for the service's `platform` or the nodes")
        }
        _ => {}
    }
}

fn add_secrets(model: &ComposeModel, secrets: &ComposeField<'_>, build: &mut ComposeBuild) {
    for item in secrets.items() {
        let (source, target) = if item.value.is_object() {
            let section = item.section();
            section.ignore("uid gid mode", "");
            (section.get("source").required(), section.get("target").text())
        } else {
            (item.required(), None)
        };
        let Some(source) = source else { continue };
        let declared = &model.tree["secrets"][source];
        let origin = match (declared["file"].as_str(), declared["environment"].as_str()) {
            (Some(file), _) => format!("src={file}"),
            (None, Some(name)) => {
                let value = model.variables.get(name).map(|value| (name.to_owned(), value.clone()));
                build.environment.extend(value);
                format!("env={name}")
            }
            (None, None) => {
                item.refuse(format!(
                    "the secret {source} needs `file` or `environment` under `secrets`"
                ));
                continue;
            }
        };
        build
            .flags
            .push(format!("--secret=id={},{origin}", target.unwrap_or(source)));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the builds and the services of a project whose folder `app` has a Dockerfile.
    fn taken(services: &Value, is_skipped: bool) -> Result<(Vec<ComposeBuild>, Value), InvalidJob> {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("app")).unwrap();
        std::fs::write(folder.path().join("app/Dockerfile"), "").unwrap();
        let mut model = ComposeModel {
            name: "my_shop".to_owned(),
            tree: json!({"services": services, "secrets": {"npm": {"environment": "TOKEN"}}}),
            variables: [("TOKEN", "t0"), ("COMMIT", "c0")]
                .map(|(name, value)| (name.into(), value.into()))
                .into(),
            warnings: Vec::new(),
        };
        let settings = BuildSettings {
            folder: folder.path(),
            profiles: &[],
            registry: "localhost:5555",
            namespace: Some("team"),
            is_skipped,
        };
        Ok((take_builds(&mut model, settings)?, model.tree["services"].take()))
    }

    #[test]
    fn a_built_service_and_those_that_share_its_image_run_the_clusters_copy() {
        let build =
            json!({"context": "app", "target": "prod", "args": ["A=-1", "COMMIT", "UNSET"], "secrets": ["npm"]});
        let services = json!({
            "web": {"image": "acme/shop", "build": build, "pull_policy": "build"},
            "worker": {"image": "acme/shop"},
            "own": {"image": "localhost:5555/own:2", "build": "app"},
            "sourceless": {"image": "acme/other", "build": "elsewhere"},
            "debug": {"build": "elsewhere", "profiles": ["debug"]},
        });
        let (builds, after) = taken(&services, false).unwrap();
        let built = "localhost:5555/team/my-shop-web:latest";
        let images: Vec<&str> = builds.iter().map(|build| &*build.image).collect();
        assert_eq!(images, [built, "localhost:5555/own:2"]);
        assert_eq!(
            builds[0].flags.join(" "),
            "--tag=acme/shop --target=prod --build-arg=A=-1 --build-arg=COMMIT=c0 --secret=id=npm,env=TOKEN \
             --file=app/Dockerfile"
        );
        assert_eq!(builds[0].environment["TOKEN"], "t0");
        assert_eq!([&after["web"], &after["worker"]], [&json!({"image": built}); 2]);
        assert_eq!(after["sourceless"], json!({"image": "acme/other"}));
    }

    #[test]
    fn a_missing_dockerfile_is_an_error_unless_nothing_is_built() {
        let services =
            json!({"a": {"build": {"context": "app", "dockerfile": "Prod"}}, "b": {"build": "app", "image": "b"}});
        assert_eq!(
            taken(&services, false).unwrap_err().problems,
            ["services.a.build: app/Prod does not exist"]
        );
        let expected = json!({"a": {"image": "localhost:5555/team/my-shop-a:latest"}, "b": {"image": "b"}});
        assert_eq!(taken(&services, true).unwrap(), (Vec::new(), expected));
    }
}

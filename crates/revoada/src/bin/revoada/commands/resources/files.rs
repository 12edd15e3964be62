//! Manifests from files and from stdin.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};
use parking_lot::Mutex;
use revoada::client::message::{GetResource, Target};
use revoada_bridges::nomad::document::from_job_file;
use revoada_bridges::systemd::document;
use revoada_core::access::{AccessRequest, AccessVerb, resource_of_kind};
use revoada_core::declaration::is_declaration;
use revoada_core::resource::{LossyText, ManifestError, Resource, ResourceFormat, decode_text, parse_documents};
use revoada_jobspec::compose::is_compose_file;
use serde_json::Value;

use super::recognize::{InputFile, foreign_yaml, is_in_folder, recognize};
use crate::commands::access::permissions;
use crate::commands::apps::ingress::middlewares::MiddlewareInput;
use crate::commands::apps::job::compose_document::ComposeDocument;
use crate::commands::apps::job::input::{ComposeArguments, is_job_file};
use crate::connect::CommandContext;
use crate::failure::CliError;

/// The largest file or pipe, in bytes. Its parsed documents need several times as much memory.
const INPUT_BYTES_MAX: u64 = 64 << 20;
/// The most bytes that are read from a terminal or another device, which may never end.
const DEVICE_BYTES_MAX: u64 = 16 << 20;

/// The content of inputs that can be read only once: stdin, and pipes by their paths.
static READ_ONCE: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());

/// Parses the path of a file that a command replaces atomically, which it cannot do with stdout, a pipe or a device.
pub fn replaced_file() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        // `/dev/stdout` is a link, and leads to a regular file if the shell has redirected it.
        let is_stream = path.starts_with("/dev") && path.is_symlink();
        let is_special = fs::metadata(&path).is_ok_and(|there| !there.is_file() && !there.is_dir());
        match path == Path::new("-") || is_stream || is_special {
            true => Err("this command does not write to stdout, a pipe or a device: name a file"),
            false => Ok(path),
        }
    })
}

/// Reads a whole file, or stdin for `-`. Reading an input again returns the same.
pub fn read(path: &Path) -> Result<Vec<u8>, CliError> {
    read_up_to(path, INPUT_BYTES_MAX)
}

/// As [`read`], with another limit. A larger file is refused before it is read.
pub fn read_up_to(path: &Path, bytes_max: u64) -> Result<Vec<u8>, CliError> {
    let is_stdin = path == Path::new("-");
    if let Some(bytes) = READ_ONCE.lock().get(path) {
        return Ok(bytes.clone());
    }
    let too_large = |bytes_max| CliError::invalid(format!("{} has more than {bytes_max} bytes", name(path)));
    let unreadable = |error: io::Error| CliError::unreadable(path, &error);
    let file = match is_stdin {
        true => io::stdin().as_fd().try_clone_to_owned().map(File::from),
        false => File::open(path),
    };
    let file = file.map_err(unreadable)?;
    let found = file.metadata().map_err(unreadable)?;
    if found.is_file() && found.len() > bytes_max {
        return Err(too_large(bytes_max));
    }
    let bytes_max = if found.file_type().is_char_device() {
        bytes_max.min(DEVICE_BYTES_MAX)
    } else {
        bytes_max
    };
    let mut bytes = Vec::with_capacity(if found.is_file() { found.len() as usize } else { 0 });
    (&file).take(bytes_max).read_to_end(&mut bytes).map_err(unreadable)?;
    // Appending one more byte would double the buffer.
    if bytes.len() as u64 == bytes_max && (&file).read(&mut [0]).map_err(unreadable)? > 0 {
        return Err(too_large(bytes_max));
    }
    if is_stdin || !path.is_file() {
        READ_ONCE.lock().insert(path.to_owned(), bytes.clone());
    }
    Ok(bytes)
}

/// Reads a text file, or stdin for `-`.
pub fn read_text(path: &Path) -> Result<String, CliError> {
    read_text_up_to(path, INPUT_BYTES_MAX)
}

/// As [`read_text`], with another limit.
pub fn read_text_up_to(path: &Path, bytes_max: u64) -> Result<String, CliError> {
    let not_text = |error| CliError::invalid(format!("cannot read {}: {error}", name(path)));
    decode_text(&read_up_to(path, bytes_max)?)
        .map(Cow::into_owned)
        .map_err(not_text)
}

/// Returns the name of an input for error messages.
pub fn name(path: &Path) -> String {
    if path == Path::new("-") {
        "stdin".to_owned()
    } else {
        path.display().to_string()
    }
}

/// A Compose project among the files of a command.
#[derive(Debug)]
pub struct ComposeInputFile {
    /// The number of resources that come before it.
    pub position: usize,
    /// Its content.
    pub document: ComposeDocument,
    /// It was found in a folder, and not named.
    is_from_folder: bool,
}

/// The content of the files of a command.
#[derive(Debug, Default)]
pub struct InputDocuments {
    /// The resources, in order.
    pub resources: Vec<Resource>,
    /// The Compose projects, each with the number of resources before it.
    pub compose: Vec<ComposeInputFile>,
    /// The folder of each job file, by its position among the resources.
    pub job_folders: BTreeMap<usize, PathBuf>,
    /// The files of Traefik's dynamic configuration.
    pub middlewares: Vec<MiddlewareInput>,
}

/// Parses all documents of all files, in order, and those of the files in a folder by their names; none is returned
/// unless all are good.
pub fn manifests(
    paths: &[PathBuf],
    namespace: Option<&str>,
    options: &ComposeArguments,
) -> Result<InputDocuments, CliError> {
    if paths.iter().filter(|path| path.as_path() == Path::new("-")).count() > 1 {
        return Err(CliError::invalid("stdin can be read only once: pass `-f -` once"));
    }
    let InputDocuments {
        mut resources,
        mut compose,
        mut job_folders,
        mut middlewares,
    } = InputDocuments::default();
    for path in paths {
        let files = if path.is_dir() {
            in_folder(path)?
        } else {
            vec![path.clone()]
        };
        for file in &files {
            // Whatever is wrong with a manifest, a limit of its size included, is wrong usage: nothing was sent.
            let parsed = match manifest(file) {
                Ok(parsed) => parsed,
                Err(error) if !is_compose(file) => {
                    add_middlewares(&mut middlewares, MiddlewareInput::read(file, namespace)?.ok_or(error)?)?;
                    continue;
                }
                // The project's warnings name this file.
                Err(_) if files.iter().any(|first| ComposeDocument::is_overridden_by(first, file)) => continue,
                Err(_) => {
                    let project = ComposeInputFile {
                        position: resources.len(),
                        document: ComposeDocument::read(file)?,
                        is_from_folder: path.is_dir(),
                    };
                    add_project(&mut compose, project, options)?;
                    continue;
                }
            };
            for (resource, is_unit) in parsed {
                if let Some(folder) = file.parent().filter(|_| is_job_file(&resource)) {
                    job_folders.insert(resources.len(), folder.to_owned());
                }
                let given = namespace.filter(|_| !is_unit).unwrap_or_default();
                let resource = resource.with_default_namespace(given);
                resources.push(resource.map_err(|error| CliError::invalid(error.to_string()))?);
            }
        }
    }
    Ok(InputDocuments {
        resources,
        compose,
        job_folders,
        middlewares,
    })
}

fn add_middlewares(all: &mut Vec<MiddlewareInput>, file: MiddlewareInput) -> Result<(), CliError> {
    if all.iter().any(|other| other.name == file.name) {
        let message = format!(
            "two files of middlewares have the name {}, and one would replace the other",
            file.name
        );
        return Err(CliError::invalid(message).hint("rename one of them"));
    }
    all.push(file);
    Ok(())
}

/// Returns true if a file is a Compose file with services, perhaps with invalid bytes.
pub fn is_compose(path: &Path) -> bool {
    read(path).is_ok_and(|bytes| LossyText::decode(&bytes).is_ok_and(|lossy| is_compose_file(&lossy.text)))
}

/// Merges a Compose file into the project that it belongs to, or begins a project with it. The files of a folder are not
/// merged: they have no order, and may be alternatives, such as those for development and for production.
fn add_project(
    projects: &mut Vec<ComposeInputFile>,
    file: ComposeInputFile,
    options: &ComposeArguments,
) -> Result<(), CliError> {
    let mut found = None;
    if !file.is_from_folder {
        for (at, project) in projects.iter().enumerate().rev() {
            if project.document.is_project_of(&file.document, options)? {
                found = Some(at);
                break;
            }
        }
        found = found.or(projects.len().checked_sub(1).filter(|_| file.document.is_fragment()));
    }
    match found {
        Some(at) => projects[at].document.merge(file.document),
        None => projects.push(file),
    }
    Ok(())
}

/// Returns the files of a folder that may hold resources, sorted; of its subfolders only drop-ins.
fn in_folder(folder: &Path) -> Result<Vec<PathBuf>, CliError> {
    let unreadable = |error: io::Error| CliError::unreadable(folder, &error);
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        let is_hidden = path
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if path.is_dir() && path.join("a.conf").to_str().is_some_and(document::is_unit_file) {
            files.extend(in_folder(&path)?);
        } else if !is_hidden && path.is_file() && is_in_folder(&path) {
            files.push(path);
        }
    }
    files.sort();
    if files.is_empty() {
        let message = format!(
            "{} has no resource files, such as .yaml, .json or .hcl",
            folder.display()
        );
        return Err(CliError::invalid(message));
    }
    Ok(files)
}

/// Parses one file; each resource comes with whether it is a unit of systemd, which has no namespace.
fn manifest(path: &Path) -> Result<Vec<(Resource, bool)>, CliError> {
    let invalid = |error: ManifestError| CliError::invalid(error.to_string());
    let bytes = read(path)?;
    let decoded = decode_text(&bytes);
    let place = place(path);
    // A native document is no text.
    let text = decoded.as_deref().unwrap_or_default();
    let format = match recognize(place.as_deref(), text) {
        InputFile::Unit => {
            let place = place.as_deref().unwrap_or(path).to_string_lossy();
            return Ok(vec![(unit(&place, &bytes)?, true)]);
        }
        InputFile::Foreign(what) => return Err(foreign(path, what)),
        InputFile::Hcl => match from_job_file(text) {
            Some(job) => return job.map(|job| vec![(job, false)]).map_err(invalid),
            None => Some(ResourceFormat::Hcl),
        },
        InputFile::Documents(format) => format,
    };
    match parse_documents(&bytes, format, &name(path)) {
        Ok(resources) => Ok(resources.into_iter().map(|one| (one, false)).collect()),
        Err(_) if is_declaration(&bytes, None) => {
            let message = format!("{} declares a cluster, and is not a resource", name(path));
            Err(CliError::invalid(message).hint("`revoada apply -f FILE` takes the declaration by itself"))
        }
        Err(error) => match foreign_yaml(text, &error) {
            Some(what) => {
                // It is a guess, so the reason and its place stay.
                let mut refused = foreign(path, what);
                refused.failure.causes.push(error.to_string());
                Err(refused)
            }
            None => Err(invalid(error)),
        },
    }
}

/// Names the drop-ins of unit files as they are stored already: older versions called that of `a.service.d/b.conf` just
/// `b`.
pub async fn keep_drop_in_names(context: &CommandContext, resources: &mut [Resource]) {
    for resource in resources {
        let Some(document::ShortDropInName { short, of }) = document::short_drop_in_name(resource) else {
            continue;
        };
        let request = GetResource {
            target: Target {
                group: Some(document::GROUP.to_owned()),
                kind: document::DROP_IN.to_owned(),
                name: short.to_owned(),
                ..Target::default()
            },
            format: Some(ResourceFormat::Json),
            ..GetResource::default()
        };
        let read = AccessRequest {
            verb: AccessVerb::Get,
            group: document::GROUP,
            resource: &resource_of_kind(document::DROP_IN),
            namespace: "",
            name: short,
        };
        if !permissions::may(context, read).await {
            continue;
        }
        // Any error is that of the request that follows.
        let Ok(got) = context.call(async |client| client.get(&request).await).await else {
            continue;
        };
        let stored: Option<Value> = serde_json::from_slice(&got.document).ok();
        if stored.is_some_and(|stored| stored["spec"]["of"] == of) {
            let mut content = resource.content.clone();
            content["metadata"]["name"] = short.into();
            if let Ok(renamed) = Resource::from_content(content, resource.format) {
                *resource = renamed;
            }
        }
    }
}

fn foreign(path: &Path, what: &str) -> CliError {
    CliError::invalid(format!("{} is {what}, not a resource, a unit or a job", name(path)))
}

/// Returns the path by which a file is recognized; none for stdin. A drop-in is named after its folder, which a relative
/// path may lack.
fn place(path: &Path) -> Option<PathBuf> {
    if path == Path::new("-") {
        return None;
    }
    let is_alone = path.extension().is_some_and(|extension| extension == "conf") && path.components().count() == 1;
    let whole = is_alone.then(|| std::path::absolute(path).ok()).flatten();
    Some(whole.unwrap_or_else(|| path.to_owned()))
}

/// Reads a unit file of systemd, and keeps its text.
fn unit(path: &str, bytes: &[u8]) -> Result<Resource, CliError> {
    let unusable = |error: &dyn std::error::Error| CliError::invalid(format!("{path} is not a unit file: {error}"));
    let text = decode_text(bytes).map_err(|error| unusable(&error))?;
    document::from_unit_file(path, &text).map_err(|error| unusable(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifests(paths: &[PathBuf], namespace: Option<&str>) -> Result<Vec<Resource>, CliError> {
        super::manifests(paths, namespace, &ComposeArguments::default()).map(|documents| documents.resources)
    }

    #[test]
    fn a_compose_file_keeps_its_place_among_resources() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(
            dir.path().join("a.yaml"),
            "kind: A\nmetadata: {name: a}\nservices: {}\n",
        )
        .unwrap();
        fs::write(dir.path().join("b.yaml"), "services:\n  web: {image: nginx}\n").unwrap();
        let documents = super::manifests(&[dir.path().to_owned()], None, &ComposeArguments::default()).unwrap();
        assert_eq!((documents.resources.len(), documents.compose[0].position), (1, 1));
    }

    #[test]
    fn the_files_of_one_compose_project_are_merged_and_other_projects_stay_apart() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("a/compose.yaml", "name: shop\nservices: {web: {image: one}}"),
            ("a/compose.override.yml", "services: {more: {image: two}}"),
            ("a/named.yaml", "name: other\nservices: {web: {image: three}}"),
            ("a/deploy/prod.yaml", "services: {web: {image: four}}"),
            ("b/compose.yaml", "services: {web: {image: five}}"),
            ("c/volumes.yaml", "volumes: {data: {}}"),
        ] {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let options = ComposeArguments::default();
        for (paths, expected) in [
            ("a/compose.yaml", "shop one (skips)"),
            ("a/compose.yaml a/compose.override.yml", "shop one two"),
            ("a/compose.yaml a/deploy/prod.yaml c/volumes.yaml", "shop four (skips)"),
            (
                "a/compose.yaml b/compose.yaml a/compose.override.yml",
                "shop one two, b five",
            ),
            ("a/compose.yaml a/named.yaml", "shop one (skips), other three"),
            ("a", "shop one (skips), other three"),
        ] {
            let files: Vec<PathBuf> = paths.split(' ').map(|path| dir.path().join(path)).collect();
            let described = |project: &ComposeInputFile| {
                let model = project.document.load(&options).unwrap();
                let job = project
                    .document
                    .prepare(&model, &options, None, &Default::default())
                    .unwrap();
                let groups = job.job["TaskGroups"].as_array().unwrap().iter();
                let images: Vec<_> = groups
                    .filter_map(|group| group["Tasks"][0]["Config"]["image"].as_str())
                    .collect();
                let skips = job.warnings.concat().contains("compose.override.yml is not read");
                format!(
                    "{} {}{}",
                    model.name,
                    images.join(" "),
                    if skips { " (skips)" } else { "" }
                )
            };
            let projects = super::manifests(&files, None, &options).unwrap().compose;
            assert_eq!(
                Vec::from_iter(projects.iter().map(described)).join(", "),
                expected,
                "{paths}"
            );
        }
    }

    #[test]
    fn a_file_that_is_too_large_is_refused_by_its_size_and_an_endless_device_early() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(INPUT_BYTES_MAX + 1).unwrap();
        for (path, bytes_max) in [
            (file.path(), INPUT_BYTES_MAX),
            (Path::new("/dev/zero"), DEVICE_BYTES_MAX),
        ] {
            let message = read(path).unwrap_err().failure.message;
            assert!(
                message.ends_with(&format!("has more than {bytes_max} bytes")),
                "{message}"
            );
        }
    }

    #[test]
    fn a_compose_file_is_refused_by_its_size_for_deploy_and_for_apply() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(900 << 20).unwrap();
        let of_deploy = ComposeDocument::read(file.path()).unwrap_err();
        let of_apply = manifests(&[file.path().to_owned()], None).unwrap_err();
        for (error, bytes_max) in [(of_deploy, 1 << 20), (of_apply, INPUT_BYTES_MAX)] {
            let message = &error.failure.message;
            assert!(
                message.ends_with(&format!("has more than {bytes_max} bytes")),
                "{message}"
            );
            assert_eq!(error.code(), 2);
        }
    }

    #[test]
    fn nothing_is_returned_where_the_second_document_is_bad_and_the_place_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("two.yaml");
        std::fs::write(&path, "kind: A\nmetadata: {name: a}\n---\nkind: A\nmetadata: {}\n").unwrap();
        let error = manifests(std::slice::from_ref(&path), None).unwrap_err();
        assert_eq!(error.code(), 2);
        let message = &error.failure.message;
        assert!(message.contains("two.yaml, document 2, line 4"), "{message}");
    }

    #[test]
    fn a_namespace_is_given_only_to_resources_that_name_none() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("two.yaml");
        std::fs::write(
            &path,
            "kind: A\nmetadata: {name: a}\n---\nkind: A\nmetadata: {name: b, namespace: own}\n",
        )
        .unwrap();
        let resources = manifests(&[path], Some("given")).unwrap();
        let namespaces: Vec<&str> = resources.iter().map(|one| one.reference.namespace.as_str()).collect();
        assert_eq!(namespaces, ["given", "own"]);
    }

    #[test]
    fn a_unit_file_is_taken_as_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("web.service");
        let text = "# mine\n[Service]\nExecStart=/bin/true\n";
        std::fs::write(&path, text).unwrap();
        let resources = manifests(std::slice::from_ref(&path), Some("ignored")).unwrap();
        assert_eq!(
            (&*resources[0].reference.kind, &*resources[0].reference.name),
            ("Service", "web")
        );
        assert_eq!(document::to_unit_file(&resources[0]).unwrap().text, text);
        std::fs::write(&path, "no section\n").unwrap();
        assert_eq!(manifests(&[path], None).unwrap_err().code(), 2);
    }

    #[test]
    fn a_file_of_each_kind_in_utf_16_needs_its_mark() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("a.yaml", "kind: A\nmetadata: {name: a}\n"),
            ("a.service", "[Service]\nExecStart=/bin/true\n"),
            ("a.nomad", "job \"a\" {\n  type = \"batch\"\n}\n"),
        ] {
            let path = dir.path().join(name);
            let read_as = |bytes: &[u8]| {
                fs::write(&path, bytes).unwrap();
                manifests(std::slice::from_ref(&path), None).map(|resources| resources[0].content.clone())
            };
            let marked = format!("\u{feff}{text}");
            let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            assert_eq!(read_as(&wide).unwrap(), read_as(text.as_bytes()).unwrap(), "{name}");
            let unmarked = read_as(&wide[2..]).unwrap_err();
            let message = &unmarked.failure.message;
            assert!(message.contains("UTF-16 without a byte order mark"), "{message}");
        }
    }

    #[test]
    fn a_job_file_is_taken_as_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let text = "job \"web\" {\n  count = \"${var.count}\"\n}\n";
        let [named, other, ours] = ["web.nomad.hcl", "web.nomad", "ours.hcl"].map(|name| dir.path().join(name));
        std::fs::write(&named, text).unwrap();
        std::fs::write(&other, text).unwrap();
        std::fs::write(&ours, "resource \"Job\" \"ours\" {\n  spec = {}\n}\n").unwrap();
        let resources = manifests(&[named, other, ours], Some("prod")).unwrap();
        let names: Vec<String> = resources.iter().map(|one| one.reference.to_string()).collect();
        assert_eq!(names, ["Job prod/web", "Job prod/web", "Job prod/ours"]);
        assert_eq!(resources[0].content["spec"], text);
    }

    #[test]
    fn stdin_is_read_only_once() {
        let twice = [PathBuf::from("-"), PathBuf::from("-")];
        assert_eq!(manifests(&twice, None).unwrap_err().code(), 2);
    }

    #[test]
    fn only_an_error_that_a_template_causes_is_blamed_on_helm() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.yaml");
        let argo = "kind: Workflow\nspec: {args: [\"{{inputs.parameters.a}}\"]}\n";
        for (rest, expected) in [
            ("metadata: {generateName: a-}\n", "metadata.name is missing"),
            ("metadata: {name: a}\nb: c: d\n", "line 4"),
            ("metadata:\n  name: {{ .Release.Name }}\n", "a Helm template"),
            (
                "{{- if .Values.on }}\nmetadata: {name: a}\n{{- end }}\n",
                "a Helm template",
            ),
        ] {
            fs::write(&path, format!("{argo}{rest}")).unwrap();
            let error = manifests(std::slice::from_ref(&path), None).unwrap_err();
            let message = &error.failure.message;
            assert!(message.contains(expected), "{rest}: {message}");
        }
    }

    #[test]
    fn a_folder_stands_for_its_manifests_and_drop_ins_in_the_order_of_their_names() {
        let dir = tempfile::tempdir().unwrap();
        let folder = [dir.path().to_owned()];
        let write = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let is_refused = || {
            let error = manifests(&folder, None).unwrap_err();
            error.code() == 2 && error.failure.message.contains("has no resource files")
        };
        assert!(is_refused());
        for skipped in [".hidden.yaml", "notes.txt", "a.conf", "below/a.yaml"] {
            write(skipped, "not: [valid");
        }
        assert!(is_refused());

        write("z.yml", "kind: A\nmetadata: {name: z}\n");
        write("x.service.d/override.conf", "[Service]\nNice=5\n");
        write("x.service.d/.hidden.conf", "not valid");
        write("x.service", "[Service]\nExecStart=/bin/true\n");
        write("10.json", r#"{"kind": "A", "metadata": {"name": "ten"}}"#);
        write("b.nomad", "job \"b\" {}\n");
        let resources = manifests(&folder, None).unwrap();
        let names: Vec<&str> = resources.iter().map(|one| one.reference.name.as_str()).collect();
        assert_eq!(names, ["ten", "b", "x", "override.x.service", "z"]);
    }
}

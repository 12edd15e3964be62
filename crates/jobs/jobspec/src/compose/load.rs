//! Makes one tree of the files of a project: its override files, and those that `include` and `extends` name.
//!
//! Each document gets its variables and its paths before it is merged, because both depend on the file that it is in.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use revoada_core::resource::decode_text;
use revoada_scheduler::StringMap;
use serde_json::{Value, json};

use super::env_file::EnvFile;
use super::fields::{ComposeField, ComposeReport};
use super::files::{ComposeFiles, read_file};
use super::limits::{DEPTH_MAX, EXPANDED_BYTES_MAX};
use super::merge::{self, KeyPath};
use super::paths::{self, PathBase};
use super::{ComposeSource, variables};

/// A document with its context.
#[derive(Clone, Copy)]
struct DocumentScope<'a> {
    /// The name of its file.
    file: &'a str,
    /// The start of its messages: nothing for the project's first file, and otherwise the file's name.
    origin: &'a str,
    /// The document as it is written.
    written: &'a Value,
    /// See [`PathBase::folder`].
    folder: &'a str,
    variables: &'a StringMap,
}

impl<'a> DocumentScope<'a> {
    fn base(self) -> PathBase<'a> {
        PathBase {
            folder: self.folder,
            home: self.variables.get("HOME").map(String::as_str),
        }
    }
}

/// A document whose services no longer extend others.
struct PreparedDocument {
    tree: Value,
    /// The values that replace earlier ones, or delete them.
    tagged: Vec<KeyPath>,
}

/// The reader of one project. It reports problems, and goes on without the part that has them.
pub struct ProjectLoader<'a> {
    files: &'a dyn ComposeFiles,
    report: &'a ComposeReport,
    parsed: BTreeMap<String, Rc<ComposeSource>>,
    /// The includes and the extended services that lead to the present one.
    chain: Vec<String>,
    /// The size of all that was included or extended.
    bytes: usize,
}

impl<'a> ProjectLoader<'a> {
    pub const fn new(files: &'a dyn ComposeFiles, report: &'a ComposeReport) -> Self {
        Self {
            files,
            report,
            parsed: BTreeMap::new(),
            chain: Vec::new(),
            bytes: 0,
        }
    }

    /// Merges files in their order. Their paths start from `folder`.
    pub fn load(&mut self, sources: &[&ComposeSource], folder: &str, variables: &StringMap) -> Value {
        let mut tree = json!({});
        for (at, source) in sources.iter().enumerate() {
            let origin = match at == 0 && self.chain.is_empty() {
                true => String::new(),
                false => format!("{}: ", source.name),
            };
            for written in &source.documents {
                let scope = DocumentScope {
                    file: &source.name,
                    origin: &origin,
                    written,
                    folder,
                    variables,
                };
                self.add_document(&mut tree, scope);
            }
        }
        tree
    }

    fn field<'v>(&self, path: String, value: &'v Value) -> ComposeField<'v>
    where
        'a: 'v,
    {
        let report = self.report;
        ComposeField { path, value, report }
    }

    fn add_document(&mut self, project: &mut Value, scope: DocumentScope<'_>) {
        let PreparedDocument { mut tree, tagged } = self.prepare(scope.written.clone(), scope);
        let Some(fields) = tree.as_object_mut() else {
            return self.report.problem(scope.file, "must be a mapping");
        };
        let includes = fields.shift_remove("include").unwrap_or_default();
        for item in self.field(format!("{}include", scope.origin), &includes).items() {
            match self.include(&item, scope) {
                Ok(included) => merge::merge(project, included, &[]),
                Err(why) => item.refuse(why),
            }
        }
        for path in &tagged {
            merge::remove(project, path);
        }
        merge::merge(project, tree, &[]);
    }

    fn prepare(&mut self, mut tree: Value, scope: DocumentScope<'_>) -> PreparedDocument {
        let tagged = merge::take_tags(&mut tree);
        variables::substitute_all(&mut tree, scope.origin, scope.variables, self.report);
        scope.base().resolve_all(&mut tree);
        let services = tree.get_mut("services").and_then(Value::as_object_mut);
        for (name, service) in services.into_iter().flatten() {
            let extends = service.as_object_mut().and_then(|keys| keys.shift_remove("extends"));
            let Some(extends) = extends.filter(|extends| !extends.is_null()) else {
                continue;
            };
            let extends = self.field(format!("{}services.{name}.extends", scope.origin), &extends);
            match self.extended(&extends, scope) {
                Ok(mut base) => {
                    let own = ["services".to_owned(), name.clone()];
                    for path in tagged.iter().filter_map(|path| path.strip_prefix(&own)) {
                        merge::remove(&mut base, path);
                    }
                    merge::merge(&mut base, service.take(), &["services", name]);
                    *service = base;
                }
                Err(why) => extends.refuse(why),
            }
        }
        PreparedDocument { tree, tagged }
    }

    /// Returns the service that `extends` names.
    fn extended(&mut self, extends: &ComposeField<'_>, scope: DocumentScope<'_>) -> Result<Value, String> {
        let (name, file) = if extends.value.is_object() {
            let section = extends.section();
            (section.get("service").text(), section.get("file").text())
        } else {
            (extends.text(), None)
        };
        let name = name.ok_or("needs the name of a service")?;
        let Some(file) = file else {
            return self.service(name, scope);
        };
        let source = self.source(file)?;
        let mut documents = source.documents.iter();
        let written = documents.rfind(|document| document["services"].get(name).is_some());
        let scope = DocumentScope {
            file,
            origin: &format!("{file}: "),
            written: written.unwrap_or(&Value::Null),
            folder: &self.folder_of(file),
            variables: scope.variables,
        };
        self.service(name, scope)
    }

    fn service(&mut self, name: &str, scope: DocumentScope<'_>) -> Result<Value, String> {
        let written = scope.written["services"].get(name);
        let written = written.ok_or_else(|| format!("{} has no service {name:?}", scope.file))?;
        self.enter(format!("{name} of {}", scope.file))?;
        let mut prepared = self.prepare(json!({"services": {name: written}}), scope);
        self.leave(prepared.tree["services"][name].take())
    }

    /// Returns the project that an item of `include` names.
    fn include(&mut self, item: &ComposeField<'_>, scope: DocumentScope<'_>) -> Result<Value, String> {
        let resolve = |path: &str| match paths::is_remote(path) {
            true => Err(format!("{path} is not a local file: download it, and include the copy")),
            false => Ok(scope.base().resolve(path)),
        };
        let (files, folder, env_files) = if item.value.is_object() {
            let section = item.section();
            let folder = section.get("project_directory").text();
            (section.get("path").texts(), folder, section.get("env_file").texts())
        } else {
            (item.texts(), None, Vec::new())
        };
        let files = files.into_iter().map(resolve).collect::<Result<Vec<_>, _>>()?;
        let first = files.first().ok_or("needs the path of a file")?;
        let folder = match folder {
            Some(folder) => paths::base_folder(self.files.folder(), Path::new(&resolve(folder)?)),
            None => self.folder_of(first),
        };
        let mut variables = StringMap::new();
        let mut read = |path: &str, is_required| {
            let file = EnvFile {
                files: self.files,
                path,
                report: self.report,
            };
            file.read_for_project(is_required, scope.variables, &mut variables);
        };
        if env_files.is_empty() {
            let folder = &folder;
            read(&PathBase { folder, home: None }.resolve(".env"), false);
        }
        for path in env_files.into_iter().filter(|path| *path != "/dev/null") {
            read(&resolve(path)?, true);
        }
        variables.retain(|name, _| !scope.variables.contains_key(name));
        let own = variables.clone();
        variables.extend(scope.variables.clone());
        let sources = files.iter().map(|file| self.source(file));
        let sources = sources.collect::<Result<Vec<_>, _>>()?;
        self.enter(first.trim_start_matches("./").to_owned())?;
        let mut project = self.load(&Vec::from_iter(sources.iter().map(Rc::as_ref)), &folder, &variables);
        complete_included(&mut project, &folder, &own);
        self.leave(project)
    }

    fn folder_of(&self, file: &str) -> String {
        paths::base_folder(self.files.folder(), Path::new(file).parent().unwrap_or(Path::new("")))
    }

    fn source(&mut self, path: &str) -> Result<Rc<ComposeSource>, String> {
        if let Some(source) = self.parsed.get(path) {
            return Ok(Rc::clone(source));
        }
        let bytes = read_file(self.files, path)?.ok_or_else(|| format!("{path} does not exist"))?;
        self.spend(bytes.len())?;
        let text = decode_text(&bytes).map_err(|error| format!("cannot read {path}: {error}"))?;
        let source = Rc::new(ComposeSource::parse(path, &text).map_err(|invalid| invalid.problems.concat())?);
        self.parsed.insert(path.to_owned(), Rc::clone(&source));
        Ok(source)
    }

    fn enter(&mut self, link: String) -> Result<(), String> {
        if let Some(at) = self.chain.iter().position(|earlier| *earlier == link) {
            return Err(format!("forms a cycle: {}, {link}", self.chain[at..].join(", ")));
        }
        if self.chain.len() >= DEPTH_MAX {
            return Err(format!("include and extends are nested more than {DEPTH_MAX} deep"));
        }
        // Small files can include each other very often.
        self.spend(1 << 10)?;
        self.chain.push(link);
        Ok(())
    }

    fn leave(&mut self, result: Value) -> Result<Value, String> {
        self.chain.pop();
        self.spend(result.to_string().len()).map(|()| result)
    }

    fn spend(&mut self, bytes: usize) -> Result<(), String> {
        self.bytes += bytes;
        match self.bytes > EXPANDED_BYTES_MAX {
            true => Err(format!(
                "include and extends expand to more than {EXPANDED_BYTES_MAX} bytes"
            )),
            false => Ok(()),
        }
    }
}

/// Writes into an included project the defaults that depend on its folder, and on the variables that only it has.
fn complete_included(project: &mut Value, folder: &str, own: &StringMap) {
    if let Some(fields) = project.as_object_mut() {
        fields.shift_remove("name");
    }
    for service in paths::members(project.get_mut("services")) {
        if let Some(Value::Object(build)) = service.get_mut("build").filter(|_| !folder.is_empty()) {
            build.entry("context").or_insert_with(|| folder.into());
        }
        for pointer in ["/environment", "/build/args"] {
            match service.pointer_mut(pointer) {
                Some(Value::Object(pairs)) => {
                    for (name, value) in pairs.iter_mut().filter(|(_, value)| value.is_null()) {
                        *value = own.get(name).cloned().into();
                    }
                }
                list => {
                    for item in paths::items(list) {
                        if let Some((name, value)) = item.as_str().and_then(|name| own.get_key_value(name)) {
                            *item = format!("{name}={value}").into();
                        }
                    }
                }
            }
        }
    }
    for kind in ["configs", "secrets"] {
        for definition in paths::members(project.get_mut(kind)) {
            if let Some(value) = definition["environment"].as_str().and_then(|name| own.get(name)) {
                definition["environment"] = Value::Null;
                definition["content"] = value.as_str().into();
            }
        }
    }
}

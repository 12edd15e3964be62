//! Makes the paths of a Compose document relative to the project's folder.
//!
//! An included or extended file names its neighbours. Its paths stay relative, because an absolute path is one of the node.

use std::path::{Component, Path};

use serde_json::Value;

use super::folders::RelativePath;

/// The folder from which the paths of a document start.
#[derive(Clone, Copy)]
pub struct PathBase<'a> {
    /// Relative to the project's folder; empty for that folder itself.
    pub folder: &'a str,
    /// The value of `~`.
    pub home: Option<&'a str>,
}

impl PathBase<'_> {
    /// Returns a path of the document as a path of the project.
    pub fn resolve(self, path: &str) -> String {
        match (path.strip_prefix('~'), self.home) {
            (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => format!("{home}{rest}"),
            _ if self.folder.is_empty() || path.is_empty() || path.starts_with('/') => path.to_owned(),
            _ => RelativePath::new(&format!("{}/{path}", self.folder)).to_string(),
        }
    }

    /// Resolves all paths of a document, except those of `include`.
    pub fn resolve_all(self, document: &mut Value) {
        for service in members(document.get_mut("services")) {
            for file in items(service.get_mut("env_file")) {
                match file {
                    Value::Object(fields) => self.resolve_file(fields.get_mut("path")),
                    file => self.resolve_file(Some(file)),
                }
            }
            for file in items(service.get_mut("label_file")) {
                self.resolve_file(Some(file));
            }
            for volume in items(service.get_mut("volumes")) {
                self.resolve_bind(volume);
            }
            self.resolve_file(service.pointer_mut("/extends/file"));
            if let Some(build) = service.get_mut("build") {
                self.resolve_build(build);
            }
        }
        for kind in ["configs", "secrets"] {
            for definition in members(document.get_mut(kind)) {
                self.resolve_file(definition.get_mut("file"));
            }
        }
    }

    fn resolve_file(self, path: Option<&mut Value>) {
        if let Some(Value::String(path)) = path {
            *path = self.resolve(path);
        }
    }

    /// Resolves a relative source. One with `~` is a path of the node.
    fn resolve_bind(self, volume: &mut Value) {
        if let Value::String(text) = volume {
            if let Some((source, rest)) = text.split_once(':').filter(|_| text.starts_with('.')) {
                *text = format!("{}:{rest}", self.resolve(source));
            }
        } else if volume["type"] == "bind" && volume["source"].as_str().is_some_and(|path| !path.starts_with('~')) {
            self.resolve_file(volume.get_mut("source"));
        }
    }

    fn resolve_build(self, build: &mut Value) {
        let resolve = |context: &str| match is_remote(context) || context.starts_with("service:") {
            true => context.to_owned(),
            false => self.resolve(context),
        };
        let resolve_value = |context: &mut Value| {
            if let Value::String(context) = context {
                *context = resolve(context);
            }
        };
        resolve_value(build);
        build.get_mut("context").into_iter().for_each(resolve_value);
        match build.get_mut("additional_contexts") {
            Some(Value::Object(contexts)) => contexts.values_mut().for_each(resolve_value),
            contexts => {
                for item in items(contexts) {
                    if let Some((name, context)) = item.as_str().and_then(|text| text.split_once('=')) {
                        *item = format!("{name}={}", resolve(context)).into();
                    }
                }
            }
        }
    }
}

/// Returns true for the address of a repository or an image.
pub fn is_remote(path: &str) -> bool {
    path.contains("://") || path.starts_with("git@") || path.starts_with("github.com/")
}

/// Returns a folder as a [`PathBase::folder`]. `project` is the absolute path of the project's folder.
pub fn base_folder(project: &Path, folder: &Path) -> String {
    let mut relative = folder.to_owned();
    if folder.is_absolute() {
        let pairs = project.components().zip(folder.components());
        let common = pairs.take_while(|(ours, theirs)| ours == theirs).count();
        let up = project.components().skip(common).map(|_| Component::ParentDir);
        relative = up.chain(folder.components().skip(common)).collect();
    }
    let text = RelativePath::new(&relative.to_string_lossy()).to_string();
    if text == "." { String::new() } else { text }
}

/// Returns the values of a mapping.
pub fn members(mapping: Option<&mut Value>) -> impl Iterator<Item = &mut Value> {
    let fields = mapping.and_then(Value::as_object_mut);
    fields.into_iter().flat_map(|fields| fields.values_mut())
}

/// Returns the items of a list; any other value is a list of one.
pub fn items(list: Option<&mut Value>) -> &mut [Value] {
    match list {
        None => &mut [],
        Some(Value::Array(items)) => items,
        Some(one) => std::slice::from_mut(one),
    }
}

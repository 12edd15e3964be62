//! The files that a task gets from its templates and from its dispatch.
//!
//! Rendering is a function of the task and the node's assignment, so the agent renders again whenever that changes, and acts
//! on the files that differ. A file is rewritten in place, because a container's bind mount of a single file keeps its inode.
//! Rejected: a rename, which is atomic, and which such a container never sees.

mod env_file;
mod sources;
mod task_functions;
#[cfg(test)]
mod tests;

use std::fs::{File, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path};

use base64::Engine as _;
use revoada_go_template::{GoTemplate, TEMPLATE_BYTES_MAX, TemplateError};
use revoada_scheduler::{NodeAssignment, StringMap, TaskTemplate};

use self::sources::TemplateSources;
use crate::confined::ConfinedFolder;
use crate::driver::TaskSetupError;
use crate::task::TaskContext;

/// The default mode of a rendered file.
const DEFAULT_MODE: u32 = 0o644;
/// The digest for a file whose text is unknown.
const NO_DIGEST: blake3::Hash = blake3::Hash::from_bytes([0; blake3::OUT_LEN]);

/// The result of rendering a task's templates.
#[derive(Debug, Clone)]
pub(crate) enum RenderedTemplates {
    /// These variables or keys do not exist yet, and nothing was written.
    Missing(Vec<String>),
    /// All files are written.
    Written {
        /// The positions of the templates whose files had other contents, or did not exist.
        changed: Vec<usize>,
        /// The variables of those with `env = true`.
        env: StringMap,
    },
}

/// What tells a file that its task has edited from one that is out of date.
#[derive(Debug, Clone, Default)]
pub(crate) struct TemplateHistory {
    /// The digests of the templates' last texts, as far as this agent has rendered them.
    pub digests: Vec<blake3::Hash>,
    /// The task has run, so the files of constant templates were written, perhaps by an earlier agent.
    pub has_run: bool,
}

/// The mode and the owner of a file.
#[derive(Clone, Copy)]
struct FileAccess {
    mode: u32,
    uid: Option<u32>,
    gid: Option<u32>,
}

fn invalid(template: &TaskTemplate, reason: &str) -> TaskSetupError {
    TaskSetupError {
        message: format!("Template failed: {:?}: {reason}", template.dest_path),
        is_recoverable: false,
    }
}

fn unwritten(what: &str, path: &str, error: &io::Error) -> TaskSetupError {
    TaskSetupError {
        message: format!("{what} failed: cannot write {path:?}: {error}"),
        is_recoverable: error.kind() != io::ErrorKind::PermissionDenied,
    }
}

/// Renders a task's templates, and writes the files that differ. It blocks. A file stays as it is while its text is the
/// same as in `history`, because the task may have edited it. `history` follows the files, also after an error.
pub(crate) fn render(
    task: &TaskContext,
    assignment: &NodeAssignment,
    history: &mut TemplateHistory,
) -> Result<RenderedTemplates, TaskSetupError> {
    let sources = TemplateSources::new(task, assignment);
    let (mut files, mut env) = (Vec::new(), StringMap::new());
    for template in &task.spec.templates {
        let access = access_of(template).map_err(|reason| invalid(template, &reason))?;
        let text = text_of(task, template, &sources).map_err(|reason| invalid(template, &reason))?;
        let is_constant = !sources.is_read.take() && !template.embedded_tmpl.is_empty();
        files.push((template, text, access, is_constant));
    }
    let missing = sources.missing.take();
    if !missing.is_empty() {
        return Ok(RenderedTemplates::Missing(missing.into_iter().collect()));
    }
    for (template, text, ..) in files.iter().filter(|file| file.0.envvars) {
        let parsed = env_file::parse(text);
        env.extend(parsed.map_err(|reason| invalid(template, &format!("error parsing env template: {reason}")))?);
    }
    let paths: Vec<_> = files
        .iter()
        .map(|file| task.path_in_allocation(&file.0.dest_path))
        .collect();
    let known = &mut history.digests;
    known.resize(files.len(), NO_DIGEST);
    let mut changed = Vec::new();
    for (position, (template, text, access, is_constant)) in files.iter().enumerate() {
        // Two templates that overwrite each other would change the file, and restart the task, at each rendering.
        if paths[..position].contains(&paths[position]) {
            return Err(invalid(template, "another template has the same destination"));
        }
        let digest = blake3::hash(text.as_bytes());
        if known[position] == digest {
            continue;
        }
        let (path, text) = (&paths[position], text.as_bytes());
        let written = match is_constant {
            true => write_constant(task, path, text, *access, history.has_run),
            false => write(task, path, text, *access).map(|file| file.is_some()),
        };
        known[position] = if written.is_ok() { digest } else { NO_DIGEST };
        if written.map_err(|error| unwritten("Template", &template.dest_path, &error))? {
            changed.push(position);
        }
    }
    Ok(RenderedTemplates::Written { changed, env })
}

fn access_of(template: &TaskTemplate) -> Result<FileAccess, String> {
    let mode = match template.perms.as_str() {
        "" => Some(DEFAULT_MODE),
        perms => u32::from_str_radix(perms, 8).ok().filter(|mode| *mode <= 0o777),
    };
    let perms = &template.perms;
    Ok(FileAccess {
        mode: mode.ok_or_else(|| format!("perms {perms:?} must be octal and at most 777, without setuid or setgid"))?,
        uid: template.uid,
        gid: template.gid,
    })
}

/// Returns the result of a template, which means nothing once something is missing.
fn text_of(task: &TaskContext, template: &TaskTemplate, sources: &TemplateSources<'_>) -> Result<String, String> {
    let source = match template.source_path.as_str() {
        path if path.is_empty() || !template.embedded_tmpl.is_empty() => template.embedded_tmpl.clone(),
        path => read_source(task, path).map_err(|error| {
            format!(
                "cannot read source {path:?}: {error}; a source is a file in the task's folder, such as an artifact"
            )
        })?,
    };
    let parsed = parse(template, &source).map_err(|error| error.to_string())?;
    match parsed.render(sources, template.err_missing_key) {
        // The error may come from the gap that a missing value left.
        Err(_) if !sources.missing.borrow().is_empty() => Ok(String::new()),
        result => result.map_err(|error| error.to_string()),
    }
}

/// Returns the text of a template that reads no variable and no service.
pub(crate) fn constant_text(task: &TaskContext, template: &TaskTemplate) -> Option<String> {
    let nothing = NodeAssignment::default();
    let sources = TemplateSources::new(task, &nothing);
    text_of(task, template, &sources).ok()
}

fn parse<'a>(template: &TaskTemplate, source: &'a str) -> Result<GoTemplate<'a>, TemplateError> {
    let left = Some(template.left_delim.as_str()).filter(|left| !left.is_empty());
    let right = Some(template.right_delim.as_str()).filter(|right| !right.is_empty());
    GoTemplate::parse(
        source,
        left.unwrap_or("{{"),
        right.unwrap_or("}}"),
        task_functions::look_up,
    )
}

/// Describes the first mistake in the text that a job has for a template, such as an unknown function.
pub(crate) fn syntax_error(template: &TaskTemplate) -> Option<String> {
    let error = parse(template, &template.embedded_tmpl).err()?;
    Some(format!("the template {:?}, {error}", template.dest_path))
}

fn read_source(task: &TaskContext, path: &str) -> io::Result<String> {
    let file = ConfinedFolder::open(&task.of.folder)?
        .find(&task.path_in_allocation(path))?
        .read()?;
    let mut text = String::new();
    file.take(TEMPLATE_BYTES_MAX as u64 + 1).read_to_string(&mut text)?;
    if text.len() > TEMPLATE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it is larger than {} MiB",
            TEMPLATE_BYTES_MAX >> 20
        )));
    }
    Ok(text)
}

/// Writes the file of a template that always has the same text. Once the task has run, it only writes a missing file again,
/// and that is no change to act on. Returns true for a change.
fn write_constant(
    task: &TaskContext,
    path: &Path,
    contents: &[u8],
    access: FileAccess,
    has_run: bool,
) -> io::Result<bool> {
    if has_run && ConfinedFolder::open(&task.of.folder)?.place(path)?.stat().is_ok() {
        return Ok(false);
    }
    let Some(file) = write(task, path, contents, access)? else {
        return Ok(false);
    };
    // A file that a power loss has cut short would count as edited.
    file.sync_data()?;
    Ok(!has_run)
}

/// Writes a file in the allocation's folder, and returns it; none if it had these contents.
fn write(task: &TaskContext, path: &Path, contents: &[u8], access: FileAccess) -> io::Result<Option<File>> {
    let entry = ConfinedFolder::open(&task.of.folder)?.place(path)?;
    if let Ok(file) = entry.read() {
        let mut old = Vec::new();
        (&file).take(contents.len() as u64 + 1).read_to_end(&mut old)?;
        if old == contents {
            return Ok(None);
        }
        // A node that is not root cannot open a file with `perms = "444"` for writing.
        let metadata = file.metadata()?;
        if metadata.nlink() == 1 && metadata.mode() & 0o200 == 0 {
            drop(file.set_permissions(Permissions::from_mode(metadata.mode() & 0o777 | 0o200)));
        }
    }
    let (file, is_new) = match entry.edit() {
        Some(file) => (file, false),
        None => (entry.create()?, true),
    };
    let fill = || {
        std::os::unix::fs::fchown(&file, access.uid, access.gid)?;
        file.set_permissions(Permissions::from_mode(access.mode))?;
        file.write_all_at(contents, 0)?;
        file.set_len(contents.len() as u64)
    };
    fill().map(|()| Some(file)).inspect_err(|_| {
        if is_new {
            drop(entry.remove());
        }
    })
}

/// Writes the payload of a dispatch, if the task asks for it. It blocks.
pub(crate) fn write_payload(task: &TaskContext) -> Result<(), TaskSetupError> {
    let Some(wanted) = task
        .spec
        .dispatch_payload
        .as_ref()
        .filter(|wanted| !wanted.file.is_empty())
    else {
        return Ok(());
    };
    if task.of.version.payload.is_empty() {
        return Ok(());
    }
    let written = || {
        let payload = base64::engine::general_purpose::STANDARD.decode(&task.of.version.payload);
        let mut path = Path::new(&task.spec.name).join("local");
        path.extend(
            Path::new(&wanted.file)
                .components()
                .filter(|part| *part != Component::RootDir),
        );
        let access = FileAccess {
            mode: DEFAULT_MODE,
            uid: None,
            gid: None,
        };
        write(task, &path, &payload.map_err(io::Error::other)?, access)
    };
    written()
        .map(drop)
        .map_err(|error| unwritten("Dispatch payload", &wanted.file, &error))
}

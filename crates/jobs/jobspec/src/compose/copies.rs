//! The private copy of a relative bind mount.
//!
//! Text files become templates without actions. All else is in the `bind_options` of the mount:
//! `files` has the other files and the folders, and `chown` gives the copy to the container's user.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Map, Value, json};

use super::files::ComposeEntry;
use super::literal;
use super::modes::is_private;

/// The mode with which a node creates the folders above a template.
const FOLDER_MODE: u32 = 0o755;

/// A file or a folder on its way into a job.
#[derive(Clone, Copy)]
pub struct ShippedEntry<'a> {
    /// Its path on this machine.
    pub source: &'a str,
    /// Its path inside the mount: empty, or with a slash at its start.
    pub below: &'a str,
    pub found: &'a ComposeEntry,
}

/// A copy that is being collected.
pub struct BindCopy<'a> {
    /// Its path in the task's folder.
    place: &'a str,
    pub templates: Vec<Value>,
    files: Vec<Value>,
    /// Only its owner can read some part of it.
    is_private: bool,
}

impl<'a> BindCopy<'a> {
    pub const fn new(place: &'a str) -> Self {
        Self {
            place,
            templates: Vec::new(),
            files: Vec::new(),
            is_private: false,
        }
    }

    /// Adds a file or a folder.
    pub fn add(&mut self, entry: ShippedEntry<'_>) {
        let ShippedEntry { below, found, .. } = entry;
        let path = literal(below.trim_start_matches('/'));
        match found {
            ComposeEntry::Missing => {}
            ComposeEntry::Folder { names, mode } => {
                self.is_private |= mode & 0o005 != 0o005;
                if names.is_empty() || *mode != FOLDER_MODE {
                    self.files.push(json!({"path": path, "folder": true, "mode": mode}));
                }
            }
            ComposeEntry::File { bytes, mode } => {
                let text = std::str::from_utf8(bytes).ok();
                self.is_private |= is_private(*mode);
                let mode = mode | 0o400;
                match text {
                    Some(text) => {
                        let destination = format!("{}{below}", self.place);
                        self.templates.push(literal_template(text, &destination, mode));
                    }
                    None => (self.files).push(json!({"path": path, "base64": BASE64.encode(bytes), "mode": mode})),
                }
            }
        }
    }

    pub fn has_files(&self) -> bool {
        !self.templates.is_empty() || self.files.iter().any(|file| file["folder"] != true)
    }

    /// Returns its `mount` block.
    pub fn mount(&self, target: &str, read_only: bool) -> Value {
        let mut mount = json!({"type": "bind", "source": self.place, "target": literal(target), "readonly": read_only});
        let mut options = Map::new();
        if !self.files.is_empty() {
            options.insert("files".to_owned(), self.files.clone().into());
        }
        if self.is_private {
            options.insert("chown".to_owned(), true.into());
        }
        if !options.is_empty() {
            mount["bind_options"] = json!([options]);
        }
        mount
    }
}

pub fn template(text: &str, destination: &str, mode: u32) -> Value {
    json!({"EmbeddedTmpl": text, "DestPath": literal(destination), "Perms": format!("{mode:04o}"), "Splay": 0})
}

/// Returns a template that renders to exactly this text, and is not much larger than its base64.
pub fn literal_template(text: &str, destination: &str, mode: u32) -> Value {
    // JSON spells a quote with two bytes, and a control character with up to six.
    if Value::from(text).to_string().len() > text.len() * 4 / 3 + 64 {
        let action = format!("{{{{ base64Decode \"{}\" }}}}", BASE64.encode(text));
        return template(&action, destination, mode);
    }
    // A template cannot be empty.
    let mut template = template(if text.is_empty() { "{{ \"\" }}" } else { text }, destination, mode);
    if text.contains("{{") {
        // A text does not contain its own digest.
        template["LeftDelim"] = format!("<{}", &blake3::hash(text.as_bytes()).to_hex()[..32]).into();
        template["RightDelim"] = ">".into();
    }
    template
}

//! `driver_opts` of a volume, with which it is a path of the node or a network share, and no volume of the cluster.
//!
//! No message repeats `o`, which may have a password.

use revoada_scheduler::{SHARE_MOUNT, SHARE_OPTIONS, SHARE_TYPES};
use serde_json::{Value, json};

use super::fields::ComposeField;
use super::literal;

/// The options of a bind that a mount of a host path has too.
const PROPAGATIONS: [&str; 6] = ["private", "rprivate", "shared", "rshared", "slave", "rslave"];

/// The storage that `driver_opts` name.
#[derive(Clone, Copy)]
pub struct VolumeDevice<'a> {
    /// The file system of a share; none for a path of the node.
    pub share_type: Option<&'a str>,
    /// The path, or the address of the share.
    pub device: &'a str,
    /// The options of the mount, separated by commas.
    options: &'a str,
}

impl<'a> VolumeDevice<'a> {
    /// Reads `driver_opts`. Returns none if they are empty or refused.
    pub fn read(field: &ComposeField<'a>) -> Option<Self> {
        if field.entries().is_empty() {
            return None;
        }
        let section = field.section();
        let [kind, device, options] = ["type", "device", "o"].map(|key| section.get(key));
        section.refuse("size", "");
        let mut new = Self {
            share_type: kind.text().filter(|kind| SHARE_TYPES.contains(kind)),
            device: "",
            options: options.text().unwrap_or_default(),
        };
        let is_bind = new.words().any(|word| matches!(word, "bind" | "rbind"));
        let is_supported = match is_bind {
            true => matches!(kind.text(), Some("none" | "bind")),
            false => new.share_type.is_some(),
        };
        if !is_supported {
            field.refuse(format!(
                "is supported only with `type: none, o: bind`, and with the types {}; mount other storage on the nodes, and \
                 use its absolute path",
                SHARE_TYPES.join(", ")
            ));
            return None;
        }
        new.device = device.required()?;
        if is_bind {
            new.check_bind(&device, &options);
        }
        Some(new)
    }

    fn check_bind(self, device: &ComposeField<'_>, options: &ComposeField<'_>) {
        if !self.device.starts_with(['/', '~']) {
            device.refuse(
                "must be an absolute path of the nodes; a service can mount a relative folder itself, as ./data:/data",
            );
        }
        for word in self.words().filter(|word| !PROPAGATIONS.contains(word)) {
            match word.split('=').next().unwrap_or_default() {
                // The kernel ignores an owner for a bind.
                "" | "bind" | "rbind" | "defaults" | "ro" | "rw" | "uid" | "gid" => {}
                name => options.refuse(format!("the option {name:?} is not supported for a bind")),
            }
        }
    }

    fn words(self) -> impl DoubleEndedIterator<Item = &'a str> {
        self.options.split(',').map(str::trim)
    }

    /// Returns true if no service may write to it.
    pub fn is_read_only(self) -> bool {
        self.words().rfind(|word| matches!(*word, "ro" | "rw")) == Some("ro")
    }

    /// Returns the propagation of a bind.
    pub fn propagation(self) -> Option<&'a str> {
        self.words().rfind(|word| PROPAGATIONS.contains(word))
    }

    /// Returns the `mount` block of a share, which is the volume `name`.
    pub fn share_mount(self, name: &str, target: &str, read_only: bool, no_copy: bool) -> Value {
        let mut options = json!({"name": literal(name), "type": self.share_type, "o": literal(self.options)});
        if no_copy {
            options["no_copy"] = true.into();
        }
        json!({
            "type": SHARE_MOUNT, "source": literal(self.device), "target": literal(target), "readonly": read_only,
            SHARE_OPTIONS: [options],
        })
    }
}

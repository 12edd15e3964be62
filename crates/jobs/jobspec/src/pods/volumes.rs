//! The volumes of a Pod, as mounts and templates of each container that uses them.

use revoada_core::quantity;
use revoada_scheduler::MemoryVolume;
use serde_json::{Value, json};

use super::environment::PodTextPart;
use super::mirrors::is_mirrored;
use super::reader::{PodDataSource, PodReader, is_label};
use crate::admission::{is_zero, items, text};

/// The most volumes of a Pod, and the most mounts of a container.
const VOLUMES_MAX: usize = 128;

/// The mounts of a container, in the driver's two notations, and the files in them.
#[derive(Default)]
pub(super) struct PodMounts {
    /// Items of `volumes`, whose source the driver creates.
    pub volumes: Vec<String>,
    /// `mount` blocks.
    pub blocks: Vec<Value>,
    pub templates: Vec<Value>,
    /// The volumes among `volumes` that are in memory.
    pub in_memory: Vec<MemoryVolume>,
}

/// Returns true for a path that the driver reads as it is written, and that has no `..`.
fn is_plain_path(path: &str) -> bool {
    path.len() <= 1_024
        && !path.contains(|c: char| c == ':' || c.is_control())
        && !path.contains("${")
        && !path.split('/').any(|part| part == "..")
}

fn is_relative_path(path: &str) -> bool {
    is_plain_path(path) && !path.starts_with('/')
}

impl<'a> PodReader<'a> {
    pub(super) fn check_volumes(&mut self) {
        let volumes = items(&self.pod["volumes"]);
        if volumes
            .len()
            .max(items(&self.resource["spec"]["volumeClaimTemplates"]).len())
            > VOLUMES_MAX
        {
            return self.refuse("volumes", format_args!("has more than {VOLUMES_MAX} items"));
        }
        for (at, volume) in volumes.iter().enumerate() {
            let path = self.at(&format!("volumes[{at}]"));
            let kinds = "name:text emptyDir:map hostPath:map configMap:map secret:map persistentVolumeClaim:map";
            self.fields(volume, &path, kinds);
            let sources = volume
                .as_object()
                .map_or(0, |fields| fields.values().filter(|field| field.is_object()).count());
            self.found
                .require(sources <= 1, format_args!("{path} has more than one source"));
            let medium = &volume["emptyDir"]["medium"];
            self.found.require(
                is_zero(medium) || medium == "Memory",
                format_args!("{path}.emptyDir.medium {medium} is not supported by revoada; write Memory, or remove it"),
            );
            let of_empty_dir = match medium == "Memory" {
                true => "medium:text sizeLimit:text",
                false => "medium:text ~sizeLimit",
            };
            for (kind, known) in [
                ("emptyDir", of_empty_dir),
                ("hostPath", "path:text type:text"),
                ("configMap", "name:text items:list defaultMode:number optional:flag"),
                ("secret", "secretName:text items:list defaultMode:number optional:flag"),
                ("persistentVolumeClaim", "claimName:text readOnly:flag"),
            ] {
                self.fields(&volume[kind], &format!("{path}.{kind}"), known);
                self.warn_of_others_in(&volume[kind]["items"], &format!("{path}.{kind}.items"), "key path mode");
            }
        }
        for (at, claim) in items(&self.resource["spec"]["volumeClaimTemplates"]).iter().enumerate() {
            let path = format!("spec.volumeClaimTemplates[{at}].spec");
            let known = match is_mirrored(claim) {
                true => "accessModes:list volumeMode:text resources:map storageClassName:text",
                false => "accessModes:list volumeMode:text ~resources ~storageClassName",
            };
            self.fields(&claim["spec"], &path, known);
            if items(&claim["spec"]["accessModes"])
                .iter()
                .any(|mode| mode != "ReadWriteOnce")
            {
                self.found.warn(format_args!(
                    "{path}.accessModes has no effect: a volume is on one node, where any Pod can write to it"
                ));
            }
            self.found.require(
                claim["spec"]["volumeMode"] != "Block",
                format_args!("{path}.volumeMode Block is not supported by revoada"),
            );
        }
    }

    /// Reads the `volumeMounts` of a container.
    pub(super) fn mounts(&mut self, container: &Value, path: &str) -> PodMounts {
        let mut mounts = PodMounts::default();
        let list = items(&container["volumeMounts"]);
        if list.len() > VOLUMES_MAX {
            self.refuse(path, format_args!("has more than {VOLUMES_MAX} volumeMounts"));
            return mounts;
        }
        for (at, mount) in list.iter().enumerate() {
            let field = format!("{path}.volumeMounts[{at}]");
            self.fields(
                mount,
                &self.at(&field),
                "name:text mountPath:text subPath:text readOnly:flag mountPropagation:text",
            );
            let target = text(&mount["mountPath"]);
            if !(target.starts_with('/') && is_plain_path(target) && is_relative_path(text(&mount["subPath"]))) {
                self.refuse(
                    &field,
                    format_args!(
                        "needs an absolute mountPath and a relative subPath, without \"..\", \":\" and \"${{\""
                    ),
                );
            } else if !matches!(text(&mount["mountPropagation"]), "" | "None")
                && self.volume(mount)["hostPath"].is_null()
            {
                self.refuse(&field, format_args!("has mountPropagation, which needs a hostPath"));
            } else if let Err(reason) = self.add_mount(mount, &field, &mut mounts) {
                self.refuse(&field, format_args!("{reason}"));
            }
        }
        mounts
    }

    fn add_mount(&mut self, mount: &Value, field: &str, mounts: &mut PodMounts) -> Result<(), &'static str> {
        let (name, target, below) = (text(&mount["name"]), text(&mount["mountPath"]), text(&mount["subPath"]));
        let (volume, mut is_read_only) = (self.volume(mount), mount["readOnly"] == true);
        let mut claims = items(&self.resource["spec"]["volumeClaimTemplates"])
            .iter()
            .take(VOLUMES_MAX);
        let template = claims.find(|claim| claim["metadata"]["name"] == name);
        let is_template = template.is_some();
        if !is_label(name) || (volume.is_null() && !is_template) {
            return Err("does not refer to a volume of the Pod");
        }
        let claim = &volume["persistentVolumeClaim"];
        let joined = |folder: &str| {
            if below.is_empty() {
                folder.to_owned()
            } else {
                format!("{folder}/{below}")
            }
        };
        if is_template || claim.is_object() {
            let source = match text(&claim["claimName"]) {
                _ if is_template => format!("{name}-{}-${{NOMAD_ALLOC_INDEX}}", self.name),
                claim if claim.split('.').all(is_label) => claim.to_owned(),
                _ => return Err("has a volume whose claimName is not a DNS name"),
            };
            self.has_data = true;
            let document = template.unwrap_or_else(|| self.claim(&source));
            if let Some(reason) = super::protections::unmet_access_mode(document) {
                self.refuse(field, format_args!("mounts the claim of {name:?}: {reason}"));
            }
            self.add_mirror(&source, document);
            is_read_only |= claim["readOnly"] == true;
            if !is_read_only && !self.pod["securityContext"]["fsGroup"].is_null() {
                self.warn(
                    "securityContext.fsGroup",
                    "adds the group to the containers, but does not change the group of a claim's files",
                );
            }
            let mut block = json!({"type": "volume", "source": source, "target": target, "readonly": is_read_only});
            let subpath = Vec::from_iter(below.split('/').filter(|name| !matches!(*name, "" | "."))).join("/");
            if !subpath.is_empty() {
                block["volume_options"] = json!([{"subpath": subpath}]);
            }
            mounts.blocks.push(block);
            return Ok(());
        }
        if volume["hostPath"].is_object() {
            self.has_data |= !is_read_only;
            mounts.blocks.push(host_mount(
                &volume["hostPath"],
                &joined(text(&volume["hostPath"]["path"])),
                mount,
            )?);
            return Ok(());
        }
        if volume["emptyDir"]["medium"] == "Memory" && !mounts.in_memory.iter().any(|known| known.name == name) {
            let size_bytes = match &volume["emptyDir"]["sizeLimit"] {
                Value::Null => 0,
                limit => {
                    quantity::whole(limit).ok_or("has an emptyDir whose sizeLimit is not a quantity such as 64Mi")?
                }
            };
            let name = name.to_owned();
            mounts.in_memory.push(MemoryVolume { name, size_bytes });
        }
        let folder = match (&volume["configMap"], &volume["secret"]) {
            // No container sees the allocation's folder itself, so none can swap this one for a link.
            (Value::Null, Value::Null) => format!("../volume.{name}"),
            (source, Value::Null) => {
                self.add_files("ConfigMap", source, format!("local/volumes/{name}"), field, mounts)
            }
            (_, source) => self.add_files("Secret", source, format!("secrets/volumes/{name}"), field, mounts),
        };
        is_read_only |= !folder.starts_with("..");
        mounts.volumes.push(format!(
            "{}:{target}:{}",
            joined(&folder),
            if is_read_only { "ro" } else { "rw" }
        ));
        Ok(())
    }

    /// Adds a template for each file of a ConfigMap or a Secret, unless an earlier mount has; returns their folder.
    fn add_files(
        &mut self,
        kind: &'static str,
        volume: &Value,
        folder: String,
        field: &str,
        mounts: &mut PodMounts,
    ) -> String {
        if mounts.volumes.iter().any(|mount| {
            mount
                .strip_prefix(&folder)
                .is_some_and(|rest| rest.starts_with([':', '/']))
        }) {
            return folder;
        }
        let source = PodDataSource::new(kind, volume);
        let files: Vec<_> = match items(&volume["items"]) {
            [] => self
                .keys(source, field)
                .into_iter()
                .map(|key| (key, key, &Value::Null))
                .collect(),
            chosen => chosen
                .iter()
                .map(|item| (text(&item["key"]), text(&item["path"]), &item["mode"]))
                .collect(),
        };
        for (key, path, mode) in files {
            if path.is_empty() || !is_relative_path(path) {
                self.refuse(
                    field,
                    format_args!("has the file {path:?}, which is not a plain relative path"),
                );
            }
            let mut template = match self.entry(source, key, field) {
                Some(PodTextPart::Secret(key)) => {
                    json!({"EmbeddedTmpl": self.with_secrets(&format!("{{{{ .{key} }}}}"))})
                }
                Some(PodTextPart::Literal(content)) => verbatim(&content),
                _ => continue,
            };
            // Kubernetes gives the files to `fsGroup`. Only this container sees them, so all of its users may read them.
            let shared = if self.pod["securityContext"]["fsGroup"].is_null() {
                0
            } else {
                0o044
            };
            let mode = mode.as_u64().or(volume["defaultMode"].as_u64()).unwrap_or(0o644) & 0o777 | shared;
            template["DestPath"] = format!("{folder}/{path}").into();
            template["Perms"] = format!("{mode:04o}").into();
            template["ChangeMode"] = "noop".into();
            mounts.templates.push(template);
        }
        folder
    }

    fn volume(&self, mount: &Value) -> &'a Value {
        let mut volumes = items(&self.pod["volumes"]).iter().take(VOLUMES_MAX);
        volumes
            .find(|volume| volume["name"] == mount["name"])
            .unwrap_or(&Value::Null)
    }
}

fn host_mount(volume: &Value, source: &str, mount: &Value) -> Result<Value, &'static str> {
    if !source.starts_with('/') || !is_plain_path(source) {
        return Err("has a hostPath that is not a plain absolute path");
    }
    let creates = match text(&volume["type"]) {
        "" | "DirectoryOrCreate" => true,
        "Directory" | "File" | "Socket" | "CharDevice" | "BlockDevice" => false,
        _ => return Err("has a hostPath whose type is not supported by revoada"),
    };
    let propagation = match text(&mount["mountPropagation"]) {
        "HostToContainer" => "rslave",
        "Bidirectional" => "rshared",
        _ => "rprivate",
    };
    let mut options = json!({"create_host_path": creates, "propagation": propagation});
    if !text(&mount["subPath"]).is_empty() {
        // The node follows no link below this folder.
        options["beneath"] = volume["path"].clone();
    }
    Ok(json!({
        "type": "bind", "source": source, "target": mount["mountPath"], "readonly": mount["readOnly"] == true,
        "bind_options": [options],
    }))
}

/// Returns a template that renders exactly `content`: its delimiter holds the content's hash, and so does not occur in it.
fn verbatim(content: &str) -> Value {
    match content {
        "" => json!({"EmbeddedTmpl": "{{ \"\" }}"}),
        _ if !content.contains("{{") => json!({"EmbeddedTmpl": content}),
        _ => json!({"EmbeddedTmpl": content, "LeftDelim": format!("<{}<", blake3::hash(content.as_bytes()))}),
    }
}

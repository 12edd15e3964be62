//! Recognizes the type of a file by its name and its content.
//!
//! The name decides only where the content fits it: `web.hcl` may hold a resource, a job of Nomad or a piece of
//! Terraform, and a pipe has no name. Files of other programs are refused by the name of the program. Rejected: a try
//! with every reader, whose errors would be about the wrong language.

use std::path::Path;

use revoada_bridges::systemd::document::is_unit_file;
use revoada_core::resource::{HclBlock, ManifestError, ManifestRefusal, ResourceFormat, hcl_blocks};

const TERRAFORM: &str = "a Terraform file";
const QUADLET: &str = "a Quadlet file";
const NETWORKD: &str = "a systemd-networkd file";

/// Kind of a file that `apply` reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InputFile {
    /// A unit file or a drop-in of systemd.
    Unit,
    /// Text in HCL: a job of Nomad, or resources.
    Hcl,
    /// Resources, in this format if the name is right about it.
    Documents(Option<ResourceFormat>),
    /// A file of another program, with its name.
    Foreign(&'static str),
}

/// Recognizes an input; `path` is none for stdin.
pub fn recognize(path: Option<&Path>, text: &str) -> InputFile {
    let name = path.and_then(|path| path.file_name()?.to_str()).unwrap_or_default();
    let extension = Path::new(name).extension().and_then(|extension| extension.to_str());
    let extension = extension.unwrap_or_default().to_ascii_lowercase();
    let sections = sections(text);
    if is_networkd(&sections, text) {
        return InputFile::Foreign(NETWORKD);
    }
    if sections.iter().any(|section| is_quadlet(section)) {
        return InputFile::Foreign(QUADLET);
    }
    if path.and_then(Path::to_str).is_some_and(is_unit_file) {
        return InputFile::Unit;
    }
    if !sections.is_empty() {
        return InputFile::Foreign("a unit file without its name (such as web.service)");
    }
    if matches!(&*extension, "tf" | "tfvars" | "tofu") || name.ends_with(".tf.json") {
        return InputFile::Foreign(TERRAFORM);
    }
    let format = ResourceFormat::of_extension(&extension);
    match hcl_blocks(text).filter(|blocks| !blocks.is_empty()) {
        Some(blocks) if is_terraform(&blocks) => InputFile::Foreign(TERRAFORM),
        Some(_) => InputFile::Hcl,
        None if format == Some(ResourceFormat::Hcl) || extension == "nomad" => InputFile::Hcl,
        // People save YAML as .json and the reverse.
        None => InputFile::Documents(format.filter(|format| *format == ResourceFormat::Native)),
    }
}

/// Returns what a text in YAML is that was refused with `error`, if it is a file of another program.
pub fn foreign_yaml(text: &str, error: &ManifestError) -> Option<&'static str> {
    let has = |key: &str| text.lines().any(|line| line.starts_with(key));
    if is_caused_by_template(text, error) {
        Some("a Helm template (apply what `helm template` prints)")
    } else if has("kind: Kustomization") || has("resources:") && !has("kind:") {
        Some("a Kustomize file (apply what `kustomize build` prints)")
    } else {
        None
    }
}

/// Returns true if the braces of a template cause the error. Valid resources have them in strings, as those of Argo do.
fn is_caused_by_template(text: &str, error: &ManifestError) -> bool {
    match &error.refusal {
        ManifestRefusal::Syntax { .. } | ManifestRefusal::Unrepresentable { .. } => {
            let line = error
                .place
                .position
                .and_then(|at| text.lines().nth(at.line.checked_sub(1)?));
            // After a line such as `{{- if .Values.on }}`, the parser may fail only on a later one.
            line.is_some_and(|line| line.contains("{{")) || text.lines().any(|line| line.trim_start().starts_with("{{"))
        }
        ManifestRefusal::BadName { name, .. } => name.contains("{{"),
        _ => false,
    }
}

/// Returns true for the names of files that `apply` takes out of a folder.
pub fn is_in_folder(path: &Path) -> bool {
    let extension = path
        .extension()
        .and_then(|extension| extension.to_str())
        .unwrap_or_default();
    path.to_str().is_some_and(is_unit_file)
        || extension.eq_ignore_ascii_case("nomad")
        || ResourceFormat::of_extension(extension).is_some()
}

/// Returns the names of the sections of an INI file; none for any other text.
fn sections(text: &str) -> Vec<&str> {
    let lines = text.lines().map(str::trim);
    let mut lines = lines
        .filter(|line| !line.is_empty() && !line.starts_with(['#', ';']))
        .peekable();
    let section = |line: &'_ str| -> Option<usize> {
        let name = line.strip_prefix('[')?.strip_suffix(']')?;
        let is_word = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        is_word.then_some(name.len())
    };
    if lines.peek().is_none_or(|line| section(line).is_none()) {
        return Vec::new();
    }
    lines
        .filter_map(|line| section(line).map(|length| &line[1..=length]))
        .collect()
}

/// Returns true for the configuration of systemd-networkd, which shares `.network` and `[Network]` with Quadlet.
fn is_networkd(sections: &[&str], text: &str) -> bool {
    let has_own_key = || {
        let mut keys = text.lines().filter_map(|line| Some(line.split_once('=')?.0.trim()));
        keys.any(|key| matches!(key, "DHCP" | "Address" | "Bridge" | "Bond" | "VLAN"))
    };
    let is_own_section = |section: &&str| matches!(*section, "Match" | "NetDev" | "Link" | "Address" | "Route");
    sections.iter().any(is_own_section) || sections.contains(&"Network") && has_own_key()
}

fn is_quadlet(section: &str) -> bool {
    matches!(
        section,
        "Container" | "Pod" | "Kube" | "Volume" | "Network" | "Image" | "Build" | "Quadlet"
    )
}

fn is_terraform(blocks: &[HclBlock<'_>]) -> bool {
    let is_of_ours = |block: &HclBlock<'_>| {
        let inner = hcl_blocks(block.body).unwrap_or_default();
        let ours = ["apiVersion", "kind", "metadata", "spec", "data", "document"];
        inner.iter().any(|entry| ours.contains(&entry.name))
    };
    blocks.iter().any(|block| match (block.name, block.labels.as_deref()) {
        ("terraform", Some([])) => true,
        ("provider" | "module" | "output" | "check", Some([_])) | ("data" | "ephemeral", Some([_, _])) => true,
        // `aws_instance`: the name of a provider, and a type.
        ("resource", Some([kind, _])) => {
            kind.contains('_') && !kind.contains(|c: char| c.is_ascii_uppercase()) && !is_of_ours(block)
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_recognized_by_its_name_and_its_content() {
        let terraform = "variable \"a\" {}\nresource \"aws_instance\" \"web\" {\n  ami = var.a\n}\n";
        let quadlet = "# web\n[Unit]\nDescription=web\n\n[Container]\nImage=web\n";
        let ours = "resource \"my_kind\" \"a\" {\n  spec = {}\n}\n";
        for (name, text, expected) in [
            ("a.yaml", "kind: A\n", InputFile::Documents(None)),
            ("a.json", "kind: A\n", InputFile::Documents(None)),
            ("a", "{\"kind\": \"A\"}", InputFile::Documents(None)),
            ("a.hcl", "kind = \"A\"\n", InputFile::Hcl),
            ("a", "locals {}\njob a {}\n", InputFile::Hcl),
            ("a.hcl", ours, InputFile::Hcl),
            ("a.hcl", terraform, InputFile::Foreign(TERRAFORM)),
            ("-", "module \"a\" {\n}\n", InputFile::Foreign(TERRAFORM)),
            ("a.tf", "locals {}\n", InputFile::Foreign(TERRAFORM)),
            ("web.container", quadlet, InputFile::Foreign(QUADLET)),
            ("-", quadlet, InputFile::Foreign(QUADLET)),
            (
                "a.network",
                "[Network]\nSubnet=10.0.0.0/24\n",
                InputFile::Foreign(QUADLET),
            ),
            (
                "a.network",
                "[Match]\nName=eth0\n[Network]\nDNS=10.0.0.1\n",
                InputFile::Foreign(NETWORKD),
            ),
            ("a.network", "[Network]\nDHCP=yes\n", InputFile::Foreign(NETWORKD)),
            ("web.service", "[Service]\nType=oneshot\n", InputFile::Unit),
            ("a.service.d/b.conf", "[Service]\n", InputFile::Unit),
            ("a.yaml", "[a, b]\n", InputFile::Documents(None)),
        ] {
            assert_eq!(recognize(Some(Path::new(name)), text), expected, "{name}: {text}");
        }
        let unnamed = recognize(None, "[Service]\nExecStart=/bin/true\n");
        assert!(matches!(unnamed, InputFile::Foreign(what) if what.contains("unit file")));
    }
}

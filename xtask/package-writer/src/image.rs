//! The container image: the program alone, with the folders that it needs.
//!
//! The archive has the layout of OCI and, beside it, the index of Docker's older archives, so that `podman load` and every
//! `docker load` read it.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use serde_json::{Value, json};

use super::archive::tar;
use super::files::PackagedFile;
use super::{LICENCE, NAME, PackageContent, SUMMARY, gzip, sha256};

const PROGRAM: &str = "usr/bin/revoada";
/// Commands use it for files that they do not keep.
const TEMPORARY: &str = "tmp";
const DATA: &str = "var/lib/revoada";
const CONFIG: &str = "etc/revoada";

/// Makes the archive.
pub fn archive(content: &PackageContent<'_>) -> Result<Vec<u8>> {
    let kept = [PROGRAM, DATA, CONFIG];
    let files = content.files.iter().filter(|file| kept.contains(&file.path.as_str()));
    let mut files: Vec<PackagedFile> = files.cloned().collect();
    files.push(PackagedFile::folder(TEMPORARY, 0o1777));
    let layer = tar(&files, "", content.time)?;
    let config = config(content, &sha256(&layer)).to_string().into_bytes();
    tar(&layout(content, gzip(&layer)?, config), "", content.time)
}

/// The files of the archive: three documents that refer to each other by digest, and the layer.
fn layout(content: &PackageContent<'_>, layer: Vec<u8>, config: Vec<u8>) -> Vec<PackagedFile> {
    let described = |kind: &str, bytes: &[u8]| {
        json!({
            "mediaType": format!("application/vnd.oci.image.{kind}"),
            "digest": format!("sha256:{}", sha256(bytes)),
            "size": bytes.len(),
        })
    };
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": described("config.v1+json", &config),
        "layers": [described("layer.v1.tar+gzip", &layer)],
    });
    let manifest = manifest.to_string().into_bytes();
    let mut listed = described("manifest.v1+json", &manifest);
    listed["platform"] = json!({"os": "linux", "architecture": content.architecture});
    let version = content.version;
    let name = format!("localhost/{NAME}:{version}");
    listed["annotations"] = json!({"io.containerd.image.name": name, "org.opencontainers.image.ref.name": version});
    let index =
        json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": [listed]});
    let path = |bytes: &[u8]| format!("blobs/sha256/{}", sha256(bytes));
    let docker = json!([{"Config": path(&config), "RepoTags": [name], "Layers": [path(&layer)]}]);
    let document = |path: &str, value: &Value| PackagedFile::readable(path, value.to_string().into_bytes());
    let mut files = vec![
        document("oci-layout", &json!({"imageLayoutVersion": "1.0.0"})),
        document("index.json", &index),
        document("manifest.json", &docker),
    ];
    files.extend([layer, config, manifest].map(|bytes| PackagedFile::readable(path(&bytes), bytes)));
    files
}

/// The configuration of the image (https://github.com/opencontainers/image-spec/blob/main/config.md).
fn config(content: &PackageContent<'_>, layer: &str) -> Value {
    let created = UNIX_EPOCH + Duration::from_secs(content.time.into());
    let created = humantime::format_rfc3339_seconds(created).to_string();
    let labels = json!({
        "org.opencontainers.image.title": NAME,
        "org.opencontainers.image.description": SUMMARY,
        "org.opencontainers.image.version": content.version,
        "org.opencontainers.image.licenses": LICENCE,
    });
    json!({
        "architecture": content.architecture,
        "os": "linux",
        "created": created,
        "config": {
            "Entrypoint": [format!("/{PROGRAM}")],
            "Cmd": ["--help"],
            "Env": ["PATH=/usr/bin", format!("REVOADA_DIR=/{DATA}")],
            "WorkingDir": format!("/{DATA}"),
            "Volumes": {(format!("/{DATA}")): {}},
            "ExposedPorts": {"7100/tcp": {}, "7200/tcp": {}},
            "Labels": labels,
        },
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{layer}")]},
        "history": [{"created": created, "created_by": "cargo xtask package"}],
    })
}

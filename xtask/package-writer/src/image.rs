//! The container image: the program alone, with the folders that it needs.
//!
//! The archive has the layout of OCI and, beside it, the index of Docker's older archives, so that `podman load` and every
//! `docker load` read it.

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
    let labels = json!({
        "org.opencontainers.image.title": NAME,
        "org.opencontainers.image.description": SUMMARY,
        "org.opencontainers.image.version": content.version,
        "org.opencontainers.image.licenses": LICENCE,
    });
    json!({
        "architecture": content.architecture,
        "os": "linux",
        "created": rfc3339(content.time),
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
        "history": [{"created": rfc3339(content.time), "created_by": "cargo xtask package"}],
    })
}

/// The time in UTC (days to a date: https://howardhinnant.github.io/date_algorithms.html#civil_from_days).
fn rfc3339(seconds: u32) -> String {
    let (days, second) = (seconds / 86_400 + 719_468, seconds % 86_400);
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year + year / 4 - year / 100);
    let month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month + 2) / 5 + 1;
    let (year, month) = match month < 10 {
        true => (year + era * 400, month + 3),
        false => (year + era * 400 + 1, month - 9),
    };
    let (hour, minute, second) = (second / 3_600, second / 60 % 60, second % 60);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_those_of_the_calendar() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00Z");
        assert_eq!(rfc3339(951_827_696), "2000-02-29T12:34:56Z");
        assert_eq!(rfc3339(1_798_761_599), "2026-12-31T23:59:59Z");
    }
}

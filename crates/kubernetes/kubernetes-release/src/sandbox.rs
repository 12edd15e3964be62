//! The image whose one process holds the namespaces of a Pod.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use serde_json::Value;

/// The image that a node pulls unless the release has another.
pub const SANDBOX_IMAGE: &str = "registry.k8s.io/pause:3.10.1";
/// The name of the file with the image, as `docker save` or `podman save` writes it.
pub const SANDBOX_ARCHIVE: &str = "pause.tar";

/// The largest list of the images in an archive, and the largest configuration of one.
const INDEX_BYTES_MAX: u64 = 1 << 20;
const NAME_BYTES_MAX: usize = 512;

/// Returns true if a text has only the characters of an image's name.
pub fn is_image_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || "._-/:@".contains(letter))
}

/// The images in an archive.
pub(crate) struct SavedImage {
    /// The name under which containerd imports the first one, if it has one.
    pub name: Option<String>,
    /// The architectures of their configurations, by their names in Go.
    pub architectures: Vec<String>,
}

/// Reads an archive as `docker save` or `podman save` writes it.
pub(crate) fn image_in(archive: &Path) -> io::Result<SavedImage> {
    let (mut of_oci, mut of_docker, mut architectures) = (None, Value::Null, Vec::new());
    for entry in tar::Archive::new(File::open(archive)?).entries()? {
        let entry = entry?;
        let path = entry.path()?.into_owned();
        let path = path.strip_prefix(".").unwrap_or(&path);
        if path == Path::new("index.json") {
            of_oci = Some(serde_json::from_reader::<_, Value>(entry.take(INDEX_BYTES_MAX))?);
        } else if path == Path::new("manifest.json") {
            of_docker = serde_json::from_reader(entry.take(INDEX_BYTES_MAX))?;
        } else if let Ok(blob) = serde_json::from_reader::<_, Value>(entry.take(INDEX_BYTES_MAX))
            && blob["rootfs"].is_object()
        {
            architectures.extend(blob["architecture"].as_str().map(str::to_owned));
        }
    }
    // containerd ignores Docker's manifest in an archive that has both.
    let name = match &of_oci {
        Some(index) => index["manifests"][0]["annotations"]["io.containerd.image.name"].as_str(),
        None => of_docker[0]["RepoTags"][0].as_str(),
    };
    let name = name.map(str::to_owned);
    Ok(SavedImage { name, architectures })
}

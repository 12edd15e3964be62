//! Reads the archive that `docker save` and `podman save` write, and compresses its layers.
//!
//! Compression is deterministic, so a layer has the same digest at every push. Everything here blocks.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek as _, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use flate2::Compression;
use flate2::write::GzEncoder;
use revoada_content::ImageDigest;
use serde::Deserialize;

/// The largest list of parts, and the largest configuration.
const DOCUMENT_BYTES_MAX: u64 = 16 << 20;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// A level that keeps up with a fast network.
const GZIP_LEVEL: u32 = 2;

/// Some bytes of a file. Reading consumes them, and a clone has its own position.
#[derive(Clone)]
pub struct FileSection {
    file: Arc<File>,
    offset: u64,
    pub size_bytes: u64,
}

impl Read for FileSection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = buffer.len().min(self.size_bytes.try_into().unwrap_or(usize::MAX));
        let count = self.file.read_at(&mut buffer[..wanted], self.offset)?;
        if count == 0 && wanted > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        (self.offset, self.size_bytes) = (self.offset + count as u64, self.size_bytes - count as u64);
        Ok(count)
    }
}

impl FileSection {
    fn document(&self) -> io::Result<Vec<u8>> {
        if self.size_bytes > DOCUMENT_BYTES_MAX {
            return Err(io::Error::other("its configuration is too large"));
        }
        let mut bytes = Vec::new();
        self.clone().read_to_end(&mut bytes).map(|_| bytes)
    }

    /// Returns a layer as it is pushed. Docker's containerd store exports layers that are compressed already.
    pub fn compressed(&self) -> io::Result<CompressedLayer> {
        let mut start = Vec::new();
        self.clone().take(ZSTD_MAGIC.len() as u64).read_to_end(&mut start)?;
        let is_zstd = start == ZSTD_MAGIC;
        let mut bytes = self.clone();
        if !is_zstd && !start.starts_with(&GZIP_MAGIC) {
            let mut encoder = GzEncoder::new(BufWriter::new(tempfile::tempfile()?), Compression::new(GZIP_LEVEL));
            io::copy(&mut bytes, &mut encoder)?;
            let file = encoder.finish()?.into_inner()?;
            (bytes.offset, bytes.size_bytes) = (0, file.metadata()?.len());
            bytes.file = Arc::new(file);
        }
        let mut hash = Sha256Writer(ring::digest::Context::new(&ring::digest::SHA256));
        io::copy(&mut bytes.clone(), &mut hash)?;
        let digest = hash.0.finish().into();
        Ok(CompressedLayer { bytes, digest, is_zstd })
    }
}

struct Sha256Writer(ring::digest::Context);

impl Write for Sha256Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A layer in gzip or zstd.
pub struct CompressedLayer {
    pub bytes: FileSection,
    pub digest: ImageDigest,
    pub is_zstd: bool,
}

/// An item of `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedImage {
    config: PathBuf,
    layers: Option<Vec<PathBuf>>,
}

/// The parts of an image.
pub struct ImageArchive {
    pub config: Vec<u8>,
    /// From the lowest to the highest.
    pub layers: Vec<FileSection>,
}

/// Resolves `.` and `..` in the path of an entry.
fn normalized(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => plain.push(name),
            Component::ParentDir => drop(plain.pop()),
            _ => {}
        }
    }
    plain
}

impl ImageArchive {
    /// Finds the parts of the one image in an archive.
    pub fn read(mut file: File) -> io::Result<Self> {
        file.rewind()?;
        let file = Arc::new(file);
        let (mut sections, mut links) = (BTreeMap::new(), BTreeMap::new());
        for entry in tar::Archive::new(&*file).entries_with_seek()? {
            let entry = entry?;
            let path = normalized(&entry.path()?);
            if let Some(target) = entry.link_name()? {
                // Docker writes a layer that an image has twice as a link.
                let folder = path.parent().filter(|_| entry.header().entry_type().is_symlink());
                let target = normalized(&folder.unwrap_or(Path::new("")).join(target));
                links.insert(path, target);
            } else {
                let section = FileSection {
                    file: Arc::clone(&file),
                    offset: entry.raw_file_position(),
                    size_bytes: entry.size(),
                };
                sections.insert(path, section);
            }
        }
        let find = |path: &Path| {
            let path = normalized(path);
            let found = sections.get(links.get(&path).unwrap_or(&path)).cloned();
            found.ok_or_else(|| io::Error::other(format!("it lacks {}", path.display())))
        };
        let listed: Vec<ListedImage> = serde_json::from_slice(&find(Path::new("manifest.json"))?.document()?)?;
        let [image] = &listed[..] else {
            return Err(io::Error::other(format!(
                "it has {} images instead of one",
                listed.len()
            )));
        };
        let layers = image.layers.iter().flatten().map(|path| find(path));
        Ok(Self {
            config: find(&image.config)?.document()?,
            layers: layers.collect::<io::Result<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use flate2::read::GzDecoder;

    use super::*;

    #[test]
    fn a_linked_layer_is_its_target_and_a_compressed_one_stays_as_it_is() {
        let list = br#"[{"Config": "c.json", "Layers": ["a/layer.tar", "b/layer.tar", "blobs/sha256/z"]}]"#;
        let mut builder = tar::Builder::new(tempfile::tempfile().unwrap());
        let mut header = tar::Header::new_gnu();
        let files: [(&str, &[u8]); 4] = [
            ("a/layer.tar", b"files"),
            ("blobs/sha256/z", &ZSTD_MAGIC),
            ("c.json", b"{}"),
            ("manifest.json", list),
        ];
        for (path, bytes) in files {
            header.set_size(bytes.len() as u64);
            builder.append_data(&mut header, path, bytes).unwrap();
        }
        header.set_size(0);
        header.set_entry_type(tar::EntryType::Symlink);
        builder
            .append_link(&mut header, "b/layer.tar", "../a/layer.tar")
            .unwrap();

        let archive = ImageArchive::read(builder.into_inner().unwrap()).unwrap();
        let layers: Vec<_> = archive.layers.iter().map(|layer| layer.compressed().unwrap()).collect();
        assert_eq!((&archive.config[..], layers[0].digest), (&b"{}"[..], layers[1].digest));
        assert_eq!(layers[0].digest, ImageDigest::of(&layers[0].bytes.document().unwrap()));
        assert_eq!(
            io::read_to_string(GzDecoder::new(layers[1].bytes.clone())).unwrap(),
            "files"
        );
        assert_eq!(
            (layers[2].is_zstd, layers[2].digest),
            (true, ImageDigest::of(&ZSTD_MAGIC))
        );
    }
}

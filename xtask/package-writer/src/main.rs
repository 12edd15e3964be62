//! Writes one package of revoada from a folder that `revoada install --root` has filled. `cargo xtask package` runs it.
//!
//! The same arguments give the same bytes: files are sorted, belong to root, and all have the given time. Rejected:
//! cargo-deb and cargo-generate-rpm. Each has a list of files of its own, and the image would still need a third way.

#![warn(clippy::unwrap_used)]

mod archive;
mod deb;
mod files;
mod image;
mod rpm;
mod scripts;

use std::fs;
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context, Result, bail};
use flate2::{Compression, GzBuilder};
use sha2::{Digest as _, Sha256};

use files::PackagedFile;

const USAGE: &str = "usage: package-writer deb|rpm|image VERSION ARCHITECTURE SECONDS FOLDER OUT";

const NAME: &str = "revoada";
const LICENCE: &str = env!("CARGO_PKG_LICENSE");
const SUMMARY: &str = "control plane that keeps a cluster in its declared topology";

/// The parts that every format has.
struct PackageContent<'a> {
    version: &'a str,
    /// The name that the format has for the processor, such as `amd64` or `x86_64`.
    architecture: &'a str,
    /// Seconds since 1970, for every file and field that has a time.
    time: u32,
    files: &'a [PackagedFile],
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [format, version, architecture, seconds, folder, out] = arguments.as_slice() else {
        bail!(USAGE);
    };
    let package = match format.as_str() {
        "deb" => deb::package,
        "rpm" => rpm::package,
        "image" => image::archive,
        _ => bail!(USAGE),
    };
    let content = PackageContent {
        version,
        architecture,
        time: seconds.parse().context("SECONDS is not a time in seconds since 1970")?,
        files: &files::collect(Path::new(folder))?,
    };
    fs::write(out, package(&content)?).with_context(|| format!("cannot write {out}"))
}

/// Compresses `bytes`. The result depends on nothing else.
fn gzip(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut writer = GzBuilder::new().write(Vec::new(), Compression::default());
    writer
        .write_all(bytes)
        .and_then(|()| writer.finish())
        .context("cannot compress a file")
}

/// The SHA-256 of `bytes`, in hexadecimal.
fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

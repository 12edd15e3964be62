//! The programs of released versions. They are too large for the repository, and lie packed beside the checkout.
//!
//! Where they are missing, these functions report the test as not run.

use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::left_out;

/// The commit of the newest release, 0.8.0. Only it runs in clusters of mixed versions.
const NEWEST: &str = "2e236c06";
/// The commit of version 0.7.0, whose program makes data that has to open, and is refused as a peer.
pub const V0_7_0: &str = "68dfed06";

/// The folder with `COMMIT/revoada.zst` for each version, from the root of the checkout.
const BESIDE_CHECKOUT: &str = "../shared/released";

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(BESIDE_CHECKOUT)
}

/// Returns the program of the newest release.
pub fn newest_release(test: &str) -> Option<PathBuf> {
    released_program(test, NEWEST)
}

/// Returns the program of the version that was released from `commit`. It is unpacked once, into cargo's folder for tests.
pub fn released_program(test: &str, commit: &str) -> Option<PathBuf> {
    let Ok(packed) = File::open(releases().join(commit).join("revoada.zst")) else {
        left_out(test, &format!("it needs {BESIDE_CHECKOUT}/{commit}"));
        return None;
    };
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("released").join(commit);
    let program = folder.join("revoada");
    if program.exists() {
        return Some(program);
    }
    fs::create_dir_all(&folder).unwrap();
    let staging = tempfile::tempdir_in(&folder).unwrap();
    let unpacked = staging.path().join("revoada");
    let mut zstd = Command::new("zstd");
    zstd.args(["--decompress", "--quiet", "-o"]).arg(&unpacked);
    let Ok(status) = zstd.stdin(packed).status() else {
        left_out(test, "it needs zstd");
        return None;
    };
    assert!(status.success(), "cannot unpack the program of {commit}");
    fs::set_permissions(&unpacked, Permissions::from_mode(0o755)).unwrap();
    // Unlike a rename, a link leaves a program in place that another test has unpacked and started meanwhile.
    if let Err(error) = fs::hard_link(&unpacked, &program) {
        assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{error}");
    }
    Some(program)
}

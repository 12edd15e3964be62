//! The programs of released versions. They are too large for the repository, and lie packed beside the checkout.
//!
//! Where they are missing, these functions report the test as not run.

use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::left_out;

/// The commit of version 0.1.0.
pub const V0_1_0: &str = "43ec310";
/// The commit of version 0.7.0.
pub const V0_7_0: &str = "68dfed06";

/// The folder with `COMMIT/revoada.zst` for each version, from the root of the checkout.
const BESIDE_CHECKOUT: &str = "../shared/released";

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(BESIDE_CHECKOUT)
}

/// Returns the commit and the program of every released version.
pub fn released_programs(test: &str) -> Vec<(String, PathBuf)> {
    let folders = fs::read_dir(releases()).into_iter().flatten().map(Result::unwrap);
    let mut commits: Vec<String> = folders
        .filter(|entry| entry.path().is_dir())
        .map(|entry| entry.file_name().into_string().unwrap())
        .collect();
    if commits.is_empty() {
        left_out(test, &format!("it needs {BESIDE_CHECKOUT}"));
    }
    commits.sort();
    let with_program = |commit: String| released_program(test, &commit).map(|program| (commit, program));
    commits.into_iter().filter_map(with_program).collect()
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

//! Flags that a command cannot act on: it refuses them before it changes anything, or warns.

use super::{Folder, Ran, command};

#[test]
fn a_folder_with_the_default_name_does_not_select_the_node_of_the_system() {
    let folder = Folder::new();
    let mut leave = command(folder.0.path());
    leave
        .args(["leave", "--dir", "./.revoada"])
        .current_dir(folder.0.path());
    let ran = Ran::of(leave.output().unwrap());
    assert!(
        ran.stderr.contains(".revoada/node.yaml does not exist"),
        "{}",
        ran.stderr
    );
}

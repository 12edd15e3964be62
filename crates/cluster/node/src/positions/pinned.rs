//! The files with the positions and the disks of other nodes.

use std::fs;

use revoada_mesh::files::SystemFiles;

use super::*;
use crate::pinned_file::compare_pinned;

const NODE: NodeId = NodeId::from_bytes([0xe1; 32]);

fn positions(folder: &Path) -> PeerPositions {
    PeerPositions::open(Arc::new(SystemFiles::default()), folder.join("positions.json"))
}

#[test]
fn the_positions_of_other_nodes_are_pinned() {
    let position = DurablePosition { term: 3, index: 300 };
    let disk = DiskId::of([5; 8]);
    let written = tempfile::tempdir().unwrap();
    let known = positions(written.path());
    known.record(NODE, position);
    known.record_disk(NODE, disk);
    known.save();
    known.save_disks();

    let stored = tempfile::tempdir().unwrap();
    compare_pinned("positions.txt", |file| {
        for name in ["positions.json", "disks.json"] {
            let bytes = file.written(name, &fs::read(written.path().join(name)).unwrap());
            fs::write(stored.path().join(name), bytes).unwrap();
        }
    });
    let known = positions(stored.path());
    assert_eq!(
        went_back(&known.all(), &NODE, DurablePosition::default()),
        Some(position)
    );
    assert_eq!(known.first_disk(&NODE), Some(disk));
}

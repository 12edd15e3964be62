//! The deletion of stray containers and of unused images.

use std::collections::BTreeSet;

use super::*;
use crate::containers::pulled_images::ImageCollection;
use crate::folders;

#[tokio::test]
async fn a_sweep_spares_live_allocations_and_containers_that_only_inherited_the_label() {
    let machine = TestMachine::scripted();
    let [live, ended, unknown] = [1, 2, 3].map(WorkId);
    for id in [live, ended] {
        folders::create_private(&folders::of_runtime(machine.home.path(), id)).unwrap();
    }
    let listed = format!("a web-{live}-abcd0000\nb network.{ended}-abcd0000\nc web-{unknown}-00000001\nd my-copy\n");
    machine.write("containers", &listed);
    machine.drivers.engine().await.unwrap();
    machine.drivers.sweep_containers(&|| [ended].into()).await.unwrap();
    assert!(machine.calls("ps")[0].ends_with(&identity::agent_label(machine.home.path())));
    assert_eq!(machine.calls("stop"), ["stop b c"]);
    assert!(machine.calls("rm")[0].ends_with("--time=0 b c"));
}

#[tokio::test]
async fn only_an_image_that_the_node_brought_and_that_nothing_uses_is_deleted() {
    let own_name = r#"["docker.io/library/nginx:1"]"#;
    let (all, old) = (ImageCollection::All, ImageCollection::Old);
    for (case, earlier, tags, containers, is_live, which, is_deleted) in [
        ("unused", "", own_name, "", false, all, true),
        ("without a name", "", "null", "", false, all, true),
        ("used just now", "", own_name, "", false, old, false),
        ("present before", "sha256:IMAGE", own_name, "", false, all, false),
        ("tagged by a user", "", r#"["nginx:1","mine:1"]"#, "", false, all, false),
        ("in a container", "", own_name, "c0ffee", false, all, false),
        ("between restarts", "", own_name, "", true, all, false),
    ] {
        let machine = TestMachine::scripted();
        std::fs::remove_file(machine.home.path().join("present")).unwrap();
        machine.write("earlier", earlier);
        let task = machine.task(json!({}), 0);
        machine.prepare(&task).await.unwrap();
        machine.write("tags", tags);
        machine.write("containers", containers);
        let ended = || BTreeSet::from_iter((!is_live).then_some(task.of.allocation.id));
        machine.drivers.collect_images(&ended, which).await;
        assert_eq!(machine.calls("rmi").len(), usize::from(is_deleted), "{case}");
    }
}

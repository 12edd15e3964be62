//! Volumes on NFS or CIFS.

use super::*;

fn shop(count: u32, read_only: bool, image: &str) -> WorkCommand {
    let options = json!({"name": "shop_media", "type": "nfs", "o": "addr=nas"});
    let mount =
        json!({"type": "share", "source": ":/m", "target": "/m", "readonly": read_only, "share_options": [options]});
    let changes = json!({
        "Meta": {META_GROUP_NAMES: "true"},
        "group": {"UpdateOrder": "start-first"},
        "task": {"Config": {"mount": [mount], "image": image}},
    });
    run("shop", count, &changes)
}

fn running(command: WorkCommand) -> SchedulerBench {
    let mut bench = SchedulerBench::new(2);
    bench.send(command);
    bench.converge();
    bench
}

#[test]
fn a_share_holds_no_service_on_its_node() {
    let mut bench = running(shop(1, false, "a"));
    let first = bench.live().remove(0);
    bench.send(drain(first.node, 0));
    bench.converge();
    assert_ne!(bench.live()[0].node, first.node);
    assert_eq!(bench.state.all::<DataClaim>().len(), 0);
}

#[test]
fn the_only_writer_of_a_share_never_runs_twice() {
    for (count, read_only, after_loss) in [(1, false, 0), (1, true, 1), (2, false, 2)] {
        let mut bench = running(shop(count, read_only, "a"));
        bench.send(node_status(bench.live()[0].node, WorkNodeStatus::Down));
        assert_eq!(bench.live().len(), after_loss);
    }
    let mut bench = running(shop(1, false, "a"));
    bench.send(shop(1, false, "b"));
    assert!(bench.live().is_empty());
    bench.converge();
    assert_eq!(bench.live()[0].job_version, 1);
}

#[test]
fn a_share_is_listed_as_left_out_of_backups_and_no_copy_of_its_job_writes_to_it() {
    let bench = running(shop(1, false, "a"));
    let [data] = &bench.state.host_data()[..] else {
        panic!("one place is expected");
    };
    assert!(data.place == "shop_media" && data.is_share && data.is_left_out);
    assert!(bench.state.written_host_paths().is_empty());
    let refusal = bench.state.plan_copy(&key("shop"), &key("test")).unwrap_err();
    assert!(refusal.to_string().contains("network share shop_media"), "{refusal}");
}

#[test]
fn a_share_waits_for_the_end_of_an_upgrade() {
    let mut bench = SchedulerBench::new(2);
    bench.state.is_upgrading = true;
    let refusal = bench.try_send(shop(2, true, "a")).unwrap_err();
    assert!(refusal.to_string().contains("upgrade finish"));
}

//! Real engines, FUSE files and loop devices. Each test runs an experiment of `mirror-lab`.

use std::process::{Command, Output};

/// Runs the lab; none if this machine cannot, which the test run then reports.
fn lab(arguments: &[&str]) -> Option<Output> {
    let can_unshare = Command::new("unshare")
        .args(["--mount", "--net", "--pid", "--fork", "true"])
        .output();
    let reason = match revoada_mirror_engine::check_machine() {
        Err(error) => error.to_string(),
        Ok(()) if !can_unshare.is_ok_and(|output| output.status.success()) => "it needs namespaces".to_owned(),
        Ok(()) => {
            let mut command = Command::new(env!("CARGO_BIN_EXE_mirror-lab"));
            return Some(command.args(["--timeout-s", "900"]).args(arguments).output().unwrap());
        }
    };
    test_machines::left_out(std::thread::current().name().unwrap_or_default(), &reason);
    None
}

fn passes(arguments: &[&str]) {
    if let Some(output) = lab(arguments) {
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

#[test]
fn a_volume_outlives_its_node_moves_and_survives_its_writer() {
    passes(&["test", "failover"]);
}

#[test]
fn a_copy_that_hangs_or_restarts_is_dropped_and_catches_up() {
    passes(&["test", "absence"]);
}

#[test]
fn flushes_wait_for_min_copies_until_the_mount_is_aborted() {
    passes(&["test", "stall"]);
}

#[test]
fn a_volume_grows_on_all_copies() {
    passes(&["test", "growth"]);
}

#[test]
fn an_engine_talks_only_to_the_keys_of_its_peers() {
    passes(&["test", "stranger"]);
}

#[test]
fn the_weekly_comparison_shows_a_damaged_copy() {
    passes(&["test", "comparison"]);
}

#[test]
fn the_deadline_of_the_old_users_has_passed_when_a_new_writer_opens() {
    passes(&["test", "promises"]);
}

#[test]
fn a_volume_of_the_first_format_gets_stamps_that_shorten_its_resync() {
    passes(&["test", "stamps"]);
}

#[test]
fn an_empty_thin_volume_takes_little_space() {
    passes(&["test", "sparse"]);
}

#[test]
#[ignore = "long: cargo xtask test --long"]
fn a_thin_volume_survives_full_hosts_and_returns_deleted_space() {
    passes(&["test", "full-hosts"]);
}

#[test]
#[ignore = "long: cargo xtask test --long"]
fn an_engine_reports_a_hung_disk_and_keeps_its_promises() {
    passes(&["test", "hung-disk"]);
}

#[test]
#[ignore = "long: cargo xtask test --long"]
fn an_engine_serves_after_sigterm_until_its_volume_is_unmounted() {
    passes(&["test", "shutdown"]);
}

#[test]
#[ignore = "long: cargo xtask test --long"]
fn a_full_or_failing_disk_loses_nothing() {
    passes(&["test", "disks"]);
}

#[test]
#[ignore = "long: cargo xtask test --long"]
fn an_accepted_loss_returns_a_joining_copy_to_its_former_state() {
    passes(&["test", "accepted-loss"]);
}

#[test]
#[ignore = "long: needs pg_ctlcluster, sqlite3"]
fn no_acknowledged_commit_is_lost_with_the_power() {
    passes(&["power-loss", "--cuts", "8"]);
}

#[test]
#[ignore = "long: needs pg_ctlcluster, sqlite3"]
fn a_mirror_that_ignores_flushes_fails_the_test_of_power_losses() {
    if let Some(output) = lab(&["power-loss", "--cuts", "8", "--ignore-flushes"]) {
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && errors.contains("is damaged"), "{errors}");
    }
}

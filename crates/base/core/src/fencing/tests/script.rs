//! Runs scripts and compares their transcripts: one file per scenario in `testdata/fencing/`.

use std::time::Duration;

use super::fences::{TestFences, timing};
use crate::fencing::FenceLease;
use crate::testing::{check_transcript, stories};

fn milliseconds(word: &str) -> u64 {
    let seconds: f64 = word.trim_end_matches('s').parse().expect("seconds");
    (seconds * 1_000.0).round() as u64
}

fn run(fences: &mut TestFences, command: &str) {
    let words: Vec<&str> = command.split_whitespace().collect();
    let number = |index: usize| words[index].trim_start_matches('n').parse().expect("a number");
    match words[0] {
        "pass" => fences.pass(milliseconds(words[1])),
        "elect" => fences.elect(),
        "arm" => {
            let hold = words.get(2).and_then(|word| word.strip_prefix("hold="));
            let hold = hold.map_or(timing().hold, |hold| Duration::from_millis(milliseconds(hold)));
            fences.arm(number(1), hold);
        }
        "release" => fences.release(number(1)),
        "cut" => fences.machine(number(1)).is_connected = false,
        "connect" => fences.machine(number(1)).is_connected = true,
        "stuck" => fences.machine(number(1)).stuck = number(2).into(),
        "forget" => fences.machine(number(1)).known = None,
        "restart-guard" => fences.machine(number(1)).restart_guard(),
        "late-answer" => {
            // An answer to a renewal that was sent so long ago.
            let (ago, now) = (Duration::from_millis(milliseconds(words[2])), fences.now_ms);
            let sent = Duration::from_millis(now).saturating_sub(ago);
            let lease = fences.machine(number(1)).lease.as_mut().expect("it is armed");
            *lease = FenceLease {
                sent: crate::fencing::BootTime::since_boot(sent),
                ..*lease
            };
        }
        _ => panic!("unknown command {command:?}"),
    }
}

fn check(story: &str) {
    let mut fences = TestFences::new();
    check_transcript("fencing", story, |command| {
        run(&mut fences, command);
        std::mem::take(&mut fences.out)
    });
}

stories! {
    a_machine_that_is_cut_off_is_dead_before_its_work_starts_elsewhere: "cut_off",
    a_renewal_opens_a_guard_again_until_it_kills: "renewed_in_time",
    a_new_leader_waits_the_full_time: "new_leader",
    a_machine_returns_when_nothing_is_left: "return",
    a_node_that_forgot_its_session_waits_until_that_is_out: "forgotten_session",
    a_guard_that_is_restarted_ends_what_the_last_one_began: "restarted_guard",
    a_longer_lease_is_waited_for_after_the_declaration_has_changed: "longer_lease",
}

//! The agent with real supervisors and tasks. This program is also the one that supervises.

#![allow(
    clippy::unwrap_used,
    reason = "without the harness, clippy does not see that these are tests"
)]

mod bench;
mod hooks;

use std::os::unix::fs::PermissionsExt as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bench::{AgentBench, DEADLINE, MS, eventually, is_alive, kinds, says, send, task};
use futures::future::LocalBoxFuture;
use hooks::HookJournal;
use revoada_scheduler::ClientStatus::{Complete, Failed, Lost, Pending, Running};
use revoada_scheduler::{AllocatedPort, DesiredStatus, JobVariable, NamespacedName, PeerAllocation, WorkId};
use rustix::process::Signal;
use serde_json::json;
use test_machines::left_out as not_run;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

/// Prints its own id, its supervisor's, and that of a daemon, and stays.
const STAYS: &str = "setsid sleep 100 & echo $$ $PPID $!; exec sleep 100";
/// The same, but only SIGKILL ends it.
const STUBBORN: &str = "trap '' INT; setsid sleep 100 & echo $$ $PPID $!; exec sleep 100";

const ALL_RELEASED: &str = "release third, release second, release first";

/// Restarts the agent with hooks that write a journal.
async fn with_hooks(bench: &mut AgentBench) -> Arc<HookJournal> {
    let journal = Arc::<HookJournal>::default();
    bench.hooks = journal.hooks();
    bench.agent.detach().await;
    bench.resume().await;
    journal
}

/// Number of tests that run at the same time.
const AT_A_TIME: usize = 4;

type BenchTest = fn(&mut AgentBench) -> LocalBoxFuture<'_, ()>;

macro_rules! tests {
    ($(async fn $name:ident($bench:ident) $body:block)*) => {
        const TESTS: &[(&str, BenchTest)] = &[$((stringify!($name), |$bench| Box::pin(async move $body))),*];
    };
}

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    if arguments == ["task", "rules-trial"] {
        return revoada_holder::rules_trial_main(&[]);
    }
    if arguments.first().is_some_and(|first| first == "task") {
        return revoada_agent::helper_main(&arguments[1..]);
    }
    let has = |flag: &str| arguments.iter().any(|argument| argument == flag);
    let filter = arguments
        .iter()
        .filter_map(|text| text.to_str())
        .take_while(|_| !has("--list") && !has("--skip"));
    let filter = filter.filter(|text| !text.starts_with('-')).last().unwrap_or_default();
    let chosen = TESTS
        .iter()
        .filter(|(name, _)| name.contains(filter) && !has("--ignored"));
    if has("--list") {
        chosen.for_each(|(name, _)| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }
    let start = |(name, test): &'static (&str, BenchTest)| {
        let run = || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async { test(&mut AgentBench::start().await).await });
        };
        (
            name,
            std::thread::Builder::new().name((*name).to_owned()).spawn(run).unwrap(),
        )
    };
    let (chosen, began, mut failed) = (chosen.collect::<Vec<_>>(), Instant::now(), 0);
    for some in chosen.chunks(AT_A_TIME) {
        for (name, thread) in some.iter().copied().map(start).collect::<Vec<_>>() {
            let has_passed = thread.join().is_ok();
            println!("test {name} ... {}", if has_passed { "ok" } else { "FAILED" });
            failed += usize::from(!has_passed);
        }
    }
    // The last line of the standard harness, from which `cargo xtask test` counts.
    println!(
        "\ntest result: {}. {} passed; {failed} failed; 0 ignored; 0 measured; {} filtered out; finished in {:.2}s\n",
        if failed == 0 { "ok" } else { "FAILED" },
        chosen.len() - failed,
        TESTS.len() - chosen.len(),
        began.elapsed().as_secs_f64()
    );
    ExitCode::from(u8::from(failed > 0))
}

/// Returns true if this machine lets the agent isolate tasks.
async fn isolates(bench: &AgentBench) -> bool {
    let mut fingerprint = bench.agent.fingerprint();
    let detected = fingerprint.wait_for(|node| node.drivers.contains_key("exec"));
    let works =
        rustix::process::geteuid().is_root() && tokio::time::timeout(Duration::from_secs(20), detected).await.is_ok();
    if !works {
        not_run("a test of isolated tasks", "it needs root and namespaces");
    }
    works
}

/// Returns true if cgroups of either version limit the memory and the swap of an isolated task that has run.
fn limits_memory() -> bool {
    let is_writable =
        |file: &&str| rustix::fs::access(format!("/sys/fs/cgroup/{file}"), rustix::fs::Access::WRITE_OK).is_ok();
    ["memory/memory.memsw.limit_in_bytes", "revoada-tasks/memory.swap.max"]
        .iter()
        .any(is_writable)
}

tests! {
    async fn a_task_has_its_environment_and_nothing_of_the_node(bench) {
        let script = "echo $A $NOMAD_META_MY_KEY $NOMAD_ALLOC_NAME ${NOMAD_PORT_a-b} $NOMAD_HOST_PORT_a_b ${unknown}.$CARGO
            ls /proc/self/fd | xargs; grep -E 'Sig(Blk|Ign)' /proc/self/status | grep -c '[1-9]'; setsid sleep 100 & echo $!";
        let fields = json!({"Env": {"A": "${meta.rack}/${attr.kernel.name}"}, "Meta": {"my-key": "${node.unique.name}"}});
        let port = AllocatedPort { label: "a-b".to_owned(), value: 0, to: 80, host_ip: "127.0.0.1".to_owned(), ..Default::default() };
        let id = bench.run_with("batch", json!({"Tasks": [task("t", script, fields)]}), |new| new.ports = vec![port]);
        let state = bench.ends(id, Complete).await;
        assert_eq!(kinds(&state, "t"), ["Received", "Task Setup", "Started", "Terminated"]);
        assert_eq!(bench.line(id, 0).await, ["r4/linux", "node-1", "job0.g[0]", "80", "0", "."]);
        assert_eq!(bench.line(id, 1).await, ["0", "1", "2", "3"]);
        assert_eq!(bench.line(id, 2).await, ["0"]);
        assert!(!is_alive(&bench.line(id, 3).await[0]));
        bench.assignment.allocations.clear();
        bench.assign();
        eventually("it is deleted", || bench.agent.states().borrow().is_empty() && !bench.folder(id).exists()).await;
    }

    async fn a_task_that_fails_restarts_by_its_policy_and_ends_its_siblings(bench) {
        let id = bench.run("batch", &[task("t", "echo try; exit 7", json!({})), task("other", STAYS, json!({}))]);
        let state = bench.ends(id, Failed).await;
        assert_eq!((state.tasks["t"].restarts, bench.read(id, "alloc/logs/t.stdout.0").as_str()), (1, "try\ntry\n"));
        assert!(says(&state, "t", "Exit Code: 7") && says(&state, "t", "Exceeded allowed attempts 1 in interval 1m0s"));
        assert!(kinds(&state, "other").contains(&"Sibling Task Failed") && !state.tasks["other"].failed);
        let id = bench.run("service", &[task("t", "", json!({"Config": {"command": "no-such-program"}}))]);
        assert!(says(&*bench.ends(id, Failed).await, "t", "cannot run \"no-such-program\""));
    }

    async fn hooks_run_in_their_order(bench) {
        let hook = |name: &str, hook: &str, sidecar: bool, script: &str| {
            let script = format!("{script}; echo {name} >> $NOMAD_ALLOC_DIR/data/order");
            task(name, &script, json!({"Lifecycle": {"Hook": hook, "Sidecar": sidecar}}))
        };
        let tasks = [
            hook("last", "poststop", false, ":"),
            task("t", "cd $NOMAD_ALLOC_DIR/data; echo main >> order; touch a; until grep -q after order; do sleep 0.01; done", json!({})),
            hook("first", "prestart", false, "ls -R /etc > /dev/null 2>&1"),
            hook("second", "prestart", false, ":"),
            hook("sidecar", "prestart", true, "exec sleep 100"),
            hook("after", "poststart", false, "cd $NOMAD_ALLOC_DIR/data; until [ -e a ]; do sleep 0.01; done"),
        ];
        let id = bench.run_with("batch", json!({"Tasks": tasks, "Meta": {"revoada.ordered-init": "true"}}), |_| {});
        assert!(kinds(&*bench.ends(id, Complete).await, "sidecar").contains(&"Main Tasks Dead"));
        assert_eq!(bench.read(id, "alloc/data/order"), "first\nsecond\nmain\nafter\nlast\n");
    }

    async fn a_stop_waits_for_the_delay_and_kills_after_the_timeout(bench) {
        let id = bench.run("service", &[task("t", STUBBORN, json!({"KillTimeout": 50 * MS, "ShutdownDelay": 50 * MS}))]);
        let pids = bench.line(id, 0).await;
        bench.until(id, |state| state.status == Running).await;
        bench.change(id, |old| old.desired = DesiredStatus::Stop);
        let state = bench.ends(id, Complete).await;
        assert_eq!(kinds(&state, "t")[3..], ["Waiting for shutdown delay", "Killing", "Terminated", "Killed"]);
        assert!(says(&state, "t", "Exit Code: 137, Signal: 9") && !is_alive(&pids[0]) && !is_alive(&pids[2]));
    }

    async fn only_work_that_was_stopped_is_reported_as_interrupted(bench) {
        let finished = bench.run("batch", &[task("t", ":", json!({}))]);
        let stopped = bench.run("batch", &[task("t", STAYS, json!({}))]);
        let group = json!({"Tasks": [task("t", ":", json!({}))]});
        let unstarted = bench.run_with("batch", group, |new| new.desired = DesiredStatus::Stop);
        bench.ends(finished, Complete).await;
        bench.until(stopped, |state| state.status == Running).await;
        for (id, expected) in [(finished, false), (stopped, true), (unstarted, true)] {
            bench.change(id, |old| old.desired = DesiredStatus::Stop);
            let state = bench.ends(id, Complete).await;
            assert_eq!(state.description.ends_with(" (interrupted)"), expected);
        }
    }

    async fn the_next_agent_adopts_a_task_and_an_empty_assignment_stops_it(bench) {
        let id = bench.run("service", &[task("t", STAYS, json!({}))]);
        let pids = bench.line(id, 0).await;
        let before = bench.until(id, |state| state.status == Running).await;
        bench.agent.detach().await;
        bench.resume().await;
        assert_eq!(bench.until(id, |_| true).await.tasks, before.tasks);
        assert!(is_alive(&pids[0]));
        bench.assignment.allocations.clear();
        bench.assign();
        eventually("the folder is deleted", || !bench.folder(id).exists()).await;
        assert!(!is_alive(&pids[0]) && !is_alive(&pids[2]));
    }

    async fn hooks_prepare_in_order_and_are_released_in_reverse_even_if_one_release_fails(bench) {
        let journal = with_hooks(bench).await;
        *journal.failing.lock() = "release second";
        let id = bench.run("service", &[task("t", STAYS, json!({})), task("u", STAYS, json!({}))]);
        bench.until(id, |state| state.status == Running).await;
        assert_eq!(journal.take(), "prepare first, prepare second, prepare third");
        bench.change(id, |old| old.desired = DesiredStatus::Stop);
        bench.ends(id, Complete).await;
        assert_eq!(journal.take(), ALL_RELEASED);
    }

    async fn a_hook_that_fails_starts_no_task_and_undoes_the_earlier_ones(bench) {
        let journal = with_hooks(bench).await;
        *journal.failing.lock() = "prepare second";
        let id = bench.run("service", &[task("t", STAYS, json!({}))]);
        let state = bench.ends(id, Failed).await;
        assert!(says(&state, "t", "the hook \"second\" failed: no room") && state.tasks["t"].started_ns == 0, "{state:?}");
        assert_eq!(journal.take(), format!("prepare first, prepare second, {ALL_RELEASED}"));
    }

    async fn the_next_agent_prepares_the_hooks_again_and_a_failure_does_not_end_running_tasks(bench) {
        let journal = with_hooks(bench).await;
        let id = bench.run("service", &[task("t", STAYS, json!({}))]);
        let pids = bench.line(id, 0).await;
        bench.until(id, |state| state.status == Running).await;
        bench.agent.detach().await;
        assert!(!journal.take().contains("release"));
        *journal.failing.lock() = "prepare second";
        bench.resume().await;
        bench.assign();
        bench.until(id, |state| says(state, "t", "no room")).await;
        *journal.failing.lock() = "";
        eventually("all hooks are prepared", || journal.has("prepare third")).await;
        assert!(is_alive(&pids[0]) && !journal.take().contains("release"));
        bench.change(id, |old| old.desired = DesiredStatus::Stop);
        bench.ends(id, Complete).await;
        assert_eq!(journal.take(), ALL_RELEASED);
    }

    async fn a_task_that_ended_without_an_agent_is_reported_and_restarts(bench) {
        let id = bench.run("service", &[task("t", STAYS, json!({}))]);
        let pids = bench.line(id, 0).await;
        bench.until(id, |state| state.status == Running).await;
        bench.agent.detach().await;
        send(&pids[0], Signal::KILL);
        eventually("the supervisor exits", || !is_alive(&pids[1])).await;
        bench.resume().await;
        assert_eq!(bench.until(id, |state| says(state, "t", "Exit Code: 137")).await.status, Pending);
        bench.assign();
        bench.until(id, |state| state.status == Running && state.tasks["t"].restarts == 1).await;
    }

    async fn a_killed_supervisor_leaves_no_process(bench) {
        let id = bench.run("service", &[task("t", STAYS, json!({}))]);
        let pids = bench.line(id, 0).await;
        bench.until(id, |state| state.status == Running).await;
        send(&pids[1], Signal::KILL);
        bench.line(id, 1).await;
        assert!(!is_alive(&pids[0]) && !is_alive(&pids[2]));
    }

    async fn a_killed_supervisor_restarts_a_service_against_its_policy_and_fails_a_batch_task(bench) {
        let never = json!({"Meta": {"revoada.restart": "never"}});
        let [service, batch] = ["service", "batch"].map(|kind| bench.run(kind, &[task("t", STAYS, never.clone())]));
        for id in [service, batch] {
            let pids = bench.line(id, 0).await;
            bench.until(id, |state| state.status == Running).await;
            send(&pids[1], Signal::KILL);
        }
        let again = bench.until(service, |state| state.status == Running && state.tasks["t"].restarts == 1).await;
        assert!(kinds(&again, "t").ends_with(&["Terminated", "Interrupted", "Restarting", "Started"]), "{again:#?}");
        assert!(kinds(&*bench.ends(batch, Failed).await, "t").ends_with(&["Interrupted", "Not Restarting"]));
    }

    async fn a_supervisor_ends_its_task_although_each_reading_of_proc_is_slow(bench) {
        let id = bench.run("service", &[task("t", STUBBORN, json!({"KillTimeout": 100 * MS}))]);
        let pids = bench.line(id, 0).await;
        let mut strace = tokio::process::Command::new("strace");
        strace.args(["-qq", "-o/dev/null", "-etrace=getdents64", "-einject=getdents64:delay_exit=150000", "-p", &pids[1]]);
        let skip = || not_run("a_supervisor_ends_its_task_although_each_reading_of_proc_is_slow", "needs strace");
        let Ok(tracer) = strace.kill_on_drop(true).spawn() else { return skip() };
        let tracer = tracer.id().unwrap().to_string();
        let status = || std::fs::read_to_string(format!("/proc/{}/status", pids[1])).unwrap();
        eventually("strace attaches", || !status().contains("TracerPid:\t0") || !is_alive(&tracer)).await;
        if !is_alive(&tracer) {
            return skip();
        }
        bench.change(id, |old| old.desired = DesiredStatus::Stop);
        bench.ends(id, Complete).await;
        eventually("all have exited", || !pids.iter().any(|pid| is_alive(pid))).await;
    }

    async fn an_abandoned_task_is_stopped_and_then_reported_as_lost(bench) {
        let id = bench.run("service", &[task("t", STUBBORN, json!({}))]);
        let pids = bench.line(id, 0).await;
        bench.until(id, |state| state.status == Running).await;
        bench.agent.detach().await;
        bench.abandon(id);
        assert!(!is_alive(&pids[0]) && !is_alive(&pids[2]));
        bench.resume().await;
        bench.assign();
        assert_eq!(bench.ends(id, Lost).await.tasks["t"].restarts, 0);
    }

    async fn tasks_start_again_after_a_power_loss_unless_they_are_lost(bench) {
        let once = json!({"RestartPolicy": {"Attempts": 0}});
        let [kept, lost] = [(); 2].map(|()| bench.run("service", &[task("t", STUBBORN, once.clone())]));
        let pids = [bench.line(kept, 0).await, bench.line(lost, 0).await].concat();
        for id in [kept, lost] {
            bench.until(id, |state| state.status == Running).await;
        }
        bench.agent.detach().await;
        assert_eq!(revoada_agent::kill_tasks(&bench.settings.folder, false).unwrap(), 2);
        eventually("all have exited", || !pids.iter().any(|pid| is_alive(pid))).await;
        bench.resume().await;
        bench.change(lost, |old| old.state.status = Lost);
        bench.line(kept, 1).await;
        bench.ends(lost, Lost).await;
        assert_eq!(bench.read(lost, "alloc/logs/t.stdout.0").lines().count(), 1);
    }

    async fn an_exclusive_task_needs_a_lease_and_dies_with_it_without_an_agent(bench) {
        let id = bench.run_with("service", json!({"Tasks": [task("t", STUBBORN, json!({}))]}), |new| new.exclusive = true);
        bench.until(id, |state| says(state, "t", "Waiting for the leader's lease")).await;
        let pids = bench.lease_until_started(id).await;
        bench.agent.detach().await;
        eventually("all have exited", || !pids.iter().any(|pid| is_alive(pid))).await;
        bench.resume().await;
        bench.assign();
        bench.grant(id, Duration::from_secs(60));
        assert!(bench.ends(id, Lost).await.description.contains("lease"));
        assert_eq!(bench.read(id, "alloc/logs/t.stdout.0").lines().count(), 1);
    }

    async fn the_agent_kills_an_exclusive_task_whose_supervisor_is_frozen(bench) {
        let id = bench.run_with("service", json!({"Tasks": [task("t", STUBBORN, json!({}))]}), |new| new.exclusive = true);
        let pids = bench.lease_until_started(id).await;
        send(&pids[1], Signal::STOP);
        bench.ends(id, Lost).await;
        assert!(!is_alive(&pids[0]) && !is_alive(&pids[2]));
    }

    async fn a_stopped_allocation_without_a_record_ends_only_after_its_task(bench) {
        let group = json!({"Tasks": [task("t", STUBBORN, json!({"KillTimeout": 500 * MS}))]});
        let id = bench.run_with("service", group, |new| new.exclusive = true);
        let pids = bench.lease_until_started(id).await;
        bench.agent.detach().await;
        std::fs::remove_file(bench.settings.folder.join(format!("run/{id}/allocation.json"))).unwrap();
        bench.resume().await;
        bench.change(id, |old| old.desired = DesiredStatus::Stop);
        // A further assignment does not end it either.
        bench.assign();
        bench.ends(id, Complete).await;
        assert!(!is_alive(&pids[0]) && !is_alive(&pids[2]));
        eventually("the folder is deleted", || !bench.folder(id).exists()).await;
    }

    async fn an_exclusive_task_whose_supervisor_is_frozen_dies_under_the_next_agent(bench) {
        let id = bench.run_with("service", json!({"Tasks": [task("t", STUBBORN, json!({}))]}), |new| new.exclusive = true);
        let pids = bench.lease_until_started(id).await;
        send(&pids[1], Signal::STOP);
        bench.agent.detach().await;
        bench.resume().await;
        bench.assign();
        bench.ends(id, Lost).await;
        assert!(!is_alive(&pids[0]) && !is_alive(&pids[2]));
    }

    async fn a_running_task_is_announced_to_the_successor_of_a_crashed_guard(bench) {
        bench.agent.detach().await;
        bench.settings.watchdog = Some(bench.place.path().join("no-device"));
        let guard = bench.listen("guard.socket");
        bench.resume().await;
        let id = bench.run_with("service", json!({"Tasks": [task("t", STUBBORN, json!({}))]}), |new| new.exclusive = true);
        bench.grant(id, Duration::from_secs(600));
        let greet_and_crash = async |greeting: &str| {
            let (mut link, _) = guard.accept().await.unwrap();
            link.write_all(greeting.as_bytes()).await.unwrap();
            let line = BufReader::new(link).lines().next_line().await.unwrap()?;
            serde_json::from_str::<serde_json::Value>(&line).ok()
        };
        let guards = async {
            let first = greet_and_crash("ready\n").await.unwrap();
            assert_eq!(greet_and_crash("the device is busy\n").await, None);
            let next = greet_and_crash("ready\n").await.unwrap();
            assert_eq!((&next["number"], &next["lease"]), (&first["number"], &first["lease"]));
        };
        tokio::time::timeout(DEADLINE, guards).await.unwrap();
        bench.line(id, 0).await;
    }

    async fn no_guard_starts_while_a_task_outlives_its_lease(bench) {
        let group = json!({"Tasks": [task("t", STUBBORN, json!({}))]});
        let id = bench.run_with("service", group, |new| new.exclusive = true);
        bench.lease_until_started(id).await;
        bench.agent.detach().await;
        let record = std::fs::read(bench.settings.folder.join(format!("run/{id}/supervisors/t/run.json"))).unwrap();
        let mut run: serde_json::Value = serde_json::from_slice(&record).unwrap();
        run["lease"] = json!({"kill_at_ms": 1, "starve_at_ms": 1_u64 << 50});
        // This supervisor never reports an exit.
        let supervisor = bench.listen(&format!("run/{id}/supervisors/t/socket"));
        bench.settings.watchdog = Some(bench.place.path().join("no-device"));
        bench.resume().await;
        let (mut link, _) = tokio::time::timeout(DEADLINE, supervisor.accept()).await.unwrap().unwrap();
        link.write_all(format!("{}\n", json!({"running": [run, {}]})).as_bytes()).await.unwrap();
        let state = bench.until(id, |state| says(state, "t", "watchdog")).await;
        assert!(says(&state, "t", "outlived its lease"), "{state:#?}");
    }

    async fn the_next_agent_kills_an_overdue_task_whose_supervisor_never_greets(bench) {
        let id = bench.run_with("service", json!({"Tasks": [task("t", STUBBORN, json!({}))]}), |new| new.exclusive = true);
        bench.grant(id, Duration::from_secs(600));
        let pids = bench.lease_until_started(id).await;
        bench.agent.detach().await;
        let _silent = bench.listen(&format!("run/{id}/supervisors/t/socket"));
        bench.resume().await;
        bench.assign();
        bench.grant(id, Duration::from_millis(200));
        eventually("all have exited", || !pids.iter().any(|pid| is_alive(pid))).await;
        // The supervisor has only observed the kill.
        let record = std::fs::read_to_string(bench.settings.folder.join(format!("run/{id}/supervisors/t/run.json"))).unwrap();
        assert!(record.contains(r#""cause":"itself""#), "{}", record.trim());
    }

    async fn an_exclusive_task_without_a_record_and_with_a_frozen_supervisor_dies_with_its_lease(bench) {
        let id = bench.run_with("service", json!({"Tasks": [task("t", STUBBORN, json!({}))]}), |new| new.exclusive = true);
        let pids = bench.lease_until_started(id).await;
        send(&pids[1], Signal::STOP);
        bench.agent.detach().await;
        std::fs::remove_file(bench.settings.folder.join(format!("run/{id}/allocation.json"))).unwrap();
        // The node is cut off, so no assignment arrives.
        bench.resume().await;
        eventually("all have exited", || !pids.iter().any(|pid| is_alive(pid))).await;
    }

    async fn an_exclusive_task_does_not_start_with_a_file_as_its_watchdog(bench) {
        bench.agent.detach().await;
        let file = bench.place.path().join("plain-file");
        std::fs::write(&file, "").unwrap();
        bench.settings.watchdog = Some(file);
        bench.resume().await;
        let id = bench.run_with("service", json!({"Tasks": [task("t", STAYS, json!({}))]}), |new| new.exclusive = true);
        bench.grant(id, Duration::from_secs(60));
        assert!(says(&*bench.ends(id, Failed).await, "t", "Inappropriate ioctl"));
    }

    async fn the_sticky_disk_of_a_drained_allocation_is_no_garbage(bench) {
        let group = json!({"Tasks": [task("t", STAYS, json!({}))], "EphemeralDisk": {"Sticky": true}});
        let ids = [(); 2].map(|()| bench.run_with("service", group.clone(), |_| {}));
        for (id, is_drained) in ids.into_iter().zip([true, false]) {
            bench.line(id, 0).await;
            bench.change(id, |old| (old.desired, old.migrate) = (DesiredStatus::Stop, is_drained));
            bench.ends(id, Complete).await;
        }
        let request = axum::http::Request::put("/v1/client/gc").body("".into()).unwrap();
        assert_eq!(bench.agent.answer(request).await.status(), 200);
        assert_eq!(ids.map(|id| bench.folder(id).exists()), [true, false]);
    }

    async fn a_replacement_waits_for_its_predecessor_and_takes_its_data(bench) {
        let group = |script| json!({"Tasks": [task("t", script, json!({}))], "EphemeralDisk": {"Sticky": true}});
        let script = "trap 'sleep 0.1; echo a > local/f; echo b > ../alloc/data/f; exit' INT; echo up; while :; do sleep 0.05; done";
        let old = bench.run_with("service", group(script), |_| {});
        bench.line(old, 0).await;
        bench.assignment.allocations.clear();
        let new = bench.run_with("batch", group("cat local/f ../alloc/data/f | xargs"), |new| new.previous = Some(old));
        assert_eq!(bench.line(new, 0).await, ["a", "b"]);
        eventually("the old folder is deleted", || !bench.folder(old).exists()).await;
    }

    async fn data_of_an_allocation_that_a_restore_forgets_waits_for_its_instance(bench) {
        let script = "found=$(cat local/f); echo a > local/f; echo found $found; exec sleep 100";
        let group = json!({"Tasks": [task("t", script, json!({}))], "EphemeralDisk": {"Sticky": true}});
        let forgotten = bench.run_with("service", group.clone(), |_| {});
        bench.line(forgotten, 0).await;
        let job = bench.assignment.allocations.remove(0).job.clone();
        bench.assign();
        bench.until(forgotten, |state| state.status.is_terminal()).await;
        let other = bench.run_with("service", group.clone(), |new| (new.job, new.index) = (job.clone(), 1));
        assert_eq!(bench.line(other, 0).await, ["found"]);
        // The snapshot has it as running.
        let running = (*bench.until(other, |state| state.status == Running).await).clone();
        let restored = bench.run_with("service", group, |new| (new.job, new.state) = (job, running));
        assert_eq!(bench.line(restored, 0).await, ["found", "a"]);
        eventually("the old folder is deleted", || !bench.folder(forgotten).exists()).await;
    }

    async fn each_deployment_gets_a_verdict_and_waiting_for_a_group_does_not_count(bench) {
        let update = |least: u64, deadline: u64| json!({"HealthCheck": "task_states", "MinHealthyTime": least, "HealthyDeadline": deadline});
        let meta = json!({"revoada.depends-on": "other:healthy"});
        let group = json!({"Tasks": [task("t", STAYS, json!({}))], "Update": update(20 * MS, 60_000 * MS), "Meta": meta});
        let id = bench.run_with("service", group, |new| new.deployment = Some(WorkId(1)));
        let is_last = |state: &revoada_scheduler::AllocationState| state.tasks["t"].events.last().is_some_and(|last| last.kind == "Waiting");
        let prepared = bench.until(id, |state| says(state, "t", "Building Task Directory") && is_last(state)).await;
        assert_eq!(prepared.tasks["t"].started_ns, 0);
        let job = bench.assignment.allocations[0].job.clone();
        bench.assignment.peers = vec![PeerAllocation { job, group: "other".to_owned(), ready: true, ..Default::default() }];
        for deployment in [Some(WorkId(1)), Some(WorkId(2))] {
            bench.change(id, |old| old.deployment = deployment);
            bench.until(id, |state| state.health.as_ref().is_some_and(|it| it.healthy && it.deployment == deployment)).await;
        }
        let group = json!({"Tasks": [task("t", STAYS, json!({}))], "Update": update(60_000 * MS, MS)});
        let id = bench.run_with("service", group, |new| new.deployment = Some(WorkId(3)));
        bench.until(id, |state| state.health.as_ref().is_some_and(|health| !health.healthy)).await;
    }

    async fn a_task_waits_for_its_variable_and_follows_its_changes(bench) {
        let text = r#"V={{ with nomadVar "nomad/jobs" }}{{ .v }}{{ end }}"#;
        let template = json!({"EmbeddedTmpl": text, "DestPath": "secrets/env", "Envvars": true, "ChangeMode": "restart"});
        let id = bench.run("service", &[task("t", "echo $V; exec sleep 100", json!({"Templates": [template]}))]);
        bench.until(id, |state| says(state, "t", "Waiting for the secrets in the variable nomad/jobs")).await;
        for (number, value) in ["one", "two"].into_iter().enumerate() {
            let (key, items) = (NamespacedName::new("default", "nomad/jobs"), [("v".to_owned(), value.to_owned())].into());
            bench.assignment.variables = vec![JobVariable { key, items, ..Default::default() }.into()];
            bench.assign();
            assert_eq!(bench.line(id, number).await, [value]);
        }
    }

    async fn a_changed_template_restarts_its_task_under_the_next_agent_and_an_unchanged_one_keeps_its_edits(bench) {
        let text = r#"V={{ with nomadVar "nomad/jobs" }}{{ .v }}{{ end }}"#;
        let env = json!({"EmbeddedTmpl": text, "DestPath": "local/env", "Envvars": true, "ChangeMode": "restart", "Splay": 1_000_000_000_000 * MS});
        let own = json!({"EmbeddedTmpl": "given", "DestPath": "local/own", "ChangeMode": "noop"});
        let set = |bench: &mut AgentBench, value: &str| {
            let (key, items) = (NamespacedName::new("default", "nomad/jobs"), [("v".to_owned(), value.to_owned())].into());
            bench.assignment.variables = vec![JobVariable { key, items, ..Default::default() }.into()];
            bench.assign();
        };
        set(bench, "one");
        let script = "echo $V > local/own; echo $V; exec sleep 100";
        let id = bench.run("service", &[task("t", script, json!({"Templates": [own, env]}))]);
        bench.line(id, 0).await;
        set(bench, "two");
        let stored = bench.settings.folder.join(format!("run/{id}/progress.json"));
        eventually("the splay begins", || std::fs::read_to_string(&stored).is_ok_and(|text| text.contains("changed_templates"))).await;
        assert_eq!(bench.read(id, "t/local/own"), "one\n");
        bench.agent.detach().await;
        bench.resume().await;
        bench.assign();
        assert_eq!(bench.line(id, 1).await, ["two"]);
    }

    async fn an_edited_copy_outlasts_restarts_of_its_agent_and_of_its_task(bench) {
        let own = json!({"EmbeddedTmpl": "given\n", "DestPath": "local/own", "Splay": 0});
        let text = r#"{{ with nomadVar "nomad/jobs" }}{{ .v }}{{ end }}"#;
        let variable = json!({"EmbeddedTmpl": text, "DestPath": "local/v", "Splay": 0});
        let set = |bench: &mut AgentBench, value: &str| {
            let (key, items) = (NamespacedName::new("default", "nomad/jobs"), [("v".to_owned(), value.to_owned())].into());
            bench.assignment.variables = vec![JobVariable { key, items, ..Default::default() }.into()];
            bench.assign();
        };
        set(bench, "one");
        let script = "cat local/v >> local/own; tail -n 1 local/own; echo; exec sleep 100";
        let id = bench.run("service", &[task("t", script, json!({"Templates": [own, variable]}))]);
        assert_eq!(bench.line(id, 0).await, ["one"]);
        bench.until(id, |state| state.status == Running).await;
        bench.agent.detach().await;
        bench.resume().await;
        set(bench, "two");
        assert_eq!(bench.line(id, 1).await, ["onetwo"]);
    }

    async fn an_edited_file_outlasts_an_error_of_another_template(bench) {
        let own = json!({"EmbeddedTmpl": "given", "DestPath": "local/own", "ChangeMode": "noop"});
        let text = r#"{{ with nomadVar "nomad/jobs" }}{{ .v }}{{ end }}"#;
        let env = json!({"EmbeddedTmpl": text, "DestPath": "local/env", "Envvars": true, "ChangeMode": "noop"});
        let set = |bench: &mut AgentBench, value: &str| {
            let (key, items) = (NamespacedName::new("default", "nomad/jobs"), [("v".to_owned(), value.to_owned())].into());
            bench.assignment.variables = vec![JobVariable { key, items, ..Default::default() }.into()];
            bench.assign();
        };
        set(bench, "V=1");
        let script = "echo edited > local/own; echo up; exec sleep 100";
        let id = bench.run("service", &[task("t", script, json!({"Templates": [own, env]}))]);
        bench.line(id, 0).await;
        bench.until(id, |state| state.status == Running).await;
        set(bench, "no assignment");
        bench.until(id, |state| says(state, "t", "error parsing env template")).await;
        set(bench, "V=3");
        eventually("it renders after the error", || bench.read(id, "t/local/env") == "V=3").await;
        assert_eq!(bench.read(id, "t/local/own"), "edited\n");
    }

    async fn a_poststop_task_of_a_purged_job_gets_the_last_variables(bench) {
        let template = json!({"EmbeddedTmpl": r#"{{ with nomadVar "nomad/jobs" }}{{ .v }}{{ end }}"#, "DestPath": "local/v"});
        let cleanup = task("p", ":", json!({"Templates": [template], "Lifecycle": {"Hook": "poststop"}}));
        let (key, items) = (NamespacedName::new("default", "nomad/jobs"), [("v".to_owned(), "last".to_owned())].into());
        bench.assignment.variables = vec![JobVariable { key, items, ..Default::default() }.into()];
        let id = bench.run("service", &[task("t", STAYS, json!({})), cleanup]);
        bench.until(id, |state| state.status == Running).await;
        bench.assignment.jobs.clear();
        bench.assignment.variables.clear();
        bench.change(id, |old| old.desired = DesiredStatus::Stop);
        // They also outlast further assignments.
        bench.assign();
        bench.ends(id, Complete).await;
        assert_eq!(bench.read(id, "p/local/v"), "last");
    }

    async fn a_poststop_task_does_not_wait_for_ever_for_a_variable(bench) {
        let template = json!({"EmbeddedTmpl": r#"{{ with nomadVar "nomad/jobs" }}{{ .v }}{{ end }}"#, "DestPath": "local/v"});
        let cleanup = task("p", ":", json!({"Templates": [template], "Lifecycle": {"Hook": "poststop"}}));
        let id = bench.run("service", &[task("t", STAYS, json!({})), cleanup]);
        bench.line(id, 0).await;
        bench.change(id, |old| old.desired = DesiredStatus::Stop);
        assert!(says(&*bench.ends(id, Failed).await, "p", "its job is stopped or purged"));
    }

    async fn a_script_check_runs_inside_its_task_and_requests_reach_it(bench) {
        let isolated = json!({"Driver": "exec"});
        for mut fields in [json!({})].into_iter().chain(isolates(bench).await.then_some(isolated)) {
            let script = "test -e $NOMAD_TASK_DIR/f && test $(id -u) = $(cat local/f)";
            let check = json!({"Type": "script", "Command": "sh", "Args": ["-c", script], "Interval": 20 * MS, "Timeout": 5_000 * MS});
            fields["Services"] = json!([{"Name": "web", "Checks": [check]}]);
            let script = "trap 'id -u > local/f' HUP; echo up; while :; do sleep 0.05; done";
            let id = bench.run("service", &[task("t", script, fields)]);
            bench.line(id, 0).await;
            assert!(!bench.until(id, |state| !state.services.is_empty()).await.ready);
            bench.put(id, "signal", r#"{"Signal": "SIGHUP"}"#).await;
            bench.until(id, |state| state.ready).await;
            bench.put(id, "restart", "{}").await;
            bench.line(id, 1).await;
            bench.change(id, |old| old.desired = DesiredStatus::Stop);
            let state = bench.ends(id, Complete).await;
            assert!(state.services.is_empty() && state.tasks["t"].restarts == 1);
        }
    }

    async fn the_next_agent_keeps_a_service_healthy_until_its_check_has_run(bench) {
        let script = "test ! -e local/slow || exec sleep 100";
        let check = json!({"Type": "script", "Command": "sh", "Args": ["-c", script], "Interval": 100_000 * MS, "Timeout": 100_000 * MS});
        let id = bench.run("service", &[task("t", STAYS, json!({"Services": [{"Name": "db", "Checks": [check]}]}))]);
        bench.until(id, |state| state.ready && !state.services.is_empty()).await;
        bench.agent.detach().await;
        std::fs::write(bench.folder(id).join("t/local/slow"), "").unwrap();
        bench.resume().await;
        bench.assign();
        assert!(bench.until(id, |state| !state.services.is_empty()).await.services[0].healthy);
        bench.put(id, "restart", "{}").await;
        bench.until(id, |state| state.services.first().is_some_and(|service| !service.healthy)).await;
    }

    async fn the_machine_and_its_services_follow_a_new_address(bench) {
        let (address, present) = tokio::sync::watch::channel([127, 0, 0, 1]);
        bench.settings.address = revoada_agent::NodeAddress::following(move || (*present.borrow()).into());
        bench.settings.reserved_ports = [7_100, 20_000].into();
        let before = bench.agent.fingerprint().borrow().attributes["unique.revoada.started-ms"].clone();
        let id = bench.run("service", &[task("t", STAYS, json!({"Services": [{"Name": "db"}]}))]);
        bench.until(id, |state| state.services.iter().any(|service| service.address == "127.0.0.1")).await;
        bench.agent.detach().await;
        bench.resume().await;
        bench.assign();
        bench.until(id, |state| !state.services.is_empty()).await;
        address.send_replace([127, 0, 0, 2]);
        let state = bench.until(id, |state| state.services.iter().any(|service| service.address == "127.0.0.2")).await;
        assert_eq!(state.tasks["t"].restarts, 0);
        let mut fingerprint = bench.agent.fingerprint();
        let machine = fingerprint.wait_for(|machine| machine.address == "127.0.0.2").await.unwrap().clone();
        assert_eq!(machine.attributes["unique.network.ip-address"], "127.0.0.2");
        assert_ne!(machine.attributes["unique.revoada.started-ms"], before);
        assert!(machine.reserved_ports().eq([7_100, 20_000]));
    }

    async fn a_port_that_another_program_holds_is_named_before_the_start(bench) {
        let holder = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = AllocatedPort { label: "http".to_owned(), value: holder.local_addr().unwrap().port(), ..Default::default() };
        let id = bench.run_with("service", json!({"Tasks": [task("t", STAYS, json!({}))]}), |new| new.ports = vec![port]);
        let state = bench.ends(id, Failed).await;
        assert!(says(&state, "t", "is already in use by") && !kinds(&state, "t").contains(&"Started"));
    }

    async fn a_full_disk_drops_output_and_does_not_block_the_task(bench) {
        if !isolates(bench).await {
            return;
        }
        let disk = bench.settings.folder.join("allocs");
        std::fs::create_dir(&disk).unwrap();
        rustix::mount::mount("tmpfs", &disk, "tmpfs", rustix::mount::MountFlags::empty(), c"size=64k").unwrap();
        let id = bench.run("batch", &[task("t", "head -c 5000000 /dev/zero", json!({}))]);
        let state = bench.until(id, |state| state.status.is_terminal()).await;
        rustix::mount::unmount(&disk, rustix::mount::UnmountFlags::DETACH).unwrap();
        assert!(state.status == Complete && says(&state, "t", "disk is full"), "{state:#?}");
    }

    async fn an_exec_task_is_nobody_in_its_own_root(bench) {
        if !isolates(bench).await {
            return;
        }
        let volume = bench.place.path().join("volume");
        std::fs::create_dir(&volume).unwrap();
        std::fs::set_permissions(&volume, std::fs::Permissions::from_mode(0o777)).unwrap();
        let script = "echo $(id -un) $$ $NOMAD_TASK_DIR $(grep NoNewPrivs /proc/self/status) > /dev/stdout
            touch /local/f /alloc/data/f /secrets/f /srv/rw/f && ! touch /ro/g && ! test -e /home && stat -fc %T /secrets";
        let mounts = json!([{"Volume": "v", "Destination": "/srv/rw"}, {"Volume": "v", "Destination": "/ro", "ReadOnly": true}]);
        let tasks = [task("t", script, json!({"Driver": "exec", "VolumeMounts": mounts}))];
        let id = bench.run_with("batch", json!({"Tasks": tasks, "Volumes": {"v": {"Source": "volume"}}}), |_| {});
        bench.ends(id, Complete).await;
        assert_eq!(bench.read(id, "alloc/logs/t.stdout.0"), "nobody 2 /local NoNewPrivs: 1\ntmpfs\n");
        assert!(volume.join("f").exists() && bench.folder(id).join("alloc/data/f").exists());
        let script = "echo $PWD $(grep CapEff /proc/self/status)";
        let config = json!({"command": "sh", "args": ["-c", script], "work_dir": "/alloc", "cap_add": ["chown"]});
        let id = bench.run("batch", &[task("t", "", json!({"Driver": "exec", "Config": config}))]);
        assert_eq!(bench.line(id, 0).await, ["/alloc", "CapEff:", "0000000000000001"]);
        if !limits_memory() {
            not_run("a task that runs out of memory", "it needs the memory controller of cgroups");
            return;
        }
        let id = bench.run("batch", &[task("t", "head -c 100000000 /dev/zero | tail", json!({"Driver": "exec"}))]);
        assert!(says(&*bench.ends(id, Failed).await, "t", "OOM Killed"));
    }

    async fn raw_exec_runs_as_another_user_and_refuses_volumes(bench) {
        let id = bench.run("batch", &[task("t", ":", json!({"VolumeMounts": [{"Volume": "v", "Destination": "/v"}]}))]);
        assert!(says(&*bench.ends(id, Failed).await, "t", "raw_exec cannot mount volumes"));
        if isolates(bench).await {
            let script = "touch $NOMAD_TASK_DIR/f $NOMAD_SECRETS_DIR/f && id -un";
            let id = bench.run("batch", &[task("t", script, json!({"User": "nobody"}))]);
            bench.ends(id, Complete).await;
            assert_eq!(bench.line(id, 0).await, ["nobody"]);
        }
    }
}

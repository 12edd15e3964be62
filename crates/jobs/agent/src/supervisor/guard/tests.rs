use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use super::super::protocol::{LeaseDeadlines, RECORD, TaskExit};
use super::*;

/// A time that no test reaches.
const NEVER_MS: u64 = u64::MAX;

fn leased(kill_at_ms: u64, starve_at_ms: u64) -> TaskRun {
    TaskRun {
        lease: Some(LeaseDeadlines {
            stop_at_ms: 0,
            kill_at_ms,
            starve_at_ms,
        }),
        ..TaskRun::default()
    }
}

fn announced(run: TaskRun) -> GuardedRun {
    GuardedRun {
        run,
        supervisor_folder: None,
    }
}

fn guarded() -> (GuardedRuns, TaskRun) {
    let (runs, run) = (GuardedRuns::default(), leased(14, 15));
    runs.accept(announced(run.clone()));
    (runs, run)
}

#[test]
fn the_watchdog_starves_only_while_a_process_survives_its_lease() {
    let (runs, _) = guarded();
    let is_fed = |now_ms, kill: &dyn Fn(&TaskRun) -> bool| {
        runs.sweep(now_ms, kill);
        runs.allow_feeding(now_ms)
    };
    assert!(is_fed(13, &|_| panic!("the lease has time left")));
    assert!(is_fed(14, &|_| true));
    assert!(!is_fed(15, &|_| true));
    assert!(is_fed(16, &|_| false));
    assert!(runs.0.lock().is_empty());
}

#[test]
fn the_next_run_of_a_task_takes_the_place_of_one_whose_end_was_not_announced() {
    let (runs, run) = guarded();
    let markers = vec!["another task".to_owned()];
    runs.accept(announced(TaskRun {
        number: 1,
        markers,
        ..run.clone()
    }));
    runs.accept(announced(TaskRun { number: 2, ..run }));
    assert_eq!(runs.0.lock().keys().collect::<Vec<_>>(), [&1, &2]);
}

#[test]
fn a_run_that_has_ended_is_not_killed_when_its_lease_ends() {
    let (runs, run) = guarded();
    let exit = Some(TaskExit::default());
    runs.accept(announced(TaskRun { exit, ..run }));
    runs.sweep(20, &|_| panic!("its cgroup is that of the next run"));
    assert!(runs.allow_feeding(20));
}

#[test]
fn an_announcement_is_a_plain_run_for_the_guard_and_the_agent_of_the_last_release() {
    let run = leased(14, 15);
    let new = GuardedRun {
        run: run.clone(),
        supervisor_folder: Some("/a".into()),
    };
    assert_eq!(serde_json::from_slice::<TaskRun>(&line(&new)).unwrap(), run);
    assert_eq!(serde_json::from_slice::<GuardedRun>(&line(&run)).unwrap().run, run);
}

/// A file in the place of a watchdog. It gets a dot for each feeding, and `V` at the end.
struct FileTimer(File);

impl ResetTimer for FileTimer {
    fn feed(&mut self) -> io::Result<()> {
        self.0.write_all(b".")
    }

    fn disarm(mut self: Box<Self>) -> io::Result<()> {
        self.0.write_all(b"V")
    }
}

/// A guard whose agent has announced one run and has exited, as at a shutdown.
struct OrphanedGuard {
    /// It has the device and the supervisor's record.
    folder: tempfile::TempDir,
    thread: JoinHandle<io::Result<()>>,
}

impl OrphanedGuard {
    fn start(run: TaskRun, kill: impl Fn(&TaskRun) -> bool + Send + 'static) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(folder.path().join(SOCKET)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let device = Box::new(FileTimer(File::create(folder.path().join("device")).unwrap()));
        let ((mut agent, first), runs) = (UnixStream::pair().unwrap(), GuardedRuns::start(kill).unwrap());
        let thread = thread::spawn(move || keep_watchdog(&listener, LineConnection::new(first), &runs, device));
        BufReader::new(&agent).read_line(&mut String::new()).unwrap();
        let supervisor_folder = Some(folder.path().to_owned());
        agent.write_all(&line(&GuardedRun { run, supervisor_folder })).unwrap();
        Self { folder, thread }
    }

    fn written(&self) -> String {
        fs::read_to_string(self.folder.path().join("device")).unwrap()
    }

    fn until(&self, what: &str, condition: impl Fn(&str) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !condition(&self.written()) {
            assert!(Instant::now() < deadline, "the guard never {what}");
            thread::sleep(Duration::from_millis(10));
        }
    }

    fn keeps_feeding(&self) {
        let before = self.written().len();
        self.until("feeds on", |written| {
            written.len() >= before + 5 && !written.contains('V')
        });
    }

    fn disarms(self) {
        self.until("disarms", |written| written.ends_with('V'));
        self.thread.join().unwrap().unwrap();
    }

    fn record(&self, run: &TaskRun) {
        fs::write(self.folder.path().join(RECORD), line(run)).unwrap();
    }
}

/// A guard that stayed armed would be frozen or killed with the last processes of the machine, which is then reset.
#[test]
fn the_watchdog_is_disarmed_when_the_last_task_ends_after_its_agent() {
    let run = TaskRun {
        number: 2,
        ..leased(NEVER_MS, NEVER_MS)
    };
    let ended = TaskRun {
        exit: Some(TaskExit::default()),
        ..run.clone()
    };
    let guard = OrphanedGuard::start(run.clone(), |_| panic!("the lease has time left"));
    // Neither an earlier run's end nor a killed supervisor shows that this run has ended.
    for record in [
        TaskRun {
            number: 1,
            ..ended.clone()
        },
        run,
    ] {
        guard.record(&record);
        guard.keeps_feeding();
    }
    guard.record(&ended);
    guard.disarms();
}

#[test]
fn the_watchdog_is_fed_while_a_slow_search_for_processes_runs() {
    let ((began, has_begun), (finish, is_finished)) = (mpsc::channel(), mpsc::channel());
    let guard = OrphanedGuard::start(leased(0, NEVER_MS), move |_| {
        began.send(()).unwrap();
        is_finished.recv().unwrap()
    });
    has_begun.recv().unwrap();
    guard.keeps_feeding();
    finish.send(false).unwrap();
    guard.disarms();
}

//! The life of the engine's process: its start, the requests of its node, and its end.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use revoada_mirror::{CopyRole, Input};
use revoada_system::unix_socket::ShortSocketPath;
use rustix::fs::FlockOperation;

use super::{DiskWork, Engine, State, now_ms, spawn};
use crate::control::{self, ANSWER_TIME_MAX, Answer, Request, WATCH_TIME_MAX};
use crate::error::Doing as _;
use crate::system::StopSignals;
use crate::{folder, isolation};

/// The interval at which the progress of a resync is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The time in which a loop device clears itself after the unmount. It does not while another namespace has the mount.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(2);
/// The time for the other copies to store their tokens. It is longer than the protocol's patience.
const SEAL_TIME_MAX: Duration = Duration::from_secs(7);
/// The time for the own disk to store a token.
const REST_TIME_MAX: Duration = Duration::from_secs(4);
/// The time for which an engine keeps serving after SIGTERM, so that a shutdown can end the tasks and unmount first.
const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(40);
/// The pause after a failure to accept, such as a lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Runs an engine. It reads its first orders from its input, and answers them on its output.
pub(crate) fn serve(folder: &Path) -> io::Result<()> {
    let signals = StopSignals::block();
    let (engine, _lock) = start_and_answer(folder, isolation::isolate)?;
    signals.wait();
    engine.wait_until(SHUTDOWN_TIME_MAX, |state| !is_in_use(state));
    engine.stop();
    std::process::exit(0)
}

/// Runs the engine of a trial until its input ends. It stays in the control group of its parent, and gets no priority.
pub(crate) fn serve_trial(folder: &Path) -> io::Result<()> {
    let _running = start_and_answer(folder, isolation::isolate_mounts)?;
    drop(io::copy(&mut io::stdin(), &mut io::sink()));
    std::process::exit(0)
}

fn start_and_answer(folder: &Path, isolate: fn(&Path) -> io::Result<()>) -> io::Result<(Arc<Engine>, File)> {
    // The other threads could wait for one that has panicked for ever, and the volume with them.
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report_panic(panic);
        std::process::abort();
    }));
    let started = start(folder, isolate);
    let answer = match &started {
        Ok((engine, _)) => engine.answer(Ok(())),
        Err(error) => Answer::Failed(error.to_string()),
    };
    drop(io::stdout().write_all(&control::line(&answer)));
    started
}

fn is_in_use(state: &State) -> bool {
    state.live_session().is_some_and(|session| session.is_open)
}

fn start(folder: &Path, isolate: fn(&Path) -> io::Result<()>) -> io::Result<(Arc<Engine>, File)> {
    let Request::Orders(orders) = control::read(io::stdin())? else {
        return Err(io::Error::other("an engine needs orders on its input"));
    };
    let folder = folder.canonicalize()?;
    isolate(&folder)?;
    let lock = File::options()
        .append(true)
        .create(true)
        .open(folder.join(folder::ENGINE_LOCK))?;
    rustix::fs::fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive)
        .doing("lock the copy, which another engine serves")?;
    // A folder needs a block, which a full disk would lack when this copy has to take over.
    drop(fs::create_dir(folder.join(folder::MOUNT)));
    let engine = Engine::start(&folder, *orders)?;
    let [for_guards, for_node] = std::array::from_fn(|_| engine.clone());
    listen("mirror-guards", &folder.join(folder::DEADLINES), move |stream| {
        for_guards.state.lock().guards.add(stream);
        Ok(())
    })?;
    listen("mirror-control", &folder.join(folder::SOCKET), move |stream| {
        let engine = for_node.clone();
        spawn("mirror-request", move || drop(engine.serve_request(&stream)))
    })?;
    Ok((engine, lock))
}

/// Starts a thread that accepts the connections of this process's own user.
fn listen(name: &str, socket: &Path, serve: impl Fn(UnixStream) -> io::Result<()> + Send + 'static) -> io::Result<()> {
    drop(fs::remove_file(socket));
    let listener = UnixListener::bind(ShortSocketPath::of(socket)?.path()).doing("create the engine's socket")?;
    let admit = move |stream: UnixStream| {
        let is_own = rustix::net::sockopt::socket_peercred(&stream)?.uid == rustix::process::geteuid();
        if is_own { serve(stream) } else { Ok(()) }
    };
    spawn(name, move || {
        for stream in listener.incoming() {
            if stream.and_then(&admit).is_err() {
                std::thread::sleep(ACCEPT_PAUSE);
            }
        }
    })
}

impl Engine {
    fn serve_request(self: &Arc<Self>, mut stream: &UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(ANSWER_TIME_MAX))?;
        let request = control::read(stream);
        let should_exit = matches!(request, Ok(Request::Stop));
        let answer = self.answer(request.and_then(|request| self.perform(request)));
        let sent = stream.write_all(&control::line(&answer));
        if should_exit {
            std::process::exit(0);
        }
        sent
    }

    fn answer(&self, result: io::Result<()>) -> Answer {
        let mut state = self.state.lock();
        match result {
            Ok(()) => Answer::Done {
                status: Box::new(state.status(&self.disk_watch).clone()),
                size_bytes: state.machine.record().size_bytes,
            },
            Err(error) => Answer::Failed(error.to_string()),
        }
    }

    fn perform(self: &Arc<Self>, request: Request) -> io::Result<()> {
        match request {
            Request::Status => {}
            Request::Watch { serial } => self.watch(serial),
            Request::Orders(orders) => self.follow(*orders)?,
            Request::Open => self.handle(Input::Open, DiskWork::Background),
            Request::Serve => self.start_session()?,
            Request::Mounted {
                size_bytes,
                growth_needs_remount,
            } => {
                if let Some(session) = &mut self.state.lock().session {
                    (session.mounted_size_bytes, session.growth_needs_remount) = (size_bytes, growth_needs_remount);
                }
                self.status_changed.notify_all();
                // A comparison may have become due while the volume was not mounted.
                let _ = self.notes_changed.try_send(());
            }
            Request::Close => self.close(),
            Request::Stop => self.stop(),
        }
        Ok(())
    }

    /// Waits until the status has another serial. Progress wakes nobody, so it is polled while a copy is not in sync.
    fn watch(&self, serial: u64) {
        let deadline = Instant::now() + WATCH_TIME_MAX;
        let mut state = self.state.lock();
        // The node asks again at once after each answer, so progress must not end the wait at once.
        let is_progress_only = |state: &mut State| {
            let before = state.status.clone();
            let mut after = state.status(&self.disk_watch).clone();
            (after.serial, after.report.resyncs) = (before.serial, before.report.resyncs.clone());
            after.space = before.space;
            before.serial == serial && before == after
        };
        let mut is_unchanged = is_progress_only(&mut state);
        while is_unchanged && Instant::now() < deadline {
            let record = state.machine.record();
            let may_resync = state.machine.open_epoch().is_some() && record.in_sync.len() < record.copies.len();
            let now_ms = now_ms();
            let stall = match self.disk_watch.stalls_at_ms(now_ms).saturating_sub(now_ms) {
                0 if state.status.report.is_disk_stalled => WATCH_TIME_MAX,
                left_ms => Duration::from_millis(left_ms),
            };
            let pause = if may_resync {
                stall.min(PROGRESS_INTERVAL)
            } else {
                stall
            };
            self.status_changed
                .wait_until(&mut state, deadline.min(Instant::now() + pause));
            is_unchanged = state.status(&self.disk_watch).serial == serial;
        }
    }

    fn wait_until(&self, limit: Duration, is_reached: impl Fn(&State) -> bool) {
        self.status_changed
            .wait_while_for(&mut self.state.lock(), |state| !is_reached(state), limit);
    }

    /// Stops writing: cleanly if the copies answer in time. Then it removes the FUSE file.
    fn close(self: &Arc<Self>) {
        let _mounting = self.mounting.lock();
        self.wait_until(RELEASE_TIME_MAX, |state| !is_in_use(state));
        let has_users = is_in_use(&self.state.lock());
        self.handle(Input::Close { has_users }, DiskWork::Background);
        self.wait_until(SEAL_TIME_MAX, |state| state.machine.role() != CopyRole::Closing);
        self.handle(Input::Abort, DiskWork::Background);
        self.remove_session();
    }

    /// Prepares the exit.
    fn stop(self: &Arc<Self>) {
        self.close();
        self.handle(Input::Stop, DiskWork::Background);
        self.wait_until(REST_TIME_MAX, |state| state.machine.is_at_rest());
    }
}

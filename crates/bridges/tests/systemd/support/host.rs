//! A host with a real systemd of its own, for one test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use test_machines::{BareSystemd, is_root, not_run, output_of, wait_until};

use super::PATIENCE;

/// A systemd that runs as process 1 in namespaces of its own, until this is dropped.
pub struct Host(BareSystemd);

impl Host {
    /// Boots a systemd, and waits until its bus answers. None if the test cannot run here, which is reported.
    pub fn boot(test: &str) -> Option<Self> {
        if !is_root() {
            not_run(test, "it needs root");
            return None;
        }
        // Most containers may not create namespaces.
        let booted = BareSystemd::boot().inspect_err(|error| not_run(test, &format!("{error:#}")));
        let host = Self(booted.ok()?);
        wait_until("its bus answers", PATIENCE, || host.busctl(&["status"])).unwrap();
        Some(host)
    }

    /// Runs `busctl` on the host's bus; returns its output.
    fn busctl(&self, arguments: &[&str]) -> Option<String> {
        let mut command = Command::new("busctl");
        output_of(command.arg(format!("--address={}", self.address())).args(arguments)).ok()
    }

    /// Calls a method of systemd's manager, as another client would.
    pub fn call(&self, method: &[&str]) -> String {
        let to = [
            "call",
            "org.freedesktop.systemd1",
            "/org/freedesktop/systemd1",
            "org.freedesktop.systemd1.Manager",
        ];
        self.busctl(&[&to, method].concat())
            .unwrap_or_else(|| panic!("{method:?} failed; the log of systemd:\n{}", self.log()))
    }

    /// Returns a property of a unit in the form of `busctl`: the type, then the value.
    pub fn property(&self, unit: &str, interface: &str, name: &str) -> String {
        let object = revoada_bridges::systemd::names::object_path(unit);
        let interface = format!("org.freedesktop.systemd1.{interface}");
        let told = self.busctl(&["get-property", "org.freedesktop.systemd1", &object, &interface, name]);
        told.unwrap_or_else(|| panic!("{unit} has no {name}")).trim().to_owned()
    }

    /// Kills its bus, which systemd starts again on the next connection.
    pub fn kill_bus(&self) {
        let processes = self.0.group().unwrap().join("system.slice/dbus.service/cgroup.procs");
        for process in fs::read_to_string(processes).unwrap_or_default().lines() {
            let process = rustix::process::Pid::from_raw(process.parse().unwrap()).unwrap();
            // It may have exited by itself.
            let _ = rustix::process::kill_process(process, rustix::process::Signal::KILL);
        }
    }

    /// Returns the address of its bus.
    pub fn address(&self) -> String {
        format!("unix:path={}", self.0.bus_socket().display())
    }

    /// Starts the systemd of a user beside the machine's own; returns the user's home, and the address of the user's
    /// bus.
    pub fn start_user_manager(&self) -> (PathBuf, String) {
        let home = self.path("home");
        let units = home.join(".config/systemd/user");
        fs::create_dir_all(units.join("default.target.wants")).unwrap();
        fs::write(units.join("dbus.socket"), "[Socket]\nListenStream=%t/bus\n").unwrap();
        let daemon = "/usr/bin/dbus-daemon --session --address=systemd: --nofork --nopidfile --systemd-activation";
        let bus = format!("[Unit]\nRequires=dbus.socket\n[Service]\nType=notify\nExecStart={daemon}\n");
        fs::write(units.join("dbus.service"), bus).unwrap();
        std::os::unix::fs::symlink("../dbus.socket", units.join("default.target.wants/dbus.socket")).unwrap();
        let manager = format!(
            "[Unit]\nDefaultDependencies=no\n[Service]\nType=notify\nDelegate=yes\nExecStartPre=/bin/mkdir -p /run/user/0\n\
             Environment=HOME={} XDG_RUNTIME_DIR=/run/user/0\nExecStart=/lib/systemd/systemd --user --log-target=kmsg\n",
            home.display()
        );
        fs::write(self.path("units/user.service"), manager).unwrap();
        self.call(&["StartUnit", "ss", "user.service", "replace"]);
        let socket = self.path("run/user/0/bus");
        wait_until("the systemd of the user has a bus", PATIENCE, || socket.exists()).unwrap();
        (home, format!("unix:path={}", socket.display()))
    }

    /// Returns its folder of unit files.
    pub fn units(&self) -> PathBuf {
        self.path("run/systemd/system")
    }

    /// Returns a path in the host's folder.
    pub fn path(&self, below: impl AsRef<Path>) -> PathBuf {
        self.0.folder().join(below)
    }

    /// Returns the log of its systemd.
    pub fn log(&self) -> String {
        self.0.log()
    }
}

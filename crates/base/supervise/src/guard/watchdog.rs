//! The machine's watchdog, which resets the machine unless it is fed (Linux: watchdog/watchdog-api.rst).
//!
//! It covers what no signal can kill, and the guard's own death. Only the operator can say which device is free: a device
//! has one user, and systemd takes one if `RuntimeWatchdogSec=` is set.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::ioctl::{Getter, Updater, ioctl, opcode};

/// The longest timeout with which the machine is reset before its lease has ended.
const TIMEOUT_SECONDS: i32 = 4;
/// Time without feeding after which a machine that still runs has no running timer. It exceeds two timeouts, because the
/// kernel feeds the device once more when its user dies.
pub const RESET_WITHIN: Duration = Duration::from_secs(10);
/// Interval at which it is fed.
const FED: Duration = Duration::from_secs(1);
/// Written before closing, this stops the timer.
const STOP: &[u8] = b"V";
/// The kernel's folder with the properties of each device.
const DEVICE_CLASS: &str = "/sys/class/watchdog";

/// `WDIOF_ALARMONLY`: the device does not reset the machine.
const ALARM_ONLY: u32 = 0x0400;

/// `struct watchdog_info`.
#[repr(C)]
struct WatchdogInfo {
    options: u32,
    firmware_version: u32,
    identity: [u8; 32],
}

/// Something that resets the machine unless it is fed.
pub trait ResetTimer: Send {
    /// Gives the machine another few seconds.
    fn feed(&mut self) -> io::Result<()>;

    /// Stops the timer, if that is possible.
    fn disarm(self: Box<Self>) -> io::Result<()>;
}

/// An open watchdog device.
pub struct WatchdogDevice {
    device: File,
    fed: Instant,
}

impl WatchdogDevice {
    /// Opens the device, which starts the timer, and checks that it resets the machine in time.
    pub fn open(path: &Path) -> io::Result<Self> {
        let device = OpenOptions::new()
            .write(true)
            .open(path)
            .map_err(|error| match error.kind() {
                ErrorKind::ResourceBusy => {
                    let text = "another program uses it, such as systemd with RuntimeWatchdogSec=: name another device";
                    io::Error::new(ErrorKind::ResourceBusy, text)
                }
                _ => error,
            })?;
        let opened = Self {
            device,
            fed: Instant::now(),
        };
        match opened.check() {
            Ok(()) => Ok(opened),
            Err(error) => {
                Box::new(opened).disarm()?;
                Err(error)
            }
        }
    }

    /// As [`Self::open`], for a user that ends while the machine runs on: refuses a device whose timer cannot be stopped.
    pub fn open_for_a_while(path: &Path) -> io::Result<Self> {
        if has_no_way_out(Path::new(DEVICE_CLASS), &path.canonicalize()?) {
            let text = "it has `nowayout`, so it would reset the machine after the task exits: name another device";
            return Err(io::Error::new(ErrorKind::Unsupported, text));
        }
        Self::open(path)
    }

    fn check(&self) -> io::Result<()> {
        let refused = |text: String| Err(io::Error::new(ErrorKind::Unsupported, text));
        // SAFETY: `WDIOC_GETSUPPORT` fills a `struct watchdog_info`.
        let info = unsafe {
            ioctl(
                &self.device,
                Getter::<{ opcode::read::<WatchdogInfo>(b'W', 0) }, WatchdogInfo>::new(),
            )
        }?;
        if info.options & ALARM_ONLY != 0 {
            return refused("it raises an alarm and does not reset the machine".to_owned());
        }
        let mut seconds = TIMEOUT_SECONDS;
        // SAFETY: `WDIOC_SETTIMEOUT` reads and writes an `int`.
        unsafe {
            ioctl(
                &self.device,
                Updater::<{ opcode::read_write::<i32>(b'W', 6) }, i32>::new(&mut seconds),
            )
        }?;
        if seconds > TIMEOUT_SECONDS {
            return refused(format!(
                "its timeout is {seconds} s, but must be at most {TIMEOUT_SECONDS} s"
            ));
        }
        Ok(())
    }
}

/// Returns true if the kernel reports that nothing stops a device's timer (Linux: ABI/testing/sysfs-class-watchdog).
fn has_no_way_out(class: &Path, device: &Path) -> bool {
    let name = device.file_name().filter(|name| *name != "watchdog");
    let folder = class.join(name.unwrap_or("watchdog0".as_ref()));
    std::fs::read_to_string(folder.join("nowayout")).is_ok_and(|text| text.trim() == "1")
}

impl ResetTimer for WatchdogDevice {
    fn feed(&mut self) -> io::Result<()> {
        if self.fed.elapsed() < FED {
            return Ok(());
        }
        self.fed = Instant::now();
        self.device.write_all(b"\0")
    }

    fn disarm(mut self: Box<Self>) -> io::Result<()> {
        self.device.write_all(STOP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_that_cannot_be_stopped_is_recognized_under_both_of_its_names() {
        let class = tempfile::tempdir().unwrap();
        for (name, text) in [("watchdog0", "1\n"), ("watchdog1", "0\n")] {
            std::fs::create_dir(class.path().join(name)).unwrap();
            std::fs::write(class.path().join(name).join("nowayout"), text).unwrap();
        }
        let devices = ["/dev/watchdog", "/dev/watchdog0", "/dev/watchdog1", "/dev/watchdog2"];
        let found = devices.map(|device| has_no_way_out(class.path(), Path::new(device)));
        assert_eq!(found, [true, true, false, false]);
    }

    #[test]
    fn a_file_that_is_no_watchdog_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(WatchdogDevice::open(file.path()).is_err());
        // The timer would have been stopped.
        assert_eq!(std::fs::read(file.path()).unwrap(), STOP);
    }
}

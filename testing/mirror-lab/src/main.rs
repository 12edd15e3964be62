//! Runs real engines of mirrored volumes without a cluster: a variable stands in for Raft, and no guard freezes anything.
//!
//! Every experiment needs root, and runs in namespaces of its own, with a time limit. When it ends, the kernel kills its
//! engines. That aborts their FUSE connections, so no mount or loop device is left.

mod bench;
mod cluster;
mod databases;
mod deadlines;
mod power_loss;
mod scenarios;
mod thin;
mod tools;
mod volatile_disk;

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Parser, Subcommand};

use self::scenarios::Scenario;

/// The allocator of the real program, whose memory the benchmark measures.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Tests and benchmarks of the data path of mirrored volumes.
#[derive(Parser)]
struct Arguments {
    /// The time after which an experiment fails.
    #[arg(long, default_value_t = 3_600)]
    timeout_s: u64,
    /// The folder of an experiment that is in its namespaces already.
    #[arg(long, hide = true)]
    inside: Option<PathBuf>,
    #[command(subcommand)]
    command: LabCommand,
}

#[derive(Subcommand)]
enum LabCommand {
    /// Runs one test.
    Test { scenario: Scenario },
    /// Cuts the power under PostgreSQL and SQLite, and checks that no acknowledged commit is lost.
    PowerLoss {
        #[arg(long, default_value_t = 8)]
        cuts: usize,
        /// Keeps flushes from the copies. The test then has to fail.
        #[arg(long)]
        ignore_flushes: bool,
    },
    /// Measures two copies against the plain disk, and prints JSON.
    Bench {
        /// The number of times that each speed is measured.
        #[arg(long, default_value_t = 5)]
        rounds: usize,
        /// The length of one measurement.
        #[arg(long, default_value_t = 3)]
        seconds: u64,
    },
    /// Measures the resync of a full volume with three copies and its random writes, with and without stamps, and prints
    /// JSON. It needs three times the size on the disk.
    BenchStamps {
        #[arg(long, default_value_t = 8_192)]
        size_mib: u64,
        /// The length of the random writes.
        #[arg(long, default_value_t = 10)]
        seconds: u64,
    },
    /// Mounts a disk that loses unflushed writes, and prints the id of its process.
    ///
    /// `kill -9` of that process is a power loss. Then unmount the folder with `umount -l`. The image is created if it
    /// does not exist. Run this in a mount namespace of your own.
    VolatileDisk {
        image: PathBuf,
        folder: PathBuf,
        #[arg(long, default_value_t = 1_024)]
        size_mib: u64,
    },
    /// The process of a volatile disk. Its input is the FUSE connection.
    #[command(hide = true)]
    ServeDisk { image: PathBuf },
}

fn main() -> ExitCode {
    let words: Vec<OsString> = std::env::args_os().skip(1).collect();
    if let [task, mirror, rest @ ..] = &words[..]
        && (task.to_str(), mirror.to_str()) == (Some("task"), Some("mirror"))
    {
        return revoada_mirror_engine::engine_main(rest);
    }
    match run(Arguments::parse(), &words) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments, words: &[OsString]) -> Result<()> {
    let folder = match (&arguments.command, &arguments.inside) {
        (
            LabCommand::VolatileDisk {
                image,
                folder,
                size_mib,
            },
            _,
        ) => {
            println!("{}", volatile_disk::mount(image, folder, size_mib << 20)?.id());
            return Ok(());
        }
        (LabCommand::ServeDisk { image }, _) => return volatile_disk::serve(image),
        (_, None) => return run_in_namespaces(words, Duration::from_secs(arguments.timeout_s)),
        (_, Some(folder)) => folder,
    };
    tools::run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    match arguments.command {
        LabCommand::Test { scenario } => scenario.run(folder),
        LabCommand::PowerLoss { cuts, ignore_flushes } => power_loss::run(folder, cuts, ignore_flushes),
        LabCommand::Bench { rounds, seconds } => bench::run(folder, rounds, seconds),
        LabCommand::BenchStamps { size_mib, seconds } => bench::run_stamps(folder, size_mib, seconds),
        LabCommand::VolatileDisk { .. } | LabCommand::ServeDisk { .. } => Ok(()),
    }
}

/// Runs this program again as the second process of new namespaces. The first is a shell, which never touches a volume,
/// so its end can always take the engines with it.
fn run_in_namespaces(words: &[OsString], limit: Duration) -> Result<()> {
    revoada_mirror_engine::check_machine()?;
    let folder = tempfile::Builder::new().prefix("mirror-lab-").tempdir()?;
    fs::set_permissions(folder.path(), Permissions::from_mode(0o755))?;
    let mut command = Command::new("timeout");
    command.args(["--foreground", "--signal=KILL", &limit.as_secs().to_string()]);
    command.args([
        "unshare",
        "--mount",
        "--net",
        "--ipc",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
    ]);
    command
        .args(["sh", "-c", "\"$@\"; exit $?", "sh"])
        .arg(std::env::current_exe()?);
    let status = command
        .arg("--inside")
        .arg(folder.path().canonicalize()?)
        .args(words)
        .status()?;
    ensure!(status.success(), "the experiment ended with {status}");
    Ok(())
}

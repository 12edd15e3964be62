//! Backups in a restic repository, by the commands that people type, on hosts that each have a podman of their own.

mod databases;
mod disaster;
mod failures;
mod host_paths;
mod jobs;
mod volumes;

use std::fs;
use std::ops::Deref;

use revoada::core::declaration::{ClusterDeclaration, DeclarationFormat, prescribed_for};
use serde_json::Value;
use tempfile::TempDir;

use crate::content::unhurried;
use crate::content::work::{ShellHost, with_jobs};
use crate::support::{Hosts, PATIENCE, missing, until};

/// Makes `localhost/bb:1`: busybox, with room for the machine's `/usr` and a user for PostgreSQL.
const IMAGE: &str = "mkdir -p bb/bin bb/etc bb/usr bb/tmp; chmod 1777 bb/tmp; cp /bin/busybox bb/bin; bb/bin/busybox --install bb/bin
    ln -s usr/lib bb/lib; ln -s usr/lib64 bb/lib64; printf 'root:x:0:0::/:/bin/sh\\npg:x:70:70::/tmp:/bin/sh\\n' > bb/etc/passwd
    tar -C bb -c . | podman import - localhost/bb:1";

/// Counts in two files. At any instant, `z` is `a` or one less. A copy without a pause reads `z` long after `a`.
const COUNTER: &str = "\
name: shop
services:
  db:
    image: localhost/bb:1
    command:
      - sh
      - -c
      - |
        cd /data; n=$$(cat a || echo 0)
        while :; do n=$$((n + 1)); echo $$n > new; mv new a; echo $$n > /log/new; mv /log/new /log/z; usleep 20000; done
    volumes: [rows:/data, log:/log]
    healthcheck: {test: [CMD, 'true'], interval: 1s, retries: 1}
    stop_signal: SIGKILL
volumes: {rows: {}, log: {}}
";

/// Returns the missing requirement of these tests, if there is one.
fn lacking(programs: &[&str]) -> Option<String> {
    let programs = [&["podman", "runc", "busybox", "restic"], programs].concat();
    Hosts::missing_without_cuts().or_else(|| missing(&programs, &["podman", "--version"]))
}

/// The machines of one cluster. Dropping them destroys them with all their files.
struct BackupMachines {
    machines: Vec<BackupMachine>,
    _folder: TempDir,
    _hosts: Hosts,
}

struct BackupMachine(ShellHost);

impl Deref for BackupMachine {
    type Target = ShellHost;

    fn deref(&self) -> &ShellHost {
        &self.0
    }
}

fn place(number: usize) -> String {
    format!("--dir node --listen {0}:7100 --http {0}:7200", Hosts::address(number))
}

impl BackupMachines {
    fn new(count: usize) -> Self {
        let (hosts, folder) = (
            Hosts::new(count),
            tempfile::Builder::new().prefix("rvb").tempdir().unwrap(),
        );
        let machines = (0..count).map(|number| BackupMachine(ShellHost::new(&hosts, number, folder.path())));
        Self {
            machines: machines.collect(),
            _folder: folder,
            _hosts: hosts,
        }
    }

    /// Makes a cluster of the first machine, whose node `launcher` starts.
    fn init(&self, launcher: &str) -> &BackupMachine {
        let mut draft = prescribed_for("cluster-3m-nw", 4).unwrap();
        with_jobs(&mut draft);
        unhurried(&mut draft);
        let declaration = ClusterDeclaration::validate(draft).unwrap();
        let first = &self.machines[0];
        first.write("cluster.yaml", &declaration.render(DeclarationFormat::Yaml));
        first.does(&format!(
            "{launcher} revoada init --declaration cluster.yaml {}",
            place(0)
        ));
        first
    }

    fn join(&self, number: usize, token_options: &str) {
        let token = self.machines[0].revoada(&format!("join-token create {token_options}"));
        self.machines[number].write("token", &token);
        self.machines[number].does(&format!("revoada join {} < token", place(number)));
    }
}

impl BackupMachine {
    fn write(&self, name: &str, text: &str) {
        fs::write(self.home.join(name), text).unwrap();
    }

    fn revoada(&self, arguments: &str) -> String {
        self.does(&format!("revoada --dir node {arguments}"))
    }

    fn json(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.revoada(&format!("{arguments} -o json"))).unwrap()
    }

    fn revoada_refuses(&self, arguments: &str, text: &str) {
        self.refuses(&format!("revoada --dir node {arguments}"), text);
    }

    /// Waits until a script prints a text, on either output.
    async fn prints(&self, script: &str, text: &str) {
        until(&format!("{script} prints {text:?}"), 6 * PATIENCE, async || {
            let printed = crate::jobs::rig::printed(&self.run(script));
            if printed.contains(text) {
                return Ok(());
            }
            tokio::time::sleep(25 * crate::support::POLL_INTERVAL).await;
            Err(printed)
        })
        .await;
    }

    /// Returns the script that prints a file of a volume.
    fn reading(volume: &str, file: &str) -> String {
        format!("revoada --dir node volume export {volume} --allow-changes | tar -xO ./{file}")
    }

    fn number_in(&self, volume: &str, file: &str) -> u64 {
        self.does(&Self::reading(volume, file)).trim().parse().unwrap()
    }

    /// Starts the job [`COUNTER`], and waits until it counts.
    async fn start_counter(&self) {
        self.does(IMAGE);
        self.write("compose.yaml", COUNTER);
        self.revoada("apply -f compose.yaml");
        self.prints(
            "revoada --dir node volume export shop_log --allow-changes | tar -t",
            "./z",
        )
        .await;
    }

    /// Returns the folder of a volume in its engine.
    fn folder_of(&self, volume: &str) -> String {
        let found = self.json(&format!("volume inspect {volume}"));
        let engine_name = found["items"][0]["engine_name"].as_str().unwrap();
        format!("{}/store/volumes/{engine_name}/_data", self.home.display())
    }
}

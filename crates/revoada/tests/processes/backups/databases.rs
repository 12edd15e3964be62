//! PostgreSQL under pgbench and SQLite under writes. Their programs are the machine's, which the containers mount.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use super::{BackupMachine, BackupMachines, IMAGE, lacking};
use crate::support::{not_run, peer};

const BACKUPS: usize = 10;

const COMPOSE: &str = "\
name: bank
services:
  postgres:
    image: localhost/bb:1
    command:
      - sh
      - -ec
      - |
        chown pg /data; chmod 700 /data
        exec /usr/bin/setpriv --reuid 70 --regid 70 --clear-groups sh -ec '
          export PATH=BIN:/bin PGDATA=/data PGHOST=/tmp PGDATABASE=postgres
          initdb --data-checksums --no-sync --locale=C > /dev/null
          pg_ctl start -t 300 -o \"-k /tmp -c listen_addresses= -c max_wal_size=32MB -c min_wal_size=32MB -c checkpoint_timeout=30s\"
          pgbench -i && echo loaded && exec pgbench -n -c 4 -R 50 -T 3000'
    volumes: [postgres:/data, '/usr:/usr:ro']
    stop_signal: SIGKILL
  sqlite:
    image: localhost/bb:1
    command:
      - sh
      - -ec
      - |
        { echo 'pragma journal_mode=wal; pragma wal_autocheckpoint=50; create table log(amount, filler);
            create index by_filler on log(filler); create table total(sum); insert into total values(0);'
          while usleep 20000; do
            echo \"begin; insert into log values(random() % 1000, randomblob(300));
              update total set sum = sum + (select amount from log order by rowid desc limit 1); commit;\"
          done; } | /usr/bin/sqlite3 /data/db
    volumes: [sqlite:/data, '/usr:/usr:ro']
    stop_signal: SIGKILL
volumes: {postgres: {}, sqlite: {}}
";

/// Recovers the database, prints its transactions if all balances agree, and verifies the checksums of all pages.
const CHECK_POSTGRES: &str = "rm -f /data/postmaster.pid
echo \"select 'consistent ' || count(*) from pgbench_history having sum(delta) = all(array[ \
(select sum(abalance) from pgbench_accounts), (select sum(tbalance) from pgbench_tellers), \
(select sum(bbalance) from pgbench_branches)]) and (select count(*) from pgbench_accounts) = 100000\" |
  BIN/postgres --single -D /data postgres | grep -o 'consistent [0-9]*'
BIN/pg_checksums --check -D /data >&2";

const CHECK_SQLITE: &str = "/usr/bin/sqlite3 /data/db \"select 'consistent ' || count(*) from log having \
sum(amount) = (select sum from total) and (select * from pragma_integrity_check) = 'ok'\"";

/// Returns the folder of PostgreSQL's programs, as Debian installs them.
fn postgres_programs() -> Option<String> {
    let versions = fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
    let found = versions
        .map(|version| version.path().join("bin"))
        .find(|bin| bin.join("pgbench").is_file());
    Some(found?.display().to_string())
}

/// Returns the number of transactions in a consistent database.
fn transactions(host: &BackupMachine, database: &str, folder: &str) -> u64 {
    let user = if database == "postgres" { "pg" } else { "root" };
    let printed = host.does(&format!(
        "podman run --rm -i --network none --user {user} -v {folder}:/data -v /usr:/usr:ro localhost/bb:1 sh -e < {database}.sh"
    ));
    let count = printed.trim().strip_prefix("consistent ");
    count
        .unwrap_or_else(|| panic!("{database} is not consistent: {printed:?}"))
        .parse()
        .unwrap()
}

/// `variables` are those with which the repository is reached.
async fn back_up_and_restore(host: &BackupMachine, programs: &str, variables: &str, repository: &str) {
    host.does(IMAGE);
    host.write("compose.yaml", &COMPOSE.replace("BIN", programs));
    host.write("postgres.sh", &CHECK_POSTGRES.replace("BIN", programs));
    host.write("sqlite.sh", CHECK_SQLITE);
    host.revoada("apply -f compose.yaml");
    host.prints("revoada --dir node logs job/bank | tail -n 40", "loaded")
        .await;
    host.does(&format!(
        "{variables} revoada --dir node backup setup --repository {repository} --every off --max-pause 2min"
    ));
    let backups: Vec<_> = (0..BACKUPS).map(|_| host.json("backup now")).collect();
    host.revoada("job stop bank");
    assert_eq!(host.json("backup list")["items"].as_array().unwrap().len(), BACKUPS);

    for (position, database) in ["postgres", "sqlite"].into_iter().enumerate() {
        let mut counts = Vec::new();
        for (number, backup) in backups.iter().enumerate() {
            let name = format!("{database}{number}");
            host.revoada(&format!(
                "volume restore bank_{database} --at {} --as {name}",
                backup["id"]
            ));
            counts.push(transactions(host, database, &host.folder_of(&name)));
            host.revoada(&format!("volume delete {name} --yes"));
        }
        assert!(counts.is_sorted_by(|earlier, later| earlier < later), "{counts:?}");
        let pauses = Vec::from_iter(
            backups
                .iter()
                .map(|backup| backup["volumes"][position]["paused_ms"].to_string()),
        );
        println!("{database}: transactions {counts:?}, pauses in ms {}", pauses.join(" "));
        host.does(&format!(
            "RESTIC_PASSWORD=$(revoada --dir node backup password) {variables} restic -r {repository} restore latest \
             --tag volume=default/bank_{database},method=instant --target {database}"
        ));
        assert_eq!(
            transactions(host, database, &format!("$HOME/{database}/data")),
            counts[BACKUPS - 1]
        );
    }
}

fn requirements() -> Result<String, String> {
    match lacking(&["sqlite3"]) {
        Some(why) => Err(why),
        None => postgres_programs().ok_or_else(|| "it needs postgresql".to_owned()),
    }
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn every_backup_of_busy_databases_in_a_folder_is_consistent() {
    let programs = match requirements() {
        Ok(programs) => programs,
        Err(why) => return not_run("backups::databases", &why),
    };
    let machines = BackupMachines::new(1);
    back_up_and_restore(machines.init(""), &programs, "", "repository").await;
}

/// Ends the S3 server of a machine when it is dropped.
struct S3Server<'a>(&'a BackupMachine);

impl<'a> S3Server<'a> {
    async fn start(host: &'a BackupMachine, rclone: &Path) -> Self {
        host.does(&format!(
            "mkdir buckets; {} serve s3 buckets --addr 127.0.0.1:9000 --auth-key shop,very-secret > s3.log 2>&1 & echo $! > s3.pid",
            rclone.display()
        ));
        let server = Self(host);
        host.prints("cat s3.log", "127.0.0.1:9000").await;
        server
    }
}

impl Drop for S3Server<'_> {
    fn drop(&mut self) {
        self.0.run("kill $(cat s3.pid)");
    }
}

/// It uses a current restic, and the other tests that of the machine's distribution.
#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn every_backup_of_busy_databases_on_an_s3_server_is_consistent() {
    let found =
        requirements().and_then(|programs| Ok((programs, peer("restic", "restic")?, peer("rclone", "restic")?)));
    let (programs, restic, rclone) = match found {
        Ok(found) => found,
        Err(why) => return not_run("backups::databases", &why),
    };
    let machines = BackupMachines::new(1);
    let host = machines.init("");
    symlink(restic, host.home.join("bin/restic")).unwrap();
    let _server = S3Server::start(host, &rclone).await;
    let keys = "AWS_ACCESS_KEY_ID=shop AWS_SECRET_ACCESS_KEY=very-secret";
    back_up_and_restore(host, &programs, keys, "s3:http://127.0.0.1:9000/backups").await;
}

//! The systemd of a user, found through the environment, like by every program of that user.

use std::path::PathBuf;
use std::process::Command;

use revoada_bridges::systemd::{SystemdBus, SystemdConfig, SystemdDbusBackend};

use crate::support::{Host, apply, service, until};

const NAME: &str = "users::a_unit_of_a_user_runs_under_the_systemd_of_that_user";
/// Variable that is set in the process of the user: the user's home.
const HOME: &str = "REVOADA_TEST_HOME";

#[tokio::test]
#[ignore = "needs systemd, dbus-daemon, busctl, unshare, setpriv"]
async fn a_unit_of_a_user_runs_under_the_systemd_of_that_user() {
    if let Some(home) = std::env::var_os(HOME) {
        return apply_one(home.into()).await;
    }
    let Some(host) = Host::boot(NAME) else { return };
    let (home, bus) = host.start_user_manager();
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", NAME, "--include-ignored", "--nocapture"])
        .env("DBUS_SESSION_BUS_ADDRESS", bus)
        .env(HOME, home)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("1 passed"),
        "{output:?}"
    );
    assert!(
        !host.units().join("web.service").exists(),
        "it is none of the machine's"
    );
}

async fn apply_one(home: PathBuf) {
    let config = SystemdConfig {
        patient: false,
        ..SystemdConfig::on(SystemdBus::User)
    };
    let backend = SystemdDbusBackend::open(config).await.unwrap();
    let web = service("web", "/bin/sleep 1000", "[Install]\nWantedBy=default.target\n");
    apply(&backend, web).await.unwrap();
    until(&backend, "Service", "web", |content| {
        content["status"]["subState"] == "running"
    })
    .await;
    let units = home.join(".config/systemd/user");
    assert!(units.join("web.service").is_file());
    assert!(units.join("default.target.wants/web.service").exists(), "it is enabled");
}

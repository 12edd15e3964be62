//! The engine's arguments for network shares.

use super::*;

/// Keeps the label of each volume in a file. A container's creation prunes them if `prunes` exists, and fails with `unmountable`.
const VOLUMES_SCRIPT: &str = r#"eval "name=\${$#}"
case "$1 $2" in
"volume create") echo "${3##*=}" > "$name"; exit;;
"volume inspect") cat "$name" 2>/dev/null || { echo "Error: no such volume $name" >&2; exit 125; }; exit;;
create*) [ -e unmountable ] && { cat unmountable >&2; exit 125; }; [ -e prunes ] && rm revoada-share.*;;
esac
case $1 in"#;

fn machine() -> TestMachine {
    let machine = TestMachine::scripted();
    let script = ENGINE_SCRIPT.replace("case $1 in", VOLUMES_SCRIPT);
    machine.install("podman", &script.replace("cd ", "PATH=/usr/bin:/bin; cd "));
    machine
}

fn task(machine: &TestMachine, password: &str) -> TaskContext {
    let options = json!({"type": "cifs", "o": format!("username=ann,pass={password}"), "no_copy": true});
    let mount =
        json!({"type": "share", "source": "//nas/m", "target": "/m", "readonly": true, "share_options": [options]});
    machine.task(json!({"Config": {"mount": [mount]}}), 0)
}

#[tokio::test]
async fn each_set_of_options_gets_one_volume_and_none_is_deleted() {
    let machine = machine();
    for password in ["one", "two", "one"] {
        machine.prepare(&task(&machine, password)).await.unwrap();
    }
    let (name, made) = (
        format!("revoada-share.{}", identity::digest(b"//nas/m")),
        machine.calls("volume create"),
    );
    let options =
        r#"--opt=type=cifs --opt=device=//nas/m --opt=o=username=ann,password=two,x-revoada="keep,uid=0,root""#;
    assert!(
        made.len() == 2 && made[1].ends_with(&format!(" {options} {name}.2")),
        "{made:?}"
    );
    let created = machine.calls("create");
    for (at, number) in [1, 2, 1].into_iter().enumerate() {
        assert!(
            created[at].contains(&format!(" --volume={name}.{number}:/m:ro,nocopy ")),
            "{created:?}"
        );
    }
    assert_eq!(machine.calls("volume rm"), [""; 0]);
}

#[tokio::test]
async fn no_container_keeps_an_empty_volume_in_the_place_of_a_pruned_share() {
    let machine = machine();
    machine.write("prunes", "");
    let error = machine.prepare(&task(&machine, "one")).await.unwrap_err();
    assert!(
        error.is_recoverable && error.message.contains("share at /m changed"),
        "{error}"
    );
    assert_eq!(machine.calls("rm").len(), 1);
}

#[tokio::test]
async fn the_engines_error_has_no_value_of_the_options() {
    let machine = machine();
    machine.write(
        "unmountable",
        "cannot mount, data: username=ann,password=hunter: denied",
    );
    let message = machine.prepare(&task(&machine, "hunter")).await.unwrap_err().message;
    assert!(
        message.ends_with("username=(masked),password=(masked): denied"),
        "{message}"
    );
}

#[tokio::test]
async fn podman_gets_the_server_of_nfs_in_the_device() {
    for (server, device, expected) in [
        ("nas", ":/e", "nas:/e"),
        ("fd00::1", ":/e", "[fd00::1]:/e"),
        ("10.0.0.1", "nas:/e", "nas:/e"),
    ] {
        let (machine, options) = (machine(), json!({"type": "nfs", "o": format!("rw,addr={server}")}));
        let mount = json!({"type": "share", "source": device, "target": "/m", "share_options": [options]});
        let task = machine.task(json!({"Config": {"mount": [mount]}}), 0);
        machine.prepare(&task).await.unwrap();
        let made = machine.calls("volume create").concat();
        assert!(made.contains(&format!(" --opt=device={expected} ")), "{made}");
    }
}

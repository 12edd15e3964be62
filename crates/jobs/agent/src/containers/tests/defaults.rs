//! A task gets the same from podman as from Docker.

use super::*;

/// Returns the flags with which podman creates a task.
async fn flags_of(task: Value) -> String {
    let machine = TestMachine::scripted();
    machine.prepare(&machine.task(task, 0)).await.unwrap();
    machine.calls("create").remove(0)
}

#[tokio::test]
async fn podman_gets_the_capabilities_ports_and_shared_memory_of_docker() {
    let (raw, ports) = ("--cap-add=NET_RAW", "ip_unprivileged_port_start=0");
    let memory = "--tmpfs=/dev/shm:rw,nosuid,nodev,noexec,mode=1777,size=128m";
    for (task, flag, is_set) in [
        (json!({}), raw, true),
        (json!({"User": "1000"}), raw, false),
        (json!({"Config": {"cap_drop": ["all"]}}), raw, false),
        (json!({"Config": {"cap_drop": ["CAP_NET_RAW"]}}), raw, false),
        (json!({}), ports, true),
        (json!({"Config": {"network_mode": "host"}}), ports, false),
        (
            json!({"Config": {"sysctl": {"net.ipv4.ip_unprivileged_port_start": "80"}}}),
            ports,
            false,
        ),
        (
            json!({"Config": {"readonly_rootfs": true, "shm_size": "128MB"}}),
            memory,
            true,
        ),
        (
            json!({"Config": {"readonly_rootfs": true, "tmpfs": ["/dev/shm"]}}),
            "/dev/shm:",
            false,
        ),
    ] {
        let flags = flags_of(task.clone()).await;
        assert_eq!(flags.contains(flag), is_set, "{task}: {flags}");
    }
}

#[tokio::test]
async fn a_working_directory_outside_of_mounts_is_created() {
    for (directory, expected) in [("/srv/app", &["ID:/srv/app"][..]), ("/local/app", &[]), ("/", &[])] {
        let machine = TestMachine::scripted();
        let task = machine.task(json!({"Config": {"work_dir": directory}}), 0);
        machine.prepare(&task).await.unwrap();
        let copies = machine.calls("cp");
        let targets: Vec<_> = copies.iter().filter_map(|call| call.rsplit(' ').next()).collect();
        assert_eq!(targets, expected);
    }
}

#[tokio::test]
async fn host_gateway_in_a_network_of_its_own_is_the_address_that_podman_names() {
    let flags = flags_of(json!({"Config": {"extra_hosts": ["machine:host-gateway"]}})).await;
    assert!(flags.contains("--add-host=machine:169.254.1.2 "), "{flags}");
}

#[test]
fn a_snap_of_docker_is_unhealthy_where_it_cannot_read_the_folder_of_the_node() {
    let problem = |store: &str, folder: &str| {
        let engine = EngineClient {
            store: store.into(),
            ..EngineClient::default()
        };
        engine.confinement_problem(folder.as_ref()).is_some()
    };
    let snap = "/var/snap/docker/common/var-lib-docker";
    assert!(problem(snap, "/var/lib/revoada/jobs") && problem(snap, concat!("/home", "/ada/.revoada/jobs")));
    assert!(
        !problem(snap, concat!("/home", "/ada/shop/.revoada/jobs"))
            && !problem("/var/lib/docker", "/var/lib/revoada/jobs")
    );
}

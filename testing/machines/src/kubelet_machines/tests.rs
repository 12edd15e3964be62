use super::*;
use crate::left_out;

#[test]
fn a_power_cut_ends_the_processes_of_a_machine_and_keeps_its_files() {
    if let Some(reason) = KubeletMachines::missing() {
        return left_out("kubelet_machines", &reason);
    }
    let mut machines = KubeletMachines::boot("/opt/first", 2).unwrap();
    let shell = |machines: &KubeletMachines, script| machines.does(1, &["sh", "-ec", script]).unwrap();
    let before = "touch /var/lib/kept /run/lost; echo $(hostname) ${PATH%%:*} $(ip route show default)";
    assert_eq!(
        shell(&machines, before),
        "m1 /opt/first default via 10.99.0.1 dev eth0\n"
    );
    let mut sleeper = machines.command(1, &["sh", "-c", "touch /run/asleep; exec sleep 600"]);
    let mut sleeper = BackgroundProcess::start(&mut sleeper).unwrap();
    let is_asleep = || machines.does(1, &["test", "-e", "/run/asleep"]);
    wait_until("it runs on the machine", START_LIMIT, is_asleep).unwrap();

    machines.power_off(1).unwrap();
    wait_until("its process has ended", START_LIMIT, || sleeper.has_ended()).unwrap();
    machines.power_on(1).unwrap();
    shell(&machines, "test -e /var/lib/kept; test ! -e /run/lost");
    assert!(machines.does(0, &["test", "-e", "/var/lib/kept"]).is_err());
    let address = (KubeletMachines::address(1), 80).into();
    let listener = machines.wire().network_of(1).listen(address).unwrap();
    let _client = machines.wire().network_of(0).connect(address).unwrap();
    assert_eq!(listener.accept().unwrap().1.ip(), KubeletMachines::address(0));

    let folder = machines.folder().to_owned();
    let group = PathBuf::from(format!(
        "/sys/fs/cgroup/pids/{}-m1",
        folder.file_name().unwrap().display()
    ));
    assert!(group.exists());
    drop(machines);
    assert!(!group.exists() && !folder.exists());
}

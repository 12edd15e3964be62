#!/usr/bin/env bash
# A machine of its own: mount, pid, ipc, uts and cgroup namespaces, in which a node and a kubelet with its container
# runtime run as on a host. Needs root, util-linux, iproute2 and the controllers of cgroup v1.
#
#   bash machine.sh boot NAME           boots NAME in this network; it runs until the input ends or this process is killed
#   bash machine.sh in NAME COMMAND…    runs a command in it, confined to its cgroups
#   bash machine.sh off NAME            waits for the end of its processes, and removes its containers' cgroups
#   bash machine.sh rm NAME             removes its cgroups
#
# Its files are in the folder NAME beside this script. Its own are /run, /var/log, its changes to /etc, /opt, /usr/libexec and
# /var/lib, and those files of /proc/sys that a kubelet would write for the host. It has the host's devices, FUSE and loop among
# them. Its DNS server is the switch, which leads nowhere.
set -eu
CONTROLLERS="cpu cpuacct cpuset memory devices freezer blkio pids"
verb=$1; D=${0%/*}; T=${D##*/}; N=$2; W=$D/$N
enter_groups() { for c in $CONTROLLERS systemd; do echo $$ >"/sys/fs/cgroup/$c/$T-$N/cgroup.procs"; done; }
case $verb in
boot)
  mkdir -p "$W"/{run,log,etccni,fake} "$W"/lib/{kubelet,containerd,cni,revoada}
  # What a machine had in /run is gone when it boots.
  rm -rf "${W:?}"/run/*
  ip route add default via 10.99.0.1
  # As a machine is that nobody has prepared for containers.
  sysctl -qw net.ipv4.ip_forward=0
  sysctl -qew net.bridge.bridge-nf-call-iptables=0
  for c in $CONTROLLERS systemd; do mkdir -p "/sys/fs/cgroup/$c/$T-$N"; done
  cat /sys/fs/cgroup/cpuset/cpuset.cpus >"/sys/fs/cgroup/cpuset/$T-$N/cpuset.cpus"
  cat /sys/fs/cgroup/cpuset/cpuset.mems >"/sys/fs/cgroup/cpuset/$T-$N/cpuset.mems"
  echo 1 >"/sys/fs/cgroup/cpuset/$T-$N/cgroup.clone_children"
  export W N CONTROLLERS
  enter_groups
  # The inner shell expands the variables.
  # shellcheck disable=SC2016
  exec unshare --fork --kill-child -mpiuC --mount-proc --propagation private bash -ec '
    hostname "$N"
    for d in etc opt usr/libexec var/lib; do
      o=$W/over/$d; mkdir -p "$o"/{changes,work}
      mount -t overlay -o "lowerdir=/$d,upperdir=$o/changes,workdir=$o/work,index=off" overlay "/$d"
    done
    rm -f /etc/resolv.conf; echo "nameserver 10.99.0.1" >/etc/resolv.conf
    mount --bind "$W/run" /run; mount --make-private /run; mkdir -p /run/netns; mount --bind "$W/log" /var/log
    # An overlay cannot hold the layers of images, and is no disk for volumes.
    for d in kubelet containerd cni revoada; do mkdir -p /var/lib/$d; mount --bind "$W/lib/$d" /var/lib/$d; done
    mkdir -p /etc/cni; mount --bind "$W/etccni" /etc/cni
    umount -R /sys/fs/cgroup; mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
    for c in $CONTROLLERS; do mkdir /sys/fs/cgroup/$c; mount -t cgroup -o $c cgroup /sys/fs/cgroup/$c; done
    mkdir /sys/fs/cgroup/systemd; mount -t cgroup -o none,name=systemd cgroup /sys/fs/cgroup/systemd
    fake() { echo "$2" >"$W/fake/${1//\//.}"; mount --bind "$W/fake/${1//\//.}" "/proc/sys/$1"; }
    fake vm/overcommit_memory 1; fake vm/panic_on_oom 0; fake kernel/panic 10; fake kernel/panic_on_oops 1
    fake kernel/keys/root_maxkeys 1000000; fake kernel/keys/root_maxbytes 25000000
    # Each boot has its own.
    fake kernel/random/boot_id "$(cat /proc/sys/kernel/random/uuid)"
    : >"$W/kmsg"; mount --bind "$W/kmsg" /dev/kmsg
    # As systemd does. The mounts are shared only within the machine.
    mount --make-rshared /
    touch "$W/booted"; exec cat' ;;
in)
  shift 2
  enter_groups
  # Nothing of the environment but what is meant for the machine.
  exec nsenter -t "$(cat "$W/pid1")" -m -p -u -i -C -n env -i HOME=/run RUST_LOG="${RUST_LOG:-}" NO_COLOR=1 \
    PATH="$(cat "$D/path"):/usr/sbin:/usr/bin:/sbin:/bin" "$@" ;;
off)
  alive() { find "/sys/fs/cgroup/pids/$T-$N" -name cgroup.procs -exec cat {} + | grep -q .; }
  # A frozen process survives SIGKILL until it is thawed.
  thaw() { find "/sys/fs/cgroup/freezer/$T-$N" -name freezer.state -exec sh -c 'for f; do echo THAWED >"$f"; done' sh {} + 2>/dev/null || :; }
  for _ in $(seq 200); do alive || break; sleep 0.05; thaw; done
  # A kubelet would look for the containers of groups that are there after a boot.
  for c in $CONTROLLERS systemd; do
    find "/sys/fs/cgroup/$c/$T-$N" -mindepth 1 -depth -type d -exec rmdir {} + 2>/dev/null || :
  done ;;
rm)
  for c in $CONTROLLERS systemd; do find "/sys/fs/cgroup/$c/$T-$N" -depth -type d -exec rmdir {} + 2>/dev/null || :; done ;;
esac

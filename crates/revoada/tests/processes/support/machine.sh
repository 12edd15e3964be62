#!/usr/bin/env bash
# A machine of its own: network, mount, pid, ipc, uts and cgroup namespaces, in which a node and a kubelet with its container
# runtime run as on a host. Needs root, util-linux, iproute2 and the controllers of cgroup v1.
#
#   bash machine.sh net D                 the switch: namespace D-net with the bridge br0, 10.99.0.1/24
#   bash machine.sh up D NAME INDEX       boots NAME at 10.99.0.(10+INDEX)
#   bash machine.sh in D NAME COMMAND…    runs a command in it, confined to its cgroups
#   bash machine.sh off D NAME            cuts its power: kill -9 of everything in it; its files stay
#   bash machine.sh rm D NAME | rmnet D   takes away what `up` and `net` made
#
# D is a folder whose last name has at most 5 characters, because names of interfaces are short. A machine's own are /run,
# /var/log, its changes to /etc, /opt, /usr/libexec and /var/lib, and those files of /proc/sys that a kubelet would write for the
# host. It has the host's devices, FUSE and loop among them. Its DNS server is the switch, which leads nowhere.
set -eu
CONTROLLERS="cpu cpuacct cpuset memory devices freezer blkio pids"
verb=$1; D=$(readlink -m "$2"); T=$(basename "$D"); N=${3:-}; W=$D/$N
enter_groups() { for c in $CONTROLLERS systemd; do sh -c 'echo $PPID' >"/sys/fs/cgroup/$c/$T-$N/cgroup.procs"; done; }
case $verb in
net)
  mkdir -p "$D"; ip netns add "$T-net"; ip -n "$T-net" link set lo up
  ip -n "$T-net" link add br0 type bridge; ip -n "$T-net" addr add 10.99.0.1/24 dev br0; ip -n "$T-net" link set br0 up
  ip netns exec "$T-net" sysctl -qw net.ipv4.ip_forward=1 ;;
up)
  I=$4; mkdir -p "$W"/{run,log,etccni,fake} "$W"/lib/{kubelet,containerd,cni,revoada}
  # What a machine had in /run is gone when it boots.
  rm -rf "${W:?}"/run/*
  ip netns add "$T-$N"; ip link add "$T$N" type veth peer name eth0 netns "$T-$N"; ip link set "$T$N" netns "$T-net"
  ip -n "$T-net" link set "$T$N" master br0 up; ip -n "$T-$N" link set lo up
  ip -n "$T-$N" addr add "10.99.0.$((10 + I))/24" dev eth0; ip -n "$T-$N" link set eth0 up
  ip -n "$T-$N" route add default via 10.99.0.1
  # As a machine is that nobody has prepared for containers.
  ip netns exec "$T-$N" sysctl -qw net.ipv4.ip_forward=0
  ip netns exec "$T-$N" sysctl -qew net.bridge.bridge-nf-call-iptables=0
  for c in $CONTROLLERS systemd; do mkdir -p "/sys/fs/cgroup/$c/$T-$N"; done
  cat /sys/fs/cgroup/cpuset/cpuset.cpus >"/sys/fs/cgroup/cpuset/$T-$N/cpuset.cpus"
  cat /sys/fs/cgroup/cpuset/cpuset.mems >"/sys/fs/cgroup/cpuset/$T-$N/cpuset.mems"
  echo 1 >"/sys/fs/cgroup/cpuset/$T-$N/cgroup.clone_children"
  export W N CONTROLLERS
  # The inner shell expands the variables.
  # shellcheck disable=SC2016
  (
    enter_groups
    exec setsid nsenter --net="/run/netns/$T-$N" unshare --fork --kill-child -mpiuC --mount-proc --propagation private bash -ec '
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
      touch "$W/booted"; exec sleep infinity' </dev/null >"$W/boot.log" 2>&1
  ) & echo $! >"$W/unshare.pid"
  for _ in $(seq 100); do [ -e "$W/booted" ] && break; sleep 0.05; done
  [ -e "$W/booted" ] || { cat "$W/boot.log" >&2; exit 1; }
  rm "$W/booted"; pgrep -P "$(cat "$W/unshare.pid")" >"$W/pid1" ;;
in)
  shift 3
  enter_groups
  # Nothing of the environment but what is meant for the machine.
  exec nsenter -t "$(cat "$W/pid1")" -m -p -u -i -C -n env -i HOME=/run RUST_LOG="${RUST_LOG:-}" NO_COLOR=1 \
    PATH="${PEERS:+$PEERS:}/usr/sbin:/usr/bin:/sbin:/bin" "$@" ;;
off)
  kill -9 "$(cat "$W/unshare.pid")"
  alive() { find "/sys/fs/cgroup/pids/$T-$N" -name cgroup.procs -exec cat {} + | grep -q .; }
  for _ in $(seq 200); do alive || break; sleep 0.05; done
  # A kubelet would look for the containers of groups that are there after a boot.
  for c in $CONTROLLERS systemd; do
    find "/sys/fs/cgroup/$c/$T-$N" -mindepth 1 -depth -type d -exec rmdir {} + 2>/dev/null || :
  done
  # Taken away first: the kernel takes its time with what is in a namespace.
  ip -n "$T-net" link del "$T$N"; ip netns del "$T-$N" ;;
rm)
  for c in $CONTROLLERS systemd; do find "/sys/fs/cgroup/$c/$T-$N" -depth -type d -exec rmdir {} + 2>/dev/null || :; done
  rm -rf "$W" ;;
rmnet) ip netns del "$T-net" ;;
esac

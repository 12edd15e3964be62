#!/usr/bin/env bash
# Boots the host's systemd as PID 1 of its own namespaces, with its own D-Bus, under the folder D. It ends with the process
# that started it. Needs root, systemd, dbus-daemon and util-linux.
#
#   setsid bash bare_systemd.sh D [podman] &
#
# With `podman` it also has its own network, /var/lib and storage of containers. D/cgroup names its control group.
#
# systemd is never started outside a cgroup and a cgroup namespace of its own: it moves every process that it finds into its
# own slices. On a machine with cgroup v1 controllers it has none, so limits of memory and CPU do nothing in here.
set -eu
D=$1 PODMAN=${2:-}
U=$D/units
CG=/sys/fs/cgroup
if [ -d "$CG/unified" ]; then CG=$CG/unified; fi
CG=$CG/$(basename "$D")
mkdir -p "$D/run/systemd/system" "$D/run/dbus" "$U" "$CG"
echo "$CG" >"$D/cgroup"
if [ "$PODMAN" ]; then
  mkdir "$D/lib" "$D/lib.work" "$D/podman"
  cp -r /etc/containers "$D/containers"
  printf '%s\n' '[containers]' 'default_ulimits=["nofile=20000:20000","nproc=32768:32768"]' 'pids_limit=0' \
    '[engine]' 'cgroup_manager="cgroupfs"' 'events_logger="file"' 'runtime="runc"' >"$D/containers/containers.conf"
  printf '%s\n' '[storage]' 'driver="overlay"' "graphroot=\"$D/podman\"" 'runroot="/run/containers/storage"' \
    >"$D/containers/storage.conf"
fi
printf '[Unit]\nDefaultDependencies=no\nRequires=dbus.socket\nWants=dbus.service\nAfter=dbus.socket\n' >"$U/default.target"
printf '[Unit]\nDefaultDependencies=no\n[Socket]\nListenStream=/run/dbus/system_bus_socket\nTriggerLimitIntervalSec=0\n' >"$U/dbus.socket"
printf '[Unit]\nDefaultDependencies=no\nRequires=dbus.socket\nStartLimitIntervalSec=0\n[Service]\nType=notify\nExecStart=/usr/bin/dbus-daemon --system --address=systemd: --nofork --nopidfile --systemd-activation --syslog-only\n' >"$U/dbus.service"
for unit in sysinit.target basic.target shutdown.target exit.target systemd-exit.service umount.target final.target; do
  ln -sf "/lib/systemd/system/$unit" "$U/"
done
export D U PODMAN
echo 0 >"$CG/cgroup.procs"
# The inner shell expands the variables.
# shellcheck disable=SC2016
exec setpriv --pdeathsig KILL unshare --fork --kill-child -pmuiC ${PODMAN:+--net} --mount-proc --propagation private sh -ec '
  mount --bind "$D/run" /run
  umount -R /sys/fs/cgroup; mount -t cgroup2 cgroup2 /sys/fs/cgroup
  if [ "$PODMAN" ]; then
    ip link set lo up
    mount -t overlay overlay -o "lowerdir=/var/lib,upperdir=$D/lib,workdir=$D/lib.work" /var/lib
    mount --bind "$D/containers" /etc/containers
  fi
  mount --bind /proc/sys /proc/sys; mount -o remount,bind,ro /proc/sys
  mount --bind /proc/sys/net /proc/sys/net; mount -o remount,bind,rw /proc/sys/net
  mount -t tmpfs tmpfs /etc/systemd
  : >"$D/log"; mount --bind "$D/log" /dev/kmsg; mount --bind /dev/null /dev/console
  exec env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin container=test \
    SYSTEMD_UNIT_PATH="/run/systemd/system:$U" SYSTEMD_GENERATOR_PATH=/none SYSTEMD_ENVIRONMENT_GENERATOR_PATH=/none \
    /lib/systemd/systemd --system --log-target=kmsg --show-status=0'

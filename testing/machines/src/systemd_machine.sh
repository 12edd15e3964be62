#!/usr/bin/env bash
# Boots a Debian as a machine of its own: its systemd is process 1 of new namespaces, and all that it changes is in FOLDER.
# Prints nothing, and ends with the process that started it. Needs root and a kernel with overlay file systems.
#
#   setsid bash systemd_machine.sh DEBIAN FOLDER SHARED NETWORK &
#
# DEBIAN is made by debootstrap, SHARED becomes /mnt/shared, and NETWORK is made by `ip netns add`.
#
# FOLDER/cgroup names its control group: `echo 1 >$(cat FOLDER/cgroup)/cgroup.kill` switches the machine off. A systemd is
# never started outside a control group of its own: it moves every process that it finds into its slices.
set -eu
BASE=$1 D=$2 SHARED=$3 NETWORK=$4
CG=/sys/fs/cgroup
if [ -d "$CG/unified" ]; then CG=$CG/unified; fi
CG=$CG/$(basename "$D")
mkdir -p "$D/changes" "$D/work" "$D/root" "$D/containers" "$SHARED" "$CG"
echo "$CG" >"$D/cgroup"
export BASE D SHARED
echo 0 >"$CG/cgroup.procs"
# The inner shell expands the variables.
# shellcheck disable=SC2016
exec setpriv --pdeathsig KILL nsenter --net="/run/netns/$NETWORK" \
  unshare --fork --kill-child -pmuiC --propagation private bash -ec '
  hostname "$(basename "$D")"
  mount -t overlay overlay -o "lowerdir=$BASE,upperdir=$D/changes,workdir=$D/work" "$D/root"
  cd "$D/root"
  mount -t proc proc proc
  mount --bind proc/sys proc/sys
  mount --bind proc/sys/net proc/sys/net
  mount -o remount,bind,ro proc/sys
  cat proc/sys/kernel/random/uuid >"$D/boot_id"
  mount --bind "$D/boot_id" proc/sys/kernel/random/boot_id
  # An overlay cannot hold the layers of images.
  mkdir -p var/lib/containers mnt/shared media
  mount --bind "$D/containers" var/lib/containers
  mount --bind "$SHARED" mnt/shared
  mount -t sysfs sysfs sys
  # A node limits the free space of a thin volume there.
  mount --bind sys/fs/ext4 sys/fs/ext4
  mount -o remount,bind,ro sys
  mount -t cgroup2 cgroup2 sys/fs/cgroup
  mount -t tmpfs -o mode=755 tmpfs run
  mount -t tmpfs -o mode=755 tmpfs dev
  for device in null zero full random urandom tty; do
    : >"dev/$device"
    mount --bind "/dev/$device" "dev/$device"
  done
  mkdir dev/net dev/pts dev/shm
  mknod -m 666 dev/net/tun c 10 200
  mknod -m 666 dev/fuse c 10 229
  # Without a devtmpfs, the kernel adds no loop devices here.
  mknod -m 600 dev/loop-control c 10 237
  for number in $(seq 0 127); do mknod -m 600 "dev/loop$number" b 7 "$number"; done
  mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
  ln -s pts/ptmx dev/ptmx
  : >"$D/console"
  for device in console kmsg; do
    : >"dev/$device"
    mount --bind "$D/console" "dev/$device"
  done
  pivot_root . media
  umount -l media
  exec env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin container=test /lib/systemd/systemd --log-target=console </dev/console >/dev/console 2>&1'

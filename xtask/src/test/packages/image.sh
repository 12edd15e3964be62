# shellcheck shell=sh
# Runs COMMANDS with a podman whose images, volumes and settings are in FOLDER, in the folder PACKAGES. Needs root, and
# namespaces of its own for mounts, processes and the network:
#
#   unshare --fork --kill-child -mpn --mount-proc sh image.sh FOLDER PACKAGES COMMANDS
set -eu
export CONTAINERS_CONF="$1/containers.conf" CONTAINERS_STORAGE_CONF="$1/storage.conf"
printf '%s\n' '[containers]' 'default_ulimits=["nofile=20000:20000","nproc=32768:32768"]' 'pids_limit=0' \
  '[engine]' 'cgroup_manager="cgroupfs"' 'events_logger="file"' 'runtime="runc"' >"$CONTAINERS_CONF"
printf '%s\n' '[storage]' 'driver="vfs"' "graphroot=\"$1/storage\"" 'runroot="/run/storage"' >"$CONTAINERS_STORAGE_CONF"
for folder in /run /dev/shm; do mount -t tmpfs tmpfs $folder; done
# A node announces the address of a network card.
ip link add eth0 type veth peer name eth1
ip address add 10.98.0.1/24 dev eth0
for card in lo eth0 eth1; do ip link set $card up; done
trap 'podman rm --all --force --time 0' EXIT
cd "$2"
timeout 120 sh -exc "$3"

#!/usr/bin/env bash
# Makes the files of a virtual machine from a folder of debootstrap: OUT/kernel, OUT/initrd, OUT/disk and the SSH key OUT/key.
#
#   bash image.sh DEBIAN RELEASE KERNEL_RELEASE OUT [PACKAGE…]
#
# RELEASE is that of DEBIAN, and KERNEL_RELEASE the one whose kernel it gets. Needs root, and a mirror of Debian.
set -euo pipefail
debian=$1 release=$2 kernel_release=$3 out=$4
shift 4
root=$out/root
cp -a "$debian" "$root"

# No service starts during the installation, and Debian makes no initial RAM disk.
printf '#!/bin/sh\nexit 101\n' | install -m 755 /dev/stdin "$root/usr/sbin/policy-rc.d"
printf '%s\n' force-unsafe-io 'path-exclude=/usr/share/doc/*' 'path-exclude=/usr/share/man/*' 'path-exclude=/usr/share/locale/*' \
  'path-exclude=*/kernel/drivers/gpu/*' 'path-exclude=*/kernel/drivers/media/*' 'path-exclude=*/kernel/sound/*' \
  >"$root/etc/dpkg/dpkg.cfg.d/virtual-machine"
if [ "$kernel_release" != "$release" ]; then
  sed "s/ $release / $kernel_release /" "$root/etc/apt/sources.list" >"$root/etc/apt/sources.list.d/kernel.list"
fi
# The inner shell expands the arguments.
# shellcheck disable=SC2016
DEBIAN_FRONTEND=noninteractive INITRD=No unshare --mount --pid --fork --mount-proc="$root/proc" chroot "$root" sh -ec '
  apt-get update
  apt-get install -y --no-install-recommends "$@"
  apt-get clean' - "linux-image-amd64/$kernel_release" systemd-sysv udev dbus kmod apparmor openssh-server iproute2 procps e2fsprogs "$@"
rm "$root/usr/sbin/policy-rc.d"

# Each machine makes its own id at its first boot. The kernel's command line gives it its name and address.
: >"$root/etc/machine-id"
: >"$root/etc/resolv.conf"
rm -f "$root/etc/hostname" "$root/var/lib/dbus/machine-id"
printf '%s\n' '127.0.0.1 localhost' '::1 localhost' >"$root/etc/hosts"
mkdir -p "$root/mnt/shared" "$root/root/.ssh"
printf '%s\n' '/dev/vda / ext4 errors=remount-ro 0 0' \
  'shared /mnt/shared 9p trans=virtio,version=9p2000.L,msize=512000,x-systemd.requires=modprobe@9pnet_virtio.service 0 0' >"$root/etc/fstab"
systemctl --quiet --root "$root" enable systemd-networkd systemd-network-generator
systemctl --quiet --root "$root" mask apt-daily.timer apt-daily-upgrade.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer \
  getty@tty1.service getty-static.service serial-getty@ttyS0.service modprobe@drm.service podman-auto-update.service
ssh-keygen -q -t ed25519 -N '' -C test -f "$out/key"
cp "$out/key.pub" "$root/root/.ssh/authorized_keys"
cp "$root"/boot/vmlinuz-* "$out/kernel"

# This initial RAM disk only mounts the root disk. Debian's own starts udev, which is slow under emulation.
files=$out/ram number=10
mkdir -p "$files"/{bin,dev,modules,root}
cp "$(command -v busybox)" "$files/bin/"
for module in $(chroot "$root" modprobe -S "$(ls "$root/lib/modules")" -a --show-depends virtio_pci virtio_blk crc32c_generic ext4 |
  awk '$1 == "insmod" && !seen[$2]++ { print $2 }'); do
  number=$((number + 1))
  xz -dcf "$root$module" >"$files/modules/$number.ko"
done
install -m 755 /dev/stdin "$files/init" <<'END'
#!/bin/busybox sh
for module in /modules/*; do busybox insmod "$module"; done
busybox mount -t devtmpfs dev /dev
busybox mount -t ext4 /dev/vda /root
exec busybox switch_root /root /sbin/init
END
(cd "$files" && find . | busybox cpio -o -H newc) >"$out/initrd"

mke2fs -q -t ext4 -E lazy_itable_init=0,assume_storage_prezeroed=1 -d "$root" "$out/disk" 16G
rm -rf --one-file-system "$root" "$files"

#!/usr/bin/env bash
# Lays programs out as their makers publish them: below SITE/k8s as on dl.k8s.io, and below SITE/github as on github.com.
#
#   bash publish.sh SITE PART VERSION FOLDER    PART is kubernetes, coredns, containerd, runc or cni; FOLDER has its programs
set -euo pipefail
site=$1 part=$2 version=$3 from=$4
case $(uname -m) in x86_64) arch=amd64 ;; *) arch=arm64 ;; esac
enter() { mkdir -p "$site/$1"; cd "$site/$1"; }
release() { enter "github/$1/releases/download/v$version"; }
pack() { tar -hc -C "$from" "${@:3}" | gzip -1 >"$1"; sha256sum "$1" >"$1.$2"; }
case $part in
kubernetes)
  enter "k8s/release/v$version/bin/linux/$arch"
  for name in kube-apiserver kube-controller-manager kube-scheduler kube-proxy kubelet kubectl; do
    ln -sf "$from/$name" "$name"
    sha256sum "$name" | head -c 64 >"$name.sha256"
  done ;;
coredns) release coredns/coredns; pack "coredns_${version}_linux_$arch.tgz" sha256 coredns ;;
containerd)
  release containerd/containerd
  pack "containerd-static-$version-linux-$arch.tar.gz" sha256sum --transform 's,^,bin/,' containerd containerd-shim-runc-v2 ctr ;;
runc)
  release opencontainers/runc; ln -sf "$from/runc" "runc.$arch"
  {
    printf -- '-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\n%064d  runc.s390x\n' 0
    sha256sum "runc.$arch"
    printf -- '-----BEGIN PGP SIGNATURE-----\n\nAAAA\n-----END PGP SIGNATURE-----\n'
  } >runc.sha256sum ;;
cni) release containernetworking/plugins; pack "cni-plugins-linux-$arch-v$version.tgz" sha256 ./{host-local,loopback,portmap,ptp} ;;
*) echo "publish.sh: there is no part $part" >&2; exit 2 ;;
esac

#!/usr/bin/env bash
# Packs an image from this machine's own programs, for `ctr images import`, so that tests need no registry.
#
#   bash image.sh busybox OUT.tar     localhost/bb:1 with all of busybox's commands; it also stands in for `pause`
#   bash image.sh postgres OUT.tar    localhost/postgres:1: the same, with Debian's PostgreSQL and the user `postgres` (999)
set -euo pipefail
kind=$1 out=$(readlink -m "$2")
work=$(mktemp -d); trap 'rm -rf "$work"' EXIT
root=$work/root
mkdir -p "$root"/{bin,etc}; mkdir -m 1777 "$root/tmp"
cp "$(command -v busybox)" "$root/bin/"
for name in $(busybox --list); do [ "$name" = busybox ] || ln -s busybox "$root/bin/$name"; done
path=/bin
case $kind in
busybox) tags='"registry.k8s.io/pause:3.10.1","localhost/bb:1"' ;;
postgres)
  tags='"localhost/postgres:1"'
  home=$(find /usr/lib/postgresql -mindepth 1 -maxdepth 1 | sort -V | tail -n 1)
  path=$home/bin:$path
  programs=("$home"/bin/{postgres,initdb,psql,pg_isready} "$home"/lib/{plpgsql,dict_snowball}.so)
  mapfile -t libraries < <(ldd "${programs[@]}" | grep -o '/[^ ]* (0x' | cut -d ' ' -f 1 | sort -u)
  cp -rL --parents "${programs[@]}" "${libraries[@]}" /etc/ld.so.cache "/usr/share/postgresql/${home##*/}" "$root"
  mkdir -p "$root"/{usr/share/zoneinfo,var/run}; mkdir -m 1777 "$root/var/run/postgresql"
  printf '%s\n' root:x:0:0::/:/bin/sh postgres:x:999:999::/tmp:/bin/sh >"$root/etc/passwd" ;;
*) echo "image.sh: there is no image $kind" >&2; exit 2 ;;
esac
cd "$work"
tar -C root -cf layer.tar .
cat >config.json <<END
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": {"Env": ["PATH=$path"], "Cmd": ["/bin/sleep", "1000000000"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -d ' ' -f 1)"]}}
END
echo "[{\"Config\": \"config.json\", \"RepoTags\": [$tags], \"Layers\": [\"layer.tar\"]}]" >manifest.json
tar -cf "$out" manifest.json config.json layer.tar

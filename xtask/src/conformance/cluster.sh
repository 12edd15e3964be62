#!/usr/bin/env bash
# Runs a command against a new Kubernetes on three namespaced machines, and removes the machines however it ends.
#
#   PEERS=FOLDERS bash cluster.sh SUPPORT IMAGES COMMAND…
#
# FOLDERS is the machines' search path, with revoada, Kubernetes, CoreDNS and containerd. SUPPORT is the folder of machine.sh,
# and IMAGES the archive of images.py. The command runs in the first machine's network. The current folder gets `kubeconfig`
# and the nodes' logs.
set -eu
support=$1 images=$2
shift 2
D=$(mktemp -d /tmp/kXXXX); T=${D##*/}
PATH=$PEERS:$PATH

machine() { bash "$support/machine.sh" "$1" "$D" "${@:2}"; }
on() { machine in "m$1" "${@:2}"; }
await() {
  for _ in $(seq 300); do "$@" >"$D/awaited" 2>&1 && return; sleep 1; done
  echo "timed out: $*" >&2; cat "$D/awaited" >&2; exit 1
}
remove() {
  set +e
  for n in 0 1 2; do
    machine off "m$n"
    mkdir -p "node-$((n + 1))"
    cp "$D/n$n/node.log" "$D/n$n"/kubernetes/*.log "$D/containerd-$n.log" "node-$((n + 1))"
    machine rm "m$n"
  done
  kill "$resolver"
  machine rmnet
  rm -rf "$D"
}
resolver=
trap 'remove 2>/dev/null' EXIT
trap 'exit 130' INT TERM

machine net
# The machines' DNS server knows no name. Without one, each query for an outside name would wait for its timeout.
printf '%s\n' '.:53 {' 'bind 10.99.0.1' 'template ANY ANY {' 'rcode NXDOMAIN' '}' '}' >"$D/Corefile"
ip netns exec "$T-net" coredns -conf "$D/Corefile" >/dev/null & resolver=$!
for n in 0 1 2; do
  machine up "m$n" "$n"
  on "$n" containerd --config "$support/containerd.toml" >"$D/containerd-$n.log" 2>&1 &
  await on "$n" ctr version
  on "$n" ctr -n k8s.io images import "$images" >/dev/null
done

on 0 revoada init suite --api kubernetes --dir "$D/n0"
for n in 1 2; do on 0 revoada join-token create --dir "$D/n0" | on "$n" revoada join --dir "$D/n$n"; done
for n in 0 1 2; do install -D -m 644 "$support/kubelet.conf" "$D/n$n/kubernetes/kubelet.conf.d/test.conf"; done
await on 0 revoada kubeconfig --dir "$D/n0" --out "$PWD/kubeconfig"
await on 0 kubectl --kubeconfig "$PWD/kubeconfig" wait --for=condition=Ready --timeout=1s node/node-{1,2,3}
await on 0 revoada health --dir "$D/n0"
ip netns exec "$T-m0" env -i HOME="$PWD" PATH="$PATH" "$@"

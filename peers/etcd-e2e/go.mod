module revoada.dev/peers/etcd-e2e

go 1.27.0

require go.etcd.io/etcd/tests/v3 v3.6.16

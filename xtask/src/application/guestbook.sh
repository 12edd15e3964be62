#!/bin/sh
# Packs stand-ins for the public images that the tutorial uses, so that its test needs no registry.
#
#   sh images.sh PYTHON POSTGRES OUT    # two folders of debootstrap; writes OUT/debian.tar and OUT/postgres.tar
#
# The first has the packages that the Dockerfile installs, and no sources of packages: so apt succeeds without a network.
set -eu
python=$1 postgres=$2 out=$3
mkdir -p "$out/entry/usr/local/bin"
cat >"$out/entry/usr/local/bin/docker-entrypoint.sh" <<'END'
#!/bin/sh
set -eu
as_postgres="setpriv --reuid postgres --regid postgres --init-groups"
install -d -o postgres -g postgres -m 700 "$PGDATA"
install -d -o postgres -g postgres /var/run/postgresql
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  install -o postgres -m 600 "$POSTGRES_PASSWORD_FILE" /tmp/password
  $as_postgres initdb --encoding=UTF8 --pwfile=/tmp/password
  rm /tmp/password
  echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
fi
exec $as_postgres "$@" -c 'listen_addresses=*'
END
chmod 755 "$out/entry/usr/local/bin/docker-entrypoint.sh"
pack() {
  tar -C "$1" -cf "$2" --exclude='./var/cache/apt/*' --exclude='./var/lib/apt/lists/*' --exclude=./etc/apt/sources.list \
    --exclude='./usr/share/doc/*' --exclude='./usr/share/locale/*' --exclude='./usr/share/man/*' --exclude='./dev/*' \
    --exclude='./var/lib/postgresql/*' --exclude='libLLVM*' --exclude='libz3*' .
}
pack "$python" "$out/debian.tar"
pack "$postgres" "$out/postgres.tar"
tar -C "$out/entry" -rf "$out/postgres.tar" ./usr/local/bin/docker-entrypoint.sh

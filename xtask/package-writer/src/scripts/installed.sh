if [ ! -d /var/lib/revoada ]; then
    mkdir -m 0700 /var/lib/revoada
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
/usr/bin/revoada install --registry-only >/dev/null || :
if [ -f /etc/systemd/system/revoada.service ]; then
    echo 'revoada: /etc/systemd/system/revoada.service starts another program. `/usr/bin/revoada join` replaces it.'
fi
if [ -f /usr/local/lib/systemd/system/revoada.service ]; then
    echo 'revoada: the one in /usr/local takes precedence over this package. Remove it with `revoada install --remove`,'
    echo 'and start the node again with `/usr/bin/revoada join`.'
fi
if [ -d /run/systemd/system ] && systemctl is-active --quiet revoada.service; then
    echo 'revoada: the node continues with its former program until `systemctl restart revoada`.'
    echo 'Restart one node after the other, and wait for `revoada health` in between.'
elif [ -e /etc/revoada/node.yaml ]; then
    echo 'revoada: `revoada join` starts the node of this machine'
else
    echo 'revoada: `revoada init` makes this machine a cluster, `revoada join` adds it to one'
fi

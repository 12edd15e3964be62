# The node and the registry's files belong to an installation in /usr/local, if there is one.
if [ ! -f /usr/local/lib/systemd/system/revoada.service ]; then
    if [ -d /run/systemd/system ]; then
        systemctl disable --now revoada.service || :
    fi
    /usr/bin/revoada install --registry-only --remove >/dev/null || :
fi

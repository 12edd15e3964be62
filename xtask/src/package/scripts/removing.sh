if [ -d /run/systemd/system ]; then
    systemctl disable --now revoada.service || :
fi
/usr/bin/revoada install --registry-only --remove >/dev/null || :

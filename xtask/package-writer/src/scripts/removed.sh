if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
for folder in /etc/revoada /var/lib/revoada; do
    if [ -d "$folder" ] && [ -n "$(ls -A "$folder")" ]; then
        echo "revoada: the node's files stay in $folder"
    fi
done

#!/bin/sh
# Even a purge keeps /etc/gateway and /var/lib/gateway, because secrets and API keys cannot be created again.
set -eu

if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
fi

#!/bin/sh
# Runs after an installation or an upgrade. dpkg passes "configure" and the former version, if there is one. rpm passes
# the number of installed versions, which is 2 during an upgrade.
set -eu
config=/etc/gateway/config.yaml

systemd-sysusers gateway.conf
[ -e /etc/gateway ] || install -d -g gateway -m 750 /etc/gateway
[ -e /var/lib/gateway ] || install -d -o gateway -g gateway -m 700 /var/lib/gateway

if [ ! -e $config ] && [ ! -L $config ]; then
  /usr/bin/gateway init $config >/dev/null
  chgrp gateway $config
  chmod 640 $config
  echo "Put your routes into $config, and run: systemctl enable --now gateway"
fi

# systemd is not running while an image is built.
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload

case "$1 ${2:-}" in
  "configure "?* | "2 ") ;;
  *) exit 0 ;; # not an upgrade
esac
systemctl is-active --quiet gateway || exit 0

# If the new version refused the file, a restart would be an outage. So check it first, in the unit's environment.
if systemd-run --quiet --wait --pipe --collect --uid=gateway --working-directory=/etc/gateway \
  --setenv=GATEWAY_ENV=production --property=EnvironmentFile=-/etc/gateway.env \
  /usr/bin/gateway check $config </dev/null; then
  systemctl try-restart gateway
else
  echo "The former version keeps running. Correct $config, and run: systemctl restart gateway" >&2
fi

#!/bin/sh
# Runs after an installation or an upgrade.
set -eu
config=/etc/gateway/config.yaml
own_unit=/etc/systemd/system/gateway.service

create_config() {
  if [ -e $config ] || [ -L $config ]; then
    return
  fi
  /usr/bin/gateway init $config >/dev/null
  chgrp gateway $config
  chmod 640 $config
  echo "Put your routes into $config, and run: systemctl enable --now gateway"
}

# If the new version refused the file, a restart would be an outage. So it is checked first, as the unit would run it.
restart_if_safe() {
  if [ -e $own_unit ] || [ -e $own_unit.d ]; then
    echo "The former version keeps running, because you have changed the unit." >&2
    echo "Run gateway check with the unit's variables, and then: systemctl restart gateway" >&2
  elif systemd-run --quiet --wait --pipe --collect --uid=gateway --working-directory=/etc/gateway \
    --setenv=GATEWAY_ENV=production --property=EnvironmentFile=-/etc/gateway.env \
    /usr/bin/gateway check $config </dev/null; then
    systemctl try-restart gateway || true # systemctl says why, and the package is installed all the same
  else
    echo "The former version keeps running. Correct $config, and run: systemctl restart gateway" >&2
  fi
}

systemd-sysusers gateway.conf
[ -e /etc/gateway ] || install -d -g gateway -m 750 /etc/gateway
[ -e /var/lib/gateway ] || install -d -o gateway -g gateway -m 700 /var/lib/gateway

# Without a running systemd, this is the build of an image, whose copies must not share secrets.
if [ ! -d /run/systemd/system ]; then
  echo "Give each machine its $config, which the user gateway must be able to read."
  exit 0
fi
systemctl daemon-reload

if grep -qs '^ExecStart=/usr/local/bin/gateway' $own_unit; then
  echo "$own_unit runs /usr/local/bin/gateway. To use the package, delete both files, and run:" >&2
  echo "  systemctl reenable gateway && systemctl restart gateway" >&2
  exit 0
fi

# A running gateway gets no new file, which it would load in place of its routes.
if systemctl is-active --quiet gateway; then
  restart_if_safe
else
  create_config
fi

#!/bin/sh
# Stops the gateway before its package is removed: dpkg then passes "remove", and rpm 0. An upgrade runs this script
# too, with other arguments.
set -eu

# A gateway that was installed by hand does not belong to the package.
if grep -qs '^ExecStart=/usr/local/bin/gateway' /etc/systemd/system/gateway.service; then
  exit 0
fi

if [ "$1" = remove ] || [ "$1" = 0 ]; then
  systemctl --no-reload disable gateway
  if [ -d /run/systemd/system ]; then
    systemctl stop gateway
  fi
fi

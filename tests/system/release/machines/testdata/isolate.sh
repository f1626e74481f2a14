#!/usr/bin/env bash
# Runs the command in the arguments as root, with its own processes, mounts, network, /run and cgroup. So the command
# cannot reach the services of this machine, and leaves nothing behind even if it crashes.
set -euo pipefail

if [[ $1 != --unshared ]]; then
  exec unshare --mount --cgroup "$0" --unshared "$@"
fi
shift

mount -t tmpfs -o mode=755 tmpfs /run
export TMPDIR=/run

# systemd gets cgroup v2, also if this machine uses v1. Linux refuses to mount it directly over another cgroup v2.
mount -t tmpfs tmpfs /sys/fs/cgroup
mount -t cgroup2 cgroup2 /sys/fs/cgroup
CGROUP=$(mktemp -d /sys/fs/cgroup/gateway-test-XXXXXX)
export CGROUP

# Linux removes the namespaces by itself, but not the cgroups.
trap 'find "$CGROUP" -type d -delete' EXIT
trap exit TERM HUP # with a trap, bash first waits for the command, so the cgroups are empty
unshare --net --pid --kill-child --mount-proc "$@"

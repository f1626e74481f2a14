#!/usr/bin/env bash
# The terminal of somebody who follows a guide. For each line of input, it runs the file of that name, writes what it
# prints to FILE.out, waits for the servers that it has started, and prints its exit status.

# is_starting PID reports whether a background job has neither ended nor opened its ports yet.
is_starting() {
  local ports=1
  kill -0 "$1" 2>/dev/null || return 1
  if grep -qsx gateway "/proc/$1/comm"; then ports=2; fi # for clients and for administrators
  if grep -qsx 'admin: off' -- "$(tr '\0' '\n' <"/proc/$1/cmdline" | tail -n 1)"; then ports=1; fi
  (($(ss -Hltnp | grep -c "pid=$1,") < ports))
}

ip link set lo up || exit 1
while read -r reader_file; do
  # shellcheck source=/dev/null
  source "$reader_file" >"$reader_file.out" 2>&1 </dev/null
  reader_status=$?
  for reader_job in $(jobs -pr); do
    while is_starting "$reader_job"; do sleep 0.05; done
  done
  echo "$reader_status"
done

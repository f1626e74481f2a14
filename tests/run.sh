#!/bin/sh
# Runs `go test` with the given arguments. At the end it lists what this machine could not run, and
# why. That is no failure, except with CI=true (see tests/harness/require.go).
export CGO_ENABLED="${CGO_ENABLED:-0}" # no C compiler is needed

NOT_RUN_FILE=$(mktemp) || exit 1
export NOT_RUN_FILE
trap 'rm -f "$NOT_RUN_FILE"' EXIT

# Most tests wait for something, so more packages and tests run at the same time than there are cores.
# The profile of cmd/gateway would compile all packages a second time. Linking is faster without debug information.
# make lint runs go vet.
go test -vet=off -timeout 15m -p 4 -parallel 8 -pgo=off -ldflags=-w "$@"
code=$?
sort -u "$NOT_RUN_FILE"
exit "$code"

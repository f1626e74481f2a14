#!/bin/sh
# Runs `go test` with the given arguments in the current directory, and sums up the result. See runner/main.go.
set -e
root=$(dirname "$0")/..
# With -n=false, a dry run (GOFLAGS=-n) gets as far as `go test`.
CGO_ENABLED=0 go -C "$root" build -n=false -buildvcs=false -o bin/tests/ ./tests/runner
exec "$root/bin/tests/runner" "$@"

#!/bin/sh
# Usage: build.sh VERSION ARCH BINARY NAME
# Writes NAME.deb and NAME.rpm, with a binary for Linux on ARCH, such as amd64. Run it in the root of the repository.
set -eu
# The fifth commit after 1.0.0 is 1.0.0-5-gabcdef for Git. Package managers would take that for a prerelease of 1.0.0.
VERSION=$(echo "$1" | sed -E 's/-([0-9]+)-g[0-9a-f]+/+\1/; s/-dirty$//')
export VERSION ARCH="$2"
target=$(cd "$(dirname "$4")" && pwd)/$(basename "$4")
dir=$(mktemp -d)
trap 'rm -r "$dir"' EXIT

cp deploy/package/* LICENSE "$dir"
cp "$3" "$dir/gateway"
# A package must not use /usr/local. The first paragraph of the unit is about an installation by hand.
sed -e '1,/^$/d' -e 's#/usr/local/bin/#/usr/bin/#' deploy/systemd/gateway.service >"$dir/gateway.service"

GOBIN=$dir go install github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.49.1
cd "$dir"
./nfpm package --target "$target.deb"
./nfpm package --target "$target.rpm"

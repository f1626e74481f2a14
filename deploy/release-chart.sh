#!/bin/sh
# Usage: release-chart.sh VERSION chart.tgz
# Writes the Helm chart as an archive that `helm install` reads. Its pods use the image of that version. This does not
# need Helm.
set -eu
dir=$(mktemp -d)
trap 'rm -r "$dir"' EXIT

cp -R deploy/helm "$dir/gateway"
sed -E "s/^(version|appVersion): .*/\1: $1/" deploy/helm/Chart.yaml >"$dir/gateway/Chart.yaml"
tar -C "$dir" --owner=0 --group=0 --mode=a+rX --sort=name --mtime=@0 -cf "$dir/chart.tar" gateway
gzip -n <"$dir/chart.tar" >"$2"

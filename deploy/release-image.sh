#!/bin/sh
# Usage: release-image.sh BINARY ARCHITECTURE VERSION COMMIT >image.tar
# Writes the image that Dockerfile builds, from a binary that is compiled already. `docker load` reads it. This needs neither
# Docker nor a machine of that architecture.
set -eu
dir=$(mktemp -d)
trap 'rm -r "$dir"' EXIT
pack() { tar --owner=0 --group=0 --mode=a+rX --sort=name --mtime=@0 -cf - "$@"; }

mkdir -p "$dir/root/etc/gateway" "$dir/root/etc/ssl/certs"
cp "$1" "$dir/root/gateway"
cp config.yaml "$dir/root/etc/gateway/"
cp /etc/ssl/certs/ca-certificates.crt "$dir/root/etc/ssl/certs/" # for upstreams, Redis and the trace collector
pack -C "$dir/root" . >"$dir/layer.tar"

cat >"$dir/config.json" <<END
{"architecture": "$2", "os": "linux",
 "config": {
  "User": "65532:65532", "Env": ["GATEWAY_ENV=production"], "ExposedPorts": {"8080/tcp": {}, "7946/tcp": {}},
  "Entrypoint": ["/gateway"], "Cmd": ["-config", "/etc/gateway/config.yaml"],
  "Healthcheck": {
   "Test": ["CMD", "/gateway", "healthcheck", "--config", "/etc/gateway/config.yaml"],
   "Interval": 5000000000, "Timeout": 3000000000, "StartPeriod": 10000000000, "Retries": 3},
  "Labels": {
   "org.opencontainers.image.title": "API gateway", "org.opencontainers.image.licenses": "MIT",
   "org.opencontainers.image.version": "$3", "org.opencontainers.image.revision": "$4"}},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum "$dir/layer.tar" | cut -d' ' -f1)"]}}
END
echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"gateway:$3-$2\"], \"Layers\": [\"layer.tar\"]}]" >"$dir/manifest.json"
pack -C "$dir" manifest.json config.json layer.tar

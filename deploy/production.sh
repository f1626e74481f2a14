#!/bin/sh
# Prepares the Docker Compose stack for production, see docs/operate/compose-production.md:
#
#   deploy/production.sh                    only this machine can connect
#   deploy/production.sh --https            nginx serves HTTPS on port 443
#   deploy/production.sh --proxy ADDRESSES  a proxy in front serves HTTPS; `localhost` is one on this machine
#
# It writes only files that Git ignores, and keeps the secrets and settings that exist, so you can run it again.
set -eu
cd "$(dirname "$0")/.."
umask 077

fail() {
    printf 'production: nothing was changed, because %s\n' "$1" >&2
    exit 1
}

# The arguments.

https=
proxies=
case $#:${1:-} in
0:) ;;
1:--https) https=yes ;;
2:--proxy) proxies=${2:-nothing} ;;
*)
    echo 'usage: deploy/production.sh [--https | --proxy ADDRESSES]' >&2
    exit 2
    ;;
esac

# nginx would not start with a bad address. With /0, any client could forge its own.
byte='(25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])'
ipv4="($byte\.){3}$byte(/([1-9]|[12][0-9]|3[0-2]))?"
hex='[0-9a-fA-F]{1,4}'
ipv6="(($hex:){7}$hex|($hex(:$hex){0,6})?::($hex(:$hex){0,6})?)(/([1-9][0-9]?|1[01][0-9]|12[0-8]))?"
if printf '%s\n' "$proxies" | grep -Evqx "(localhost|($ipv4|$ipv6)(,($ipv4|$ipv6))*)?"; then
    fail "--proxy must be localhost, or IP addresses and CIDR ranges other than /0, separated by commas, got $proxies"
fi

# The text of .env, which changes in memory until everything is ready.

settings='# The settings of Docker Compose, see docs/operate/compose-production.md.'
[ ! -e .env ] || settings=$(cat .env)

# get prints the value of a variable in .env, without quotes and comment.
get() {
    printf '%s\n' "$settings" | sed -En "s/^[[:space:]]*(export +)?$1 *= *//p" | tail -n 1 |
        sed -E "s/[[:space:]]+(#.*)?\$//; s/^\"(.*)\"\$/\1/; s/^'(.*)'\$/\1/"
}

put() {
    [ "$(get "$1")" != "$2" ] || return 0
    settings=$(printf '%s\n' "$settings" | sed -E "/^[[:space:]]*(export +)?$1 *=/d" && printf '%s=%s\n' "$1" "$2")
}

put_if_unset() { [ -n "$(get "$1")" ] || put "$1" "$2"; }

# lookup prints the value that Compose uses for a variable. It refuses what Compose might read differently.
lookup() {
    printenv "$1" && return
    case $(get "$1") in
    *[!A-Za-z0-9+/=_.,:@-]*) fail "$1 in .env has characters other than letters, digits and +/=_.,:@-.
Export its value as $1 in this shell, and run this again." ;;
    esac
    get "$1"
}

# own_secret prints the secret that the operator has in a file or else in a variable, unless it is a public default.
own_secret() {
    if [ -s "secrets/$1" ]; then value=$(cat "secrets/$1"); else value=$(lookup "$2"); fi || exit
    case $value in
    change-me-in-production | open-the-cluster-page | development-only-gossip-key) ;;
    *) printf '%s\n' "$value" ;;
    esac
}

# What the stack has stored before.

project=$(docker compose config 2>/dev/null | sed -n 's/^name: //p')
if [ -z "$project" ]; then # Compose 1.29 does not print the name
    project=$(lookup COMPOSE_PROJECT_NAME)
    project=$(echo "${project:-$(basename "$(pwd -P)")}" | tr '[:upper:]' '[:lower:]' | tr -cd 'a-z0-9_-')
fi
volumes=$(docker volume ls --quiet) || fail 'Docker does not say whether Redis has data'
has_volume() { echo "$volumes" | grep -Fqx -- "${project}_$1"; }

cluster_key=$(own_secret cluster_key CLUSTER_SECRET_KEY)
if [ -z "$cluster_key" ] && has_volume redis-data; then
    fail "Redis has data that a new gossip key could not decrypt. Do one of these, and run this again:
- To drop the data, with all API keys and usage:
    docker compose down && docker volume rm ${project}_redis-data
- To keep it, if you have used a key of your own, restore that key:
    mkdir -p secrets && cp /your/backup/cluster_key secrets/cluster_key
- To keep the data of the demo, whose key is public, rotate the key:
    docs/operate/leaked-secrets.md#rotate-the-gossip-key"
fi

# New files are written into a directory first, so that a full disk leaves none of them half written.

new=secrets/new.$$
trap 'rm -rf "$new"; rmdir secrets 2>/dev/null || true' EXIT
trap 'exit 1' HUP INT PIPE TERM
mkdir -p "$new" || fail "$new cannot be created"

# stage takes the name and the text of a file.
stage() { printf '%s\n' "$2" >"$new/$1" || fail "$1 cannot be written. Is the disk full?"; }

# add_secret takes the names of a file and of a variable. It leaves a file alone that already has the secret.
add_secret() {
    secret=$(own_secret "$1" "$2")
    if [ -z "$secret" ]; then
        secret=$(openssl rand -hex 32)
    elif [ -s "secrets/$1" ]; then
        return
    fi
    stage "$1" "$secret"
}
add_secret jwt_secret JWT_SECRET
add_secret admin_token ADMIN_TOKEN
add_secret cluster_key CLUSTER_SECRET_KEY

if [ -s secrets/prometheus_token ]; then
    prometheus_token=$(cat secrets/prometheus_token)
else
    prometheus_token=$(openssl rand -hex 32)
    stage prometheus_token "$prometheus_token"
fi
hash=$(printf %s "$prometheus_token" | openssl dgst -sha256)
put PROMETHEUS_TOKEN_HASH "sha256:${hash##* }"

old_grafana_password=$(get GRAFANA_PASSWORD)
for name in REDIS_PASSWORD GRAFANA_PASSWORD; do
    password=$(openssl rand -hex 32)
    put_if_unset "$name" "$password"
done
put GATEWAY_ENV production
put_if_unset MIN_NODES 3

# The gateways' configuration starts as a copy of config.yaml, with private metrics.

# shellcheck disable=SC2016 # the gateway expands these variables
private_metrics='server:
  builtin: {metrics: admin, docs: admin, openapi: admin}
admin:
  token: "${ADMIN_TOKEN}"
  tokens:
    - {name: prometheus, hash: "${PROMETHEUS_TOKEN_HASH}", role: viewer}'

if [ ! -e config.production.yaml ]; then
    # shellcheck disable=SC2016 # the guides have this line, and private_metrics includes it
    config=$(grep -Fvx 'admin: {token: "${ADMIN_TOKEN}"}' config.yaml)
    if printf '%s\n' "$config" | grep -Eq '^(server|admin):'; then
        fail "config.yaml has a section server or admin.
Copy it to config.production.yaml, add these keys to the copy, and run this again:
$private_metrics"
    fi
    stage config.production.yaml "$config

# Keep these sections, or /metrics is public and Prometheus gets no data.
$private_metrics"
fi

# With COMPOSE_FILE, Compose reads an override file only if it is listed, and a listed file must exist.

override=docker-compose.override.yml
[ -e $override ] || [ ! -e docker-compose.override.yaml ] || override=docker-compose.override.yaml
[ -e $override ] || stage $override '# Your own changes to the stack. Compose 1.29 needs at least one service here.
services:
  gateway: {}'
put_if_unset COMPOSE_FILE "docker-compose.yml:$override"

# add_compose_file puts a file behind another one, so that the operator's files stay last and win.
add_compose_file() {
    files=$(get COMPOSE_FILE)
    case :$files: in
    *":$1:"*) ;;
    *":$2:"*) put COMPOSE_FILE "${files%%"$2"*}$2:$1${files#*"$2"}" ;;
    *) fail "COMPOSE_FILE in .env must include $2, got $files" ;;
    esac
}
add_compose_file deploy/compose/production.yml docker-compose.yml

if [ -n "$https" ]; then
    add_compose_file deploy/compose/https.yml deploy/compose/production.yml
    put_if_unset GATEWAY_BIND 0.0.0.0
    put_if_unset GATEWAY_PORT 80
elif [ "$proxies" = localhost ] || [ "$proxies" = 127.0.0.1 ]; then
    prefix=$(lookup SUBNET_PREFIX)
    put TRUSTED_PROXIES "${prefix:-172.28}.0.1" # this machine connects from the address of the bridge
elif [ -n "$proxies" ]; then
    put TRUSTED_PROXIES "$proxies"
    put_if_unset GATEWAY_BIND 0.0.0.0
fi
stage .env "$settings"

# Everything is written. .env switches to production, so it moves last. The users of the containers must be able to
# read the secrets, so their directory keeps other users of this machine out.

chmod 700 secrets
install -d -m 755 secrets/keys secrets/tls
for name in jwt_secret admin_token cluster_key prometheus_token; do
    [ ! -e "$new/$name" ] || mv -f "$new/$name" secrets/
    chmod 644 "secrets/$name"
done
for name in config.production.yaml $override; do
    [ ! -e "$new/$name" ] || { chmod 644 "$new/$name" && mv "$new/$name" .; }
done
mv -f "$new/.env" .env

# What is left to do.

bind=$(get GATEWAY_BIND)
cat <<END
The stack is set up for production, and will listen on ${bind:-127.0.0.1}.
The admin token is in secrets/admin_token, and Grafana's password is in .env.

Left to do:
- Put your routes into config.production.yaml. The gateways no longer read config.yaml.
- Start the stack: docker compose up --build -d --scale gateway=$(get MIN_NODES)
  If it already runs in production, apply new secrets with deploy/rolling.sh instead,
  and --https or --proxy with: docker compose up -d --no-deps nginx
END
case $(get COMPOSE_FILE) in
*deploy/compose/https.yml*)
    [ -e secrets/tls/site.pem ] || cat <<'END'
- Install a certificate: deploy/certificate.sh fullchain.pem privkey.pem
  Or get one: sudo certbot certonly --webroot -w "$PWD/deploy/nginx" --deploy-hook "$PWD/deploy/certificate.sh" -d DOMAIN
END
    ;;
*) [ -n "$(get TRUSTED_PROXIES)" ] || echo '- There is no HTTPS yet. Run this again with --https or --proxy ADDRESSES.' ;;
esac
if ! grep -Eq 'metrics: *"?(admin|off)' config.production.yaml; then
    printf '%s\n' '- /metrics is public. Add these keys to config.production.yaml:' "$private_metrics"
fi
if [ -z "$old_grafana_password" ] && has_volume grafana-data; then
    echo '- Grafana has run before, and keeps its old password. Log in, and change it to the one in .env.'
fi
for name in JWT_SECRET ADMIN_TOKEN CLUSTER_SECRET_KEY; do
    [ -z "$(get "$name")" ] || echo "- The gateways ignore $name in .env. Check its file in secrets/, and delete the line."
done
echo '- Copy secrets/ and .env to another machine. Without secrets/cluster_key, a backup of Redis has no API keys.'
echo '- Set limits, alerts and backups: docs/operate/compose-production.md#what-is-left-to-do'

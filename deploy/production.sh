#!/bin/sh
# Prepares the Docker Compose stack for production, see docs/operate/compose-production.md:
#
#   deploy/production.sh                    opens no port to other machines
#   deploy/production.sh --https DOMAIN...  the gateways serve HTTPS on port 443, and get the certificates
#   deploy/production.sh --proxy ADDRESSES  a proxy in front serves HTTPS; `localhost` is one on this machine
#
# With both options, the proxy forwards to the gateways over HTTPS.
# It writes only files that Git ignores. A later run changes no secret, and without an argument no port either.
set -eu
cd "$(dirname "$0")/.."
. deploy/common.sh
umask 077

secret_files='secrets/jwt_secret secrets/admin_token secrets/cluster_key secrets/prometheus_token'
config=config.production.yaml
production_yml=deploy/compose/production.yml
https_yml=deploy/compose/https.yml

# shellcheck disable=SC2016 # the gateway expands these variables
private_metrics='admin:
  token: "${ADMIN_TOKEN}"
  tokens:
    - {name: prometheus, hash: "${PROMETHEUS_TOKEN_HASH}", role: viewer}
server:
  builtin: {metrics: admin, docs: admin, openapi: admin}'

usage() {
    echo 'usage: deploy/production.sh [--https DOMAIN...] [--proxy ADDRESSES]' >&2
    exit 2
}

fail() {
    printf 'production: nothing was changed, because %s\n' "$1" >&2
    exit 1
}

# read_text FILE prints a file as UTF-8 with LF line endings and without byte order marks, as the gateway reads it.
read_text() (
    export LC_ALL=C
    case $(od -An -tx1 -N2 "$1" | tr -d ' ') in
    fffe | feff)
        # A line that was appended in UTF-8 would be decoded as Chinese characters, and its setting would be lost.
        case $(tail -c 2 "$1" | od -An -tx1 | tr -d ' ') in
        0[1-9a-f]0a | [1-7]?0a) fail "$1 is in UTF-16, but ends in another encoding. Save it as UTF-8" ;;
        esac
        text=$(iconv -f UTF-16 -t UTF-8 "$1") || fail "$1 cannot be read as UTF-16. Save it as UTF-8"
        ;;
    *)
        line=$(tr '\000\001' '\001 ' <"$1" | grep -an "$(printf '\001')" | head -n 1 | cut -d: -f1)
        [ -z "$line" ] || fail "line $line of $1 has a zero byte, as UTF-16 has. Save the file as UTF-8"
        text=$(cat "$1") || fail "$1 cannot be read"
        ;;
    esac
    printf '%s\n' "$text" | sed "s/^$(printf '\357\273\277')//; s/$(printf '\r')\$//" | tr '\r' '\n'
)

# These functions work on $settings, the text of .env, which is written when everything else is ready.

# reject_setting PATTERN CAUSE fails if a line matches outside of its comment. PATTERN can have the escapes of printf.
reject_setting() {
    # shellcheck disable=SC2059 # the escapes must be expanded
    pattern=$(printf "$1")
    line=$(printf '%s\n' "$settings" | LC_ALL=C sed -E 's/(^|[[:space:]])#.*//' | LC_ALL=C grep -anE "$pattern" |
        head -n 1 | cut -d: -f1)
    [ -z "$line" ] || fail "line $line of .env has $2"
}

# check_settings refuses the characters that chats and word processors put in place of spaces and quotes. They would
# hide a variable from this script, or become a part of its value.
check_settings() {
    reject_setting '\302\240|\342\200[\207\257]' 'a no-break space. Replace it by an ordinary space'
    reject_setting '\342\200[\213\216\217]|\342\201\240|\357\273\277' 'a zero-width character. Delete it'
    reject_setting '= *(\342\200[\230-\237]|\302[\253\273]|[\204\221-\224])' \
        'typographic quotes. Write straight quotes (")'
    reject_setting '^[^=]*[\200-\377][^=]*=' 'a character outside ASCII in its name. Delete it'
    reject_setting '^[\200-\377][^=]*$' 'no setting, but text in another encoding. Write it again, and save as UTF-8'
}

# assignment prints a pattern for what precedes the value of a variable. Compose also accepts NAME: VALUE.
assignment() { printf '^[[:space:]]*(export[[:space:]]+)?%s[[:space:]]*[=:][[:space:]]*' "$1"; }

# get prints the value of a variable, without quotes and comment.
get() {
    printf '%s\n' "$settings" | LC_ALL=C sed -En "s/$(assignment "$1")//p" | tail -n 1 |
        LC_ALL=C sed -E -e 's/^"(([^"\\]|\\.)*)".*/\1/' -e t -e "s/^'([^']*)'.*/\\1/" -e t \
            -e 's/^#[[:space:]].*//; s/[[:space:]]+(#.*)?$//'
}

remove() { settings=$(printf '%s\n' "$settings" | LC_ALL=C sed -E "/$(assignment "$1")/d"); }

put() {
    if [ "$(get "$1")" != "$2" ]; then
        remove "$1"
        settings=$(printf '%s\n%s=%s' "$settings" "$1" "$2")
    fi
}

put_if_unset() { [ -n "$(get "$1")" ] || put "$1" "$2"; }

# lookup prints the value that Compose uses, for which the environment comes before .env.
lookup() { printenv "$1" || get "$1"; }

uses_compose_file() { echo ":$(get COMPOSE_FILE):" | grep -Fq ":$1:"; }

# add_compose_file puts a file right behind another one, so that the operator's files stay last and win.
add_compose_file() {
    files=$(get COMPOSE_FILE)
    uses_compose_file "$2" || fail "COMPOSE_FILE in .env must include $2, got $files"
    put COMPOSE_FILE "${files%%"$2"*}$2:$1${files#*"$2"}"
}

# open_ports keeps an address of this machine that the operator has chosen.
open_ports() {
    case $(get GATEWAY_BIND) in '' | 127.*) put GATEWAY_BIND 0.0.0.0 ;; esac
}

# check_proxies refuses what would keep nginx from starting, or let any client forge its address.
check_proxies() {
    byte='(25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])'
    ipv4="($byte\.){3}$byte(/([1-9]|[12][0-9]|3[0-2]))?"
    hex='[0-9a-fA-F]{1,4}'
    ipv6="(($hex:){7}$hex|($hex(:$hex){0,5})?::($hex(:$hex){0,5})?)(/([1-9][0-9]?|1[01][0-9]|12[0-8]))?"
    if ! printf %s "$1" | tr '\n' ' ' | grep -Eqx "($ipv4|$ipv6)(,($ipv4|$ipv6))*"; then
        fail "--proxy must be localhost, or IP addresses and CIDR ranges other than /0, separated by commas, got '$1'"
    fi

    case ,$1, in
    *,127.* | *,::1[,/]* | *,"$bridge"[,/]*) fail "a proxy on this machine needs --proxy localhost, got '$1'" ;;
    esac
}

# check_domain refuses what no certificate authority would accept. The last label has a letter, unlike an IP address.
check_domain() {
    label='[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?'
    if [ ${#1} -gt 253 ] || ! printf '%s\n' "$(printf %s "$1" | tr '\n' ' ')" |
        LC_ALL=C grep -Eqx "($label\.)+[a-z][a-z0-9-]{0,61}[a-z0-9]"; then
        fail "--https needs domains in lower case such as api.example.com, separated by spaces,
and without a scheme, port or wildcard, got '$1'"
    fi
}

has_volume() { echo "$volumes" | grep -Fqx -- "${project}_$1"; }

# has_own_cluster_key ignores what editors add to the demo's key: CR, byte order marks and the zero bytes of UTF-16.
has_own_cluster_key() {
    [ -e secrets/cluster_key ] && LC_ALL=C tr -d '\000\r\357\273\277\376\377' <secrets/cluster_key |
        LC_ALL=C grep -aqvx -e development-only-gossip-key -e ''
}

# stage takes the path and the text of a new file. It stays in $staged, so that a full disk leaves nothing half written.
stage() { printf '%s\n' "$2" >"$staged/$(basename "$1")" || fail "$1 cannot be written. Is the disk full?"; }

# Read the arguments, .env, and what Docker has.

domains= # as in YAML: "a.example.com", "b.example.com"
has_proxy=
while [ $# -gt 0 ]; do
    case $1:${2--} in
    --https:-* | --proxy:-*) usage ;;
    --https:*)
        shift
        while [ $# -gt 0 ] && [ "${1#--}" = "$1" ]; do
            check_domain "$1"
            domains="${domains:+$domains, }\"$1\""
            shift
        done
        ;;
    --proxy:*)
        [ -z "$has_proxy" ] || usage
        has_proxy=yes
        proxy=$2
        shift 2
        ;;
    *) usage ;;
    esac
done

# These keys of the section server follow private_metrics.
https_keys=${domains:+"
  http_port: 8081   # nginx passes port 80 to it
  tls:
    acme:
      domains: [$domains]"}

staged=secrets/new
mkdir -p secrets
mkdir $staged || fail "$staged cannot be created. If it exists, and this script is not running twice, delete it"
trap 'rm -rf $staged; rmdir secrets 2>/dev/null || true' EXIT
trap 'exit 1' HUP INT PIPE TERM

if [ -L .env ]; then fail '.env is a symbolic link, which this script would replace'; fi
if [ -n "${COMPOSE_FILE:-}" ]; then fail 'this shell has COMPOSE_FILE, which would hide the one in .env. Unset it'; fi
settings='# The settings of Docker Compose, see docs/operate/compose-production.md.'
if [ -e .env ]; then settings=$(read_text .env); fi
check_settings

project=$(compose config 2>/dev/null | sed -n 's/^name: //p')
if [ -z "$project" ]; then # Compose 1.29 does not print the name
    project=$(lookup COMPOSE_PROJECT_NAME)
    project=$(echo "${project:-$(basename "$(pwd -P)")}" | tr '[:upper:]' '[:lower:]' | tr -cd 'a-z0-9_-')
fi
volumes=$(docker volume ls --quiet) || fail 'Docker does not say whether Redis has data'
running=$(docker ps --quiet --filter "label=com.docker.compose.project=$project") || fail 'Docker does not respond'

prefix=$(lookup SUBNET_PREFIX)
bridge=${prefix:-172.28}.0.1 # this machine connects to nginx from that address

# Lose nothing that the stack has had.

# The volume `certificates` is the gateways' state directory. They would skip the files of another key.
data_volumes=
for name in redis-data certificates; do
    if has_volume $name; then data_volumes="$data_volumes ${project}_$name"; fi
done

if [ -n "$data_volumes" ] && ! has_own_cluster_key; then
    if has_volume redis-data; then owner=Redis; else owner='the state directory'; fi
    fail "$owner has data that a new gossip key could not decrypt. Do one of these, and run this again:
- To drop the data, with all API keys and usage:
    docker compose down && docker volume rm$data_volumes
- To keep it, restore the key that the stack has used:
    mkdir -p secrets && echo KEY > secrets/cluster_key
- If that is the public key of the demo, rotate it first: docs/operate/leaked-secrets.md#keep-the-data-of-the-demo"
fi

is_first_run=
if uses_compose_file $production_yml; then
    # New files in their place would log all users out, or remove all routes.
    for file in $secret_files; do
        [ -s "$file" ] || fail "$file is missing. Restore it, or create a new one: openssl rand -hex 32 > $file"
    done
    [ -s $config ] || fail "$config is missing. Restore it from your backup"
    if uses_compose_file docker-compose.override.yml && [ ! -e docker-compose.override.yml ]; then
        fail 'docker-compose.override.yml is missing. Restore it, or take it out of COMPOSE_FILE in .env'
    fi
else
    is_first_run=yes

    # Its containers have the public secrets, and must not end up behind an open port.
    [ -z "$running" ] || fail 'the demo is running. Stop it with "docker compose down", which keeps its data.
If that is a production stack whose .env is lost, restore .env from your backup instead.'

    demo_config=
    if [ -e config.yaml ] || [ ! -e $config ]; then demo_config=$(read_text config.yaml); fi
    if printf '%s\n' "$demo_config" | grep -q development-only-gossip-key; then
        fail 'config.yaml still has the gossip key of the demo. Start the demo, and finish the rotation'
    fi

    for pair in JWT_SECRET:secrets/jwt_secret ADMIN_TOKEN:secrets/admin_token CLUSTER_SECRET_KEY:secrets/cluster_key; do
        name=${pair%:*}
        file=${pair#*:}
        if [ -n "$(lookup "$name")" ] && [ ! -s "$file" ]; then
            fail "$name is set, but production reads only $file. Do one of these, and run this again:
- For a new secret, remove $name from .env and from this shell.
- To keep yours: mkdir -p secrets && echo SECRET > $file"
        fi
    done

    for file in $secret_files; do
        secret=$(openssl rand -hex 32)
        [ -s "$file" ] || stage "$file" "$secret"
    done

    if [ ! -e $config ]; then
        # shellcheck disable=SC2016 # the guides have this line, and private_metrics includes it
        routes=$(printf '%s\n' "$demo_config" | grep -aFvx 'admin: {token: "${ADMIN_TOKEN}"}')
        if printf '%s\n' "$routes" | grep -Eq '^(server|admin):'; then
            fail "config.yaml has a section server or admin.
Copy it to $config, add these keys to the copy, and run this again:
$private_metrics$https_keys"
        fi
        stage $config "$routes

# Keep these sections, or Prometheus gets no data.
$private_metrics$https_keys"
    fi

    # With COMPOSE_FILE, Compose reads an override file only if it is listed, and a listed file must exist.
    override=docker-compose.override.yml
    for file in docker-compose.override.yaml compose.override.yaml compose.override.yml; do
        if [ -e $file ]; then override=$file; fi
    done
    [ -e $override ] || stage $override '# Your own changes to the stack. Compose 1.29 needs at least one service here.
services:
  gateway: {}'
    put_if_unset COMPOSE_FILE "docker-compose.yml:$override"
    add_compose_file $production_yml docker-compose.yml
fi

# The settings.

put GATEWAY_ENV production
put_if_unset MIN_NODES 3
put_if_unset COMPOSE_PROJECT_NAME "$project" # or a renamed directory would get an empty Redis

if [ "$(get GRAFANA_PASSWORD)" = admin ]; then remove GRAFANA_PASSWORD; fi
old_grafana_password=$(get GRAFANA_PASSWORD)
for name in REDIS_PASSWORD GRAFANA_PASSWORD; do
    secret=$(openssl rand -hex 32)
    put_if_unset $name "$secret"
done

token_file=secrets/prometheus_token
[ -s $token_file ] || token_file=$staged/prometheus_token
hash=$(tr -d '\r\n' <$token_file | openssl dgst -sha256)
put PROMETHEUS_TOKEN_HASH "sha256:${hash##* }"

# Each way to HTTPS undoes the other one, unless both are named.
old_way="$(get COMPOSE_FILE) $(get TRUSTED_PROXIES)"
has_left_https=
if [ -n "$domains" ]; then
    uses_compose_file $https_yml || add_compose_file $https_yml $production_yml
    [ -n "$is_first_run$has_proxy" ] || remove TRUSTED_PROXIES
    put_if_unset GATEWAY_PORT 443
    [ -n "$has_proxy" ] || open_ports
elif [ -n "$has_proxy" ] && uses_compose_file $https_yml; then
    has_left_https=yes
    put COMPOSE_FILE "$(get COMPOSE_FILE | sed "s|:$https_yml||")"
    if [ "$(get GATEWAY_PORT)" = 443 ]; then remove GATEWAY_PORT; fi
fi

if [ -n "$has_proxy" ] && [ "$proxy" = localhost ]; then
    put TRUSTED_PROXIES "$bridge"
    remove GATEWAY_BIND
elif [ -n "$has_proxy" ]; then
    check_proxies "$proxy"
    put TRUSTED_PROXIES "$proxy"
    open_ports
fi
stage .env "$settings"

# A new override file is still missing, and has no ports.
files=$(get COMPOSE_FILE)
[ ! -e $staged/docker-compose.override.yml ] || files=$(echo "$files" | sed 's|:docker-compose.override.yml||')
(export COMPOSE_FILE="$files" && check_ports production --env-file $staged/.env) || exit 1

# Everything is written, so move it into place. .env switches to production, so it is the last. The users of the
# containers must be able to read the secrets, so it is their directory that keeps other users of this machine out.

chmod 700 secrets
install -d -m 755 secrets/keys
for file in $secret_files $config docker-compose.override.yml; do
    new=$staged/$(basename "$file")
    if [ -e "$new" ]; then chmod 644 "$new" && mv "$new" "$file"; fi
done
# shellcheck disable=SC2086 # a list of paths
chmod 644 $secret_files
mv -f $staged/.env .env

# Say what is left to do.

bind=$(lookup GATEWAY_BIND)
port=$(lookup GATEWAY_PORT)
proxies=$(lookup TRUSTED_PROXIES)
cat <<END
The stack is set up for production. It will listen on ${bind:-127.0.0.1}:${port:-8080}, and trust ${proxies:-no proxy}.
The admin token is in secrets/admin_token, and Grafana's password is in .env.

Left to do:
END
if [ -n "$domains" ] && ! grep -Fq "domains: [$domains]" $config; then
    echo "- This script does not edit $config. Unless you have your own certificate,"
    echo "  its section server needs:$https_keys"
elif [ -n "$has_left_https" ]; then
    echo "- This script does not edit $config. Remove http_port and tls from its section server."
fi

if [ -z "$running" ]; then
    echo "- Put your routes into $config. The gateways no longer read config.yaml."
    echo "- Start the stack: docker compose up --build -d --scale gateway=$(get MIN_NODES)"
elif [ "$old_way" != "$(get COMPOSE_FILE) $(get TRUSTED_PROXIES)" ]; then
    echo '- Replace nginx and the gateways, which fails requests meanwhile:'
    echo '  deploy/save-logs.sh && docker compose up -d --no-deps nginx && deploy/rolling.sh'
else
    echo '- If you have replaced a secret, give it to the gateways: deploy/rolling.sh'
fi

if [ -n "$domains" ] && [ -n "$proxies" ]; then
    echo '- Let the proxy pass /.well-known/acme-challenge/ to port 80 or 443, or use your own certificate.'
elif [ -n "$domains" ]; then
    echo "- Point $domains at this machine, with no AAAA record."
    echo "  With server.tls.acme, the gateways then accept the terms of Let's Encrypt, and get the certificates."
elif ! uses_compose_file $https_yml && [ -z "$proxies" ]; then
    echo '- There is no HTTPS yet. Run this again with --https DOMAIN or --proxy ADDRESSES.'
fi

if ! grep -Eq '^[^#]*metrics: *"?(admin|off)' $config; then
    printf '%s\n' "- /metrics is on the data port. Add these keys to $config:" "$private_metrics"
fi
if [ -z "$old_grafana_password" ] && has_volume grafana-data; then
    echo '- Grafana has run before, and keeps its old password. Log in, and change it to the one in .env.'
fi
echo "- Copy secrets/, .env, $config and your override file to another machine. Git has none of them."
echo '- Set limits, alerts and backups: docs/operate/compose-production.md#what-is-left-to-do'

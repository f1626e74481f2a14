#!/bin/sh
# Starts nginx in Docker Compose. nginx cannot read variables, so this writes two into files that default.conf includes:
#
#   TRUSTED_PROXIES  the addresses or CIDR ranges of the proxies in front of nginx, separated by commas
#   HTTPS_PORT       the published port for HTTPS; if it is set, nginx serves HTTPS and redirects plain HTTP to it
set -euf

fail() {
    echo "nginx: $1" >&2
    exit 1
}

proxies=$(echo "${TRUSTED_PROXIES:-}" | tr , ' ')
for proxy in $proxies; do
    case $proxy in
    */0) fail "TRUSTED_PROXIES must not have $proxy, because any client could forge its address" ;;
    *[!0-9a-fA-F:./]*) fail "TRUSTED_PROXIES must have IP addresses or CIDR ranges, got $proxy" ;;
    esac
done

port=${HTTPS_PORT:-}
case $port in
*[!0-9]*) fail "HTTPS_PORT must be a port number, got $port" ;;
esac

# nginx must start without a certificate, because certbot needs it to get the first one.
if [ -n "$port" ] && [ ! -r /etc/nginx/tls/site.pem ]; then
    echo 'nginx: HTTPS fails until there is a certificate: run deploy/certificate.sh' >&2
fi

# shellcheck disable=SC2016 # these are variables of nginx
{
    for proxy in $proxies; do echo "set_real_ip_from $proxy;"; done

    echo 'geo $realip_remote_addr $from_proxy {'
    for proxy in $proxies; do echo "    $proxy 1;"; done
    echo '}'

    echo 'map "" $https_port {'
    echo "    default '$port';"
    echo '}'
} >/run/settings.inc

if [ -n "$port" ]; then
    echo 'include /etc/nginx/conf.d/https.inc;'
fi >/run/https.inc

nginx -c /etc/nginx/conf.d/admin.main # goes into the background
exec nginx -c /etc/nginx/conf.d/nginx.main -g 'daemon off;'

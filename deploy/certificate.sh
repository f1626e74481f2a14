#!/bin/sh
# Gives the nginx of Docker Compose a certificate, which it uses for new connections within two seconds:
#
#   deploy/certificate.sh CERTIFICATE KEY
#
# Both files are in PEM format, and the first one includes the intermediate certificates. As the deploy hook of certbot,
# the script needs no arguments.
set -eu

if [ $# -eq 0 ] && [ -n "${RENEWED_LINEAGE:-}" ]; then
    set -- "$RENEWED_LINEAGE/fullchain.pem" "$RENEWED_LINEAGE/privkey.pem"
fi
if [ $# -ne 2 ]; then
    echo 'usage: deploy/certificate.sh CERTIFICATE KEY' >&2
    exit 2
fi

# With a bad pair, every handshake would fail.
certified_key=$(openssl x509 -in "$1" -noout -pubkey)
public_key=$(openssl pkey -in "$2" -passin pass: -pubout)
if [ "$certified_key" != "$public_key" ]; then
    echo "certificate: $2 is not the key of the first certificate in $1" >&2
    exit 1
fi

# The file must be readable for nginx's user, so the directory above keeps other users of this machine out.
secrets=$(dirname "$0")/../secrets
install -d -m 700 "$secrets"
install -d -m 755 "$secrets/tls"

# Both go into one file that is replaced at once, so that nginx never has the key of another certificate.
new=$(mktemp "$secrets/tls/new.XXXXXX")
trap 'rm -f "$new"' EXIT
cat "$1" >"$new"
echo >>"$new"
cat "$2" >>"$new"
chmod 644 "$new"
mv -f "$new" "$secrets/tls/site.pem"

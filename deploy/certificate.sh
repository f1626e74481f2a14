#!/bin/sh
# Gives the nginx of Docker Compose a certificate, which it uses for new connections within two seconds:
#
#   deploy/certificate.sh CERTIFICATE KEY
#
# Both files are in PEM format, and the first one includes the intermediate certificates. As the deploy hook of certbot,
# the script needs no arguments. It needs OpenSSL 1.1.1 or newer.
#
# nginx reads the file at a handshake, and has no old one to fall back on. So the script tries a handshake first.
set -eu

if [ $# -eq 0 ] && [ -n "${RENEWED_LINEAGE:-}" ]; then
    set -- "$RENEWED_LINEAGE/fullchain.pem" "$RENEWED_LINEAGE/privkey.pem"
fi
if [ $# -ne 2 ]; then
    echo 'usage: deploy/certificate.sh CERTIFICATE KEY' >&2
    exit 2
fi

fail() {
    echo "certificate: nothing was installed, because $1" >&2
    exit 1
}

# can_serve reports whether a client accepts a server that has this file, and the ciphers of nginx/https.inc. Level 2
# is the default of OpenSSL 3.2 and later, and rejects RSA below 2,048 bits. The client trusts the file's own
# certificates, so it checks their dates and their purpose, but not who has issued them.
can_serve() {
    openssl s_server -unix "$scratch/socket" -naccept 1 -www -cert "$1" -cert_chain "$1" \
        -cipher ECDHE+AESGCM:ECDHE+CHACHA20:@SECLEVEL=2 | {
        grep -q ACCEPT && # the server listens
            openssl s_client -unix "$scratch/socket" -brief -CAfile "$1" -partial_chain -verify_return_error </dev/null
    }
}

# is_trusted reports whether the chain in a file leads to a certificate authority that this machine trusts.
is_trusted() { openssl verify -untrusted "$1" "$1" >/dev/null 2>&1; }

# OpenSSL's commands read more formats than nginx does, so install what they print, and not what they have read.
chain=$(openssl crl2pkcs7 -nocrl -certfile "$1") || fail "$1 is unreadable, or has a damaged certificate"
chain=$(echo "$chain" | openssl pkcs7 -print_certs | sed -n '/^-----BEGIN/,/^-----END/p')
[ -n "$chain" ] || fail "$1 has no certificate in PEM format"
key=$(openssl pkey -in "$2" -passin pass:) || fail "$2 is not a private key without a passphrase"

certified_key=$(echo "$chain" | openssl x509 -noout -pubkey)
public_key=$(echo "$key" | openssl pkey -pubout)
[ "$certified_key" = "$public_key" ] || fail "$2 is not the key of the first certificate in $1"

# The file must be readable for nginx's user, so the directory above keeps other users of this machine out.
secrets=$(dirname "$0")/../secrets
install -d -m 700 "$secrets"
install -d -m 755 "$secrets/tls"

scratch=$(mktemp -d)
new=$(mktemp "$secrets/tls/new.XXXXXX")
trap 'rm -rf "$scratch" "$new"' EXIT

# Both go into one file that is replaced at once, so that nginx never has the key of another certificate.
cat >"$new" <<END
$chain
$key
END
report=$(can_serve "$new" 2>&1) || fail "a TLS handshake with $1 fails:
$report"

# A private certificate authority is fine, but a renewal must not lose the trust of clients.
if is_trusted "$secrets/tls/site.pem" && ! is_trusted "$new"; then
    fail "this machine trusts the old certificate, but not $1. Does it lack its intermediate certificates?
To change to a private certificate authority, delete secrets/tls/site.pem and run this again. HTTPS is down meanwhile."
fi

chmod 644 "$new"
mv -f "$new" "$secrets/tls/site.pem"

# start.sh adds these lines to the server of default.conf if HTTPS_PORT is set.

listen 443 ssl backlog=4096;

# deploy/certificate.sh writes the certificate and its key into one file. Because the name is a variable, nginx notices
# a new file by itself. A reload would close idle connections, and lose the requests that are on their way.
ssl_certificate $certificate;
ssl_certificate_key $certificate;
ssl_certificate_cache max=2 valid=1s;

# nginx offers TLS 1.2 and 1.3. For 1.2, allow only ciphers with forward secrecy and authenticated encryption.
ssl_ciphers ECDHE+AESGCM:ECDHE+CHACHA20;

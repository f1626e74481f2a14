# Lets nginx serve HTTPS, and redirect plain HTTP to it. `deploy/production.sh --https` adds this file to COMPOSE_FILE
# in .env, and deploy/certificate.sh installs the certificate.

services:
  nginx:
    ports: ["${GATEWAY_BIND:-127.0.0.1}:${HTTPS_PORT:-443}:443"]
    volumes: ["./secrets/tls:/etc/nginx/tls:ro"]
    environment:
      HTTPS_PORT: ${HTTPS_PORT:-443}

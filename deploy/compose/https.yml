# For gateways that serve HTTPS. `deploy/production.sh --https DOMAIN` adds this file to COMPOSE_FILE in .env.

services:
  nginx:
    ports: ["${GATEWAY_BIND:-127.0.0.1}:${GATEWAY_HTTP_PORT:-80}:8081"]  # server.http_port

# The full stack. Start it with `docker compose up --build`, and add `--scale gateway=3` for a cluster.
# ${NAME:-…} can be set in the environment or in the file .env. The default secrets are public, so only this machine can
# connect. docs/operate/compose.md shows how to add your own service, and deploy/production.sh opens the ports.
# No service runs as root or can write to its image.

x-restricted: &restricted
  restart: unless-stopped
  security_opt: ["no-new-privileges:true"]
  cap_drop: [ALL]
  read_only: true
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

# Resource limits are for the programs that the tests run. Grafana and k6 have none, because a limit that is too low
# kills a program: Grafana runs each data source as a process of its own, and can need more than 512 MiB.
x-limited: &limited
  <<: *restricted
  mem_limit: 512m
  cpus: 1.0
  pids_limit: 512

# Socket buffers count toward mem_limit, and Linux lets those of a stalled transfer grow to 15 MiB. With these bounds,
# the connections of one address fit into the limits below. See docs/operate/tuning.md#socket-buffers.
x-socket-buffers: &socket-buffers
  net.ipv4.tcp_rmem: "4096 131072 524288"
  net.ipv4.tcp_wmem: "4096 16384 2097152"
  net.ipv4.tcp_notsent_lowat: "131072"

# Docker passes a company's proxy to all containers, but that proxy cannot reach the services of this stack. So plain
# HTTP never uses it. HTTPS_PROXY and NO_PROXY stay as they are.
x-no-http-proxy: &no-http-proxy
  HTTP_PROXY: ""
  http_proxy: ""

# A shell script that writes a file for the gateways.
x-sidecar: &sidecar
  <<: *limited
  image: nginx:1.30-alpine  # for its shell
  network_mode: none
  stop_signal: SIGTERM
  user: "65532:65532"
  mem_limit: 32m

x-build: &build
  context: .
  dockerfile: deploy/Dockerfile
  args: {GOPROXY: "${GOPROXY:-}"}

services:
  # It passes TCP connections to the gateways in turn, see deploy/nginx/nginx.conf.
  nginx:
    <<: *limited
    image: nginx:1.30-alpine
    # nginx cannot read variables, so the proxies in front of it go into a file.
    command:
      - sh
      - -c
      - for proxy in $$(echo "$$TRUSTED_PROXIES" | tr , ' '); do echo "$$proxy 1;"; done > /run/proxies && exec nginx
    environment:
      <<: *no-http-proxy
      TRUSTED_PROXIES: ${TRUSTED_PROXIES:-}
    ports:
      - "${GATEWAY_BIND:-127.0.0.1}:${GATEWAY_PORT:-8080}:8080"
      - "127.0.0.1:${ADMIN_PORT:-9901}:9901"  # the cluster page
    depends_on: {gateway: {condition: service_healthy}}
    mem_limit: 10g  # a ceiling for 12,288 stalled downloads: up to 1 GiB in nginx, and the rest in socket buffers
    oom_score_adj: 500  # if the machine runs out of memory first, Linux ends nginx's worker, and not your database
    sysctls:
      <<: *socket-buffers
      net.ipv4.tcp_tw_reuse: "1"  # or short connections use up the local ports for those to the gateways
    stop_signal: SIGQUIT  # lets open connections end
    user: "101:101"
    tmpfs: ["/run:size=1m,uid=101,gid=101"]
    volumes: ["./deploy/nginx:/etc/nginx:ro"]  # the directory, so that a reload sees a replaced file
    networks:
      default:
      # The gateways believe the PROXY protocol from this address (TRUSTED_PROXIES below). Clients on this machine
      # have the address of a bridge, so that must not be trusted.
      balancer: {ipv4_address: "${SUBNET_PREFIX:-172.28}.255.10"}
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:9901/login"]
      interval: 5s
      timeout: 3s
      retries: 3

  # With the line GATEWAY_ENV_FILE=.env in .env, config.yaml can use all variables of that file. This service passes
  # them to the gateways, which read them when they start. The gateways cannot have an env_file of their own: `scale` in
  # Compose 2.34 to 5.3 replaces all containers of such a service. They depend on this one only through `config`,
  # because Compose 2.34 also stops the services that depend directly on a replaced one.
  variables:
    <<: *sidecar
    command:
      - sh
      - -c
      - |
        trap 'exit 0' TERM
        cat /proc/1/environ > /gateway/.variables && mv /gateway/.variables /gateway/variables || exit 1
        while true; do sleep 3600 & wait $$!; done
    env_file: ["${GATEWAY_ENV_FILE:-deploy/empty.env}"]
    environment:
      GATEWAY_ENV_FILE: ""  # it is for Compose, and not a file with the value of GATEWAY_ENV
      GRAFANA_PASSWORD: ""  # it is not for the gateways
    volumes: ["config:/gateway"]
    # The volume may still have the variables of an earlier start.
    healthcheck:
      test: ["CMD", "cmp", "/proc/1/environ", "/gateway/variables"]
      interval: 1s
      timeout: 3s
      retries: 10

  # Copies config.yaml into a volume that the gateways mount, whenever it changes. A container that mounts a
  # single file does not see when an editor replaces it. Mounting the whole directory would expose .env to the
  # gateways. This service has no network. It copies a file only if it has not changed for a second, because
  # it might be incomplete. In place of a file that it cannot read, it writes a sentence, which the gateways reject
  # and show in their status.
  config:
    <<: *sidecar
    command:
      - sh
      - -c
      - |
        trap 'exit 0' TERM
        cd /gateway || exit 1
        text() { cat "/project/$$SOURCE" 2>/dev/null || echo "$$SOURCE is missing, or needs chmod a+r"; }
        while true; do
          if ! text | cmp -s - config.yaml; then
            text > .new && sleep 1 && text | cmp -s - .new && mv .new config.yaml
          fi
          sleep 1 & wait $$!
        done
    environment: {SOURCE: config.yaml}  # deploy/compose/production.yml names another file
    depends_on: {variables: {condition: service_healthy}}
    volumes:
      - .:/project:ro
      - config:/gateway
    # The volume may still have the file of an earlier start, with which no gateway must begin.
    healthcheck:
      test: ["CMD-SHELL", 'cmp "/project/$$SOURCE" /gateway/config.yaml']
      interval: 1s
      timeout: 3s
      retries: 10

  # It has no published port and no fixed name, so that it can be scaled. It does not wait for Redis, Jaeger or
  # the upstreams.
  gateway:
    <<: *limited
    image: ${GATEWAY_IMAGE:-gateway:dev}  # a fixed name: if it changed, scaling would replace the running gateways
    build:
      <<: *build
      target: without-config
      args: {GOPROXY: "${GOPROXY:-}", VERSION: "${GATEWAY_VERSION:-1.0.0-rc.1}"}
    platform: ${DOCKER_DEFAULT_PLATFORM:-}  # before Compose 5.5, only `up` applies it, so `scale` would see a change
    expose: ["8080"]
    # The services find each other by aliases such as this one. If you add the network of another project, Docker may
    # answer `gateway`, `redis` and `jaeger` with the containers of that project.
    networks:
      default: {aliases: [gateway-pro-nodes]}
      balancer: {aliases: [nodes]}  # the name that nginx looks up
    depends_on:
      config: {condition: service_healthy}
      redis: {condition: service_started}  # it then also stops after the gateways have reported their usage
    mem_limit: 3g  # GOMEMLIMIT below, and the rest for socket buffers
    sysctls: *socket-buffers
    cpus: ${GATEWAY_CPUS:-1.0}  # for each gateway
    stop_grace_period: 140s # longer than server.drain_timeout_ms
    extra_hosts: ["host.docker.internal:host-gateway"]  # for upstreams on the Docker host
    # Most of these are the defaults of keys that config.yaml omits, see docs/reference/configuration.md.
    environment:
      <<: *no-http-proxy
      GATEWAY_VARIABLES_FILE: /etc/gateway/variables  # the variables below win over those in this file
      # nginx needs these settings, whatever .env says. There, ADMIN_PORT means the port on the Docker host.
      GATEWAY_HOST: 0.0.0.0
      PORT: "8080"
      ADMIN_HOST: 0.0.0.0
      ADMIN_PORT: "9901"
      PROXY_PROTOCOL: "true"
      TRUSTED_PROXIES: ${SUBNET_PREFIX:-172.28}.255.10,${TRUSTED_PROXIES:-}  # nginx, and any proxies in front of it
      LOAD_BALANCER_ADDR: ${SUBNET_PREFIX:-172.28}.255.10:8080  # the gateways report if nginx does not reach them
      STATE_DIRECTORY: /var/lib/gateway  # the volume below
      GATEWAY_ENV: ${GATEWAY_ENV:-development}
      GOMEMLIMIT: 1GiB  # the defaults for requests in progress, bodies and the cache follow from it
      ADMIN_TOKEN: ${ADMIN_TOKEN:-open-the-cluster-page}
      REDIS_ADDR: ${REDIS_ADDR:-gateway-pro-redis:6379}
      CLUSTER_BIND: 0.0.0.0:7946
      CLUSTER_JOIN: gateway-pro-nodes:7946
      # Create your own: head -c 32 /dev/urandom | base64
      CLUSTER_SECRET_KEY: ${CLUSTER_SECRET_KEY:-development-only-gossip-key}
      OTEL_ENDPOINT: ${OTEL_ENDPOINT:-gateway-pro-jaeger:4318}
      OTEL_SAMPLE_RATIO: ${OTEL_SAMPLE_RATIO:-1}
      USERS_UPSTREAM: ${USERS_UPSTREAM:-http://users-service:8080}
      PUBLIC_UPSTREAM: ${PUBLIC_UPSTREAM:-http://public-service:8080}
      # These are passed on only if you set them.
      ADMIN_HOSTS:
      ADMIN_TOKEN_FILE:
      CLUSTER_SECRET_KEY_FILE:
      DRAIN_DELAY_MS:
      JWT_SECOND_SECRET:
      JWT_SECOND_SECRET_FILE:
      JWT_SECRET:
      JWT_SECRET_FILE:
      LOG_ACCESS:
      LOG_LEVEL:
      MIN_NODES:
      REDIS_PASSWORD:
    volumes:
      - config:/etc/gateway:ro
      - certificates:/var/lib/gateway

  users-service: &echo
    <<: *limited
    build: {<<: *build, target: echo}
    expose: ["8080"]
    mem_limit: 128m
    environment: &echo-environment
      <<: *no-http-proxy
      ECHO_NAME: users-service
      GOMEMLIMIT: 115MiB
      OTEL_EXPORTER_OTLP_ENDPOINT: http://gateway-pro-jaeger:4318

  public-service:
    <<: *echo
    environment: {<<: *echo-environment, ECHO_NAME: public-service}

  # Quotas and revoked tokens stay in a volume. With noeviction, a full Redis rejects writes and the gateways use local
  # limits. Otherwise it would evict buckets, which resets their limits.
  redis:
    <<: *limited
    image: redis:7-alpine
    command: ["redis-server", "--save", "", "--appendonly", "yes", "--dir", "/tmp", "--protected-mode", "no",
              "--maxmemory", "256mb", "--maxmemory-policy", "noeviction", "--requirepass", "${REDIS_PASSWORD:-}"]
    environment:
      <<: *no-http-proxy
      REDIS_PASSWORD: ${REDIS_PASSWORD:-}  # for deploy/rolling.sh and redis-cli
    networks: {default: {aliases: [gateway-pro-redis]}}
    user: "999:1000"
    # A new volume gets the permissions of its directory in the image. The owner of /data differs between images, but all can write to /tmp.
    volumes: ["redis-data:/tmp"]
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]
      interval: 5s
      timeout: 3s
      retries: 3

  jaeger:
    <<: *limited
    image: jaegertracing/jaeger:2.20.0  # 2.21 lacks the endpoints with which Grafana searches
    command: ["--set=extensions.jaeger_storage.backends.some_storage.memory.max_traces=20000"]
    ports: ["127.0.0.1:${JAEGER_PORT:-16686}:16686"]
    networks: {default: {aliases: [gateway-pro-jaeger]}}
    user: "10001:10001"
    tmpfs: ["/tmp"]
    environment: {<<: *no-http-proxy, GOMEMLIMIT: 460MiB}

  prometheus:
    <<: *limited
    image: prom/prometheus:v3.13.7  # the release with long-term support
    command: ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus",
              "--storage.tsdb.retention.time=7d", "--enable-feature=exemplar-storage"]
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    user: "65534:65534"
    environment: *no-http-proxy
    volumes:
      - ./deploy/prometheus:/etc/prometheus:ro
      - prometheus-data:/prometheus
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:9090/-/ready"]
      interval: 5s
      timeout: 3s
      retries: 3

  grafana:
    <<: *restricted
    image: grafana/grafana:13.4.1
    ports: ["127.0.0.1:${GRAFANA_PORT:-3000}:3000"]
    user: "472:0"
    tmpfs: ["/tmp"]
    environment:
      <<: *no-http-proxy
      GF_SECURITY_ADMIN_USER: admin
      GF_SECURITY_ADMIN_PASSWORD: ${GRAFANA_PASSWORD:-admin}
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      # Otherwise Grafana tries to update its plugins at startup. On a read-only file system, that removes the
      # Prometheus data source: https://github.com/grafana/grafana/issues/132528
      GF_PLUGINS_PREINSTALL_DISABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/gateway.json
    volumes:
      - ./deploy/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./deploy/grafana/dashboards:/etc/grafana/dashboards:ro
      - grafana-data:/var/lib/grafana

  # `docker compose --profile load run --rm k6`, and `… k6 run /tests/load/cluster.js`, against the running stack.
  # It has no depends_on, because Compose 2 would then scale the gateways back to one.
  k6:
    <<: *restricted
    image: grafana/k6:2.4.0
    profiles: [load]
    restart: "no"
    command: ["run", "/tests/load.js"]
    user: "12345:12345"
    tmpfs: ["/tmp"]
    environment:
      <<: *no-http-proxy
      GATEWAY: http://nginx:8080
      DURATION: ${DURATION:-30s}
      SHARE: ${SHARE:-0.7}
      P99_MS: ${P99_MS:-10}
      JWT_SECRET: ${JWT_SECRET:-change-me-in-production}
      K6_NO_USAGE_REPORT: "true"
    volumes: ["./tests:/tests:ro"]

# A second project needs another prefix.
networks:
  default:
    ipam: {config: [{subnet: "${SUBNET_PREFIX:-172.28}.0.0/17"}]}
  # Only for nginx and the gateways. nginx remembers the address of a stopped gateway until DNS answers again. If an
  # upstream could get that address, it would receive requests that nobody has authenticated.
  balancer:
    internal: true
    ipam: {config: [{subnet: "${SUBNET_PREFIX:-172.28}.254.0/23"}]}

volumes:
  # In memory. It belongs to the user of the services config and variables.
  config:
    driver_opts: {type: tmpfs, device: tmpfs, o: "size=4m,mode=0755,uid=65532,gid=65532"}
  # The state directory of all gateways, in which each locks a file of its own: API keys, revocations, blocks, overrides
  # and certificates. Do not rename it, because existing stacks would then start with an empty volume.
  certificates:
  redis-data:
  prometheus-data:
  grafana-data:

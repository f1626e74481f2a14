# Builds three images: `gateway`, which is the default, `without-config` for Docker Compose, and `echo`, the test
# upstream. It does not need BuildKit.

# GO_IMAGE can be set to the same image in a registry of your network, and GOPROXY to your module proxy.
ARG GO_IMAGE=golang:1.27-alpine
# The compiler runs natively and cross-compiles for the target. Without BuildKit, the target is always this machine.
ARG BUILDPLATFORM=${BUILDPLATFORM:-linux}
FROM --platform=$BUILDPLATFORM $GO_IMAGE AS build
WORKDIR /src
ARG GOPROXY= TARGETOS TARGETARCH
ENV CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH GOFLAGS="-trimpath -buildvcs=false"

# Compiling the dependencies takes most of the time. They have their own layer, which is rebuilt only when go.mod
# changes. A package that is missing here is compiled below. The list must reach every module, so that a rebuild needs
# no network (TestDockerfileDownloadsAllModulesFirst).
COPY go.mod go.sum ./
RUN go build -tags nethttpomithttp2,grpcnotrace \
        github.com/MicahParks/jwkset github.com/go-redis/redis_rate/v10 \
        github.com/gofiber/fiber/v3 github.com/mholt/acmez/v3 github.com/hashicorp/memberlist github.com/prometheus/client_golang/prometheus/collectors \
        github.com/prometheus/client_golang/prometheus/promhttp github.com/rs/zerolog github.com/spf13/cobra github.com/swaggest/swgui/v5/static \
        go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp go.opentelemetry.io/contrib/propagators/b3 \
        github.com/dunglas/httpsfv github.com/golang-jwt/jwt/v5 github.com/pires/go-proxyproto go.yaml.in/yaml/v3 \
        github.com/KimMachineGun/automemlimit/memlimit github.com/coder/websocket github.com/hashicorp/golang-lru/v2/simplelru \
        go.etcd.io/bbolt github.com/gofrs/flock

# echo needs the HTTP/2 of net/http, so its dependencies have other tags.
RUN go build -tags grpcnotrace go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp

# Only the code is copied, so that an edit of config.yaml compiles nothing.
COPY auth auth
COPY cluster cluster
COPY cmd cmd
COPY internal internal
COPY limiter limiter
COPY node node
COPY proxy proxy
COPY telemetry telemetry
ARG VERSION=dev COMMIT=
# The gateway has its own HTTP/2, so net/http's is left out. So are gRPC's debug pages, which the
# OTLP exporter imports: they would add 13 MB.
RUN go build -tags nethttpomithttp2,grpcnotrace -ldflags "-s -w -X github.com/go-api-gateway-pro/gateway/node/gateway.version=$VERSION -X github.com/go-api-gateway-pro/gateway/node/gateway.commit=$COMMIT" -o /out/ ./cmd/gateway && \
    go build -tags grpcnotrace -ldflags "-s -w" -o /out/ ./cmd/echo && \
    mkdir /out/lib && mkdir -m 1777 /out/lib/gateway

FROM scratch AS echo
COPY --from=build /out/echo /echo
ENV ECHO_ADDR=0.0.0.0:8080
USER 65532:65532
EXPOSE 8080
HEALTHCHECK --interval=5s --timeout=3s --start-period=5s --retries=3 CMD ["/echo", "-healthcheck"]
ENTRYPOINT ["/echo"]

# Compose mounts config.yaml. If the file were also in this image, `up --build` would replace all nodes after each edit.
FROM scratch AS without-config
ARG VERSION=dev
ARG COMMIT=
LABEL org.opencontainers.image.title="API gateway" org.opencontainers.image.licenses=MIT \
      org.opencontainers.image.version=$VERSION org.opencontainers.image.revision=$COMMIT
# Root certificates for upstreams, Redis and the trace collector.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /out/gateway /gateway
# The state directory. As a volume, it stays writable with --read-only. A new volume gets the mode of this directory,
# which is that of /tmp so that --user works too. What the gateway creates in it is private.
COPY --chown=65532:65532 --from=build /out/lib /var/lib
ENV STATE_DIRECTORY=/var/lib/gateway
VOLUME /var/lib/gateway
# With production, the gateway rejects the default JWT secret and short ones.
ENV GATEWAY_ENV=production
USER 65532:65532
# 8080: requests. 7946: gossip.
EXPOSE 8080 7946
HEALTHCHECK --interval=5s --timeout=10s --start-period=10s --retries=3 \
    CMD ["/gateway", "healthcheck", "--config", "/etc/gateway/config.yaml"]
ENTRYPOINT ["/gateway"]
CMD ["-config", "/etc/gateway/config.yaml"]

FROM without-config AS gateway
COPY config.yaml /etc/gateway/config.yaml

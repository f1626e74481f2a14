# The linters the code keeps to. tests/arch_test.go checks the import star on the package graph;
# depguard names the offending line.
version: "2"

run:
  timeout: 15m

linters:
  default: standard
  enable:
    - copyloopvar
    - depguard
    - errorlint
    - funlen
    - gochecknoglobals
    - gochecknoinits
    - gocognit
    - godot
    - misspell
    - nolintlint
    - revive
    - unconvert
    - unparam
  settings:
    funlen: {lines: 80, statements: -1, ignore-comments: true}
    gocognit: {min-complexity: 35}
    nolintlint: {require-explanation: true, require-specific: true}
    errcheck:
      exclude-functions: [fmt.Fprint, fmt.Fprintf, fmt.Fprintln, (net.Conn).Close, (io.Closer).Close]
    revive:
      rules:
        - {name: exported}
        - {name: package-comments}
        - {name: error-return}
        - {name: context-as-argument}
        - {name: indent-error-flow}
        - {name: receiver-naming}
        - {name: argument-limit, arguments: [5], exclude: ["**/*_test.go"]}
    depguard:
      rules:
        # The star: the five know neither each other nor node.
        cluster:
          files: ["**/cluster/**", "!**/tests/**"]
          deny:
            - &limiter {pkg: github.com/go-api-gateway-pro/gateway/limiter, desc: only node names both sides}
            - &proxy {pkg: github.com/go-api-gateway-pro/gateway/proxy, desc: only node names both sides}
            - &auth {pkg: github.com/go-api-gateway-pro/gateway/auth, desc: only node names both sides}
            - &telemetry {pkg: github.com/go-api-gateway-pro/gateway/telemetry, desc: only node names both sides}
            - &node {pkg: github.com/go-api-gateway-pro/gateway/node, desc: only node names both sides}
            - &cmd {pkg: github.com/go-api-gateway-pro/gateway/cmd, desc: only node names both sides}
        limiter:
          files: ["**/limiter/**", "!**/tests/**"]
          deny:
            - &cluster {pkg: github.com/go-api-gateway-pro/gateway/cluster, desc: only node names both sides}
            - *proxy
            - *auth
            - *telemetry
            - *node
            - *cmd
            - {pkg: net/http, desc: limiter knows no HTTP}
        proxy:
          files: ["**/proxy/**", "!**/tests/**"]
          deny: [*cluster, *limiter, *auth, *telemetry, *node, *cmd]
        auth:
          files: ["**/auth/**", "!**/tests/**"]
          deny: [*cluster, *limiter, *proxy, *telemetry, *node, *cmd]
        telemetry:
          files: ["**/telemetry/**", "!**/tests/**"]
          deny: [*cluster, *limiter, *proxy, *auth, *node, *cmd]
        # One owner for each heavy library.
        fiber-owner:
          files: ["**/*.go", "!**/node/**", "!**/tests/**", "!**/cmd/demo/**", "!$test"]
          deny:
            - {pkg: github.com/gofiber/fiber, desc: "belongs to node"}
        fasthttp-owner:
          files: ["**/*.go", "!**/node/**", "!**/proxy/**", "!**/internal/header/**", "!**/tests/**", "!**/cmd/demo/**", "!$test"]
          deny:
            - {pkg: github.com/valyala/fasthttp, desc: "belongs to node, proxy and internal/header"}
        memberlist-owner:
          files: ["**/*.go", "!**/cluster/**", "!**/tests/**", "!**/cmd/demo/**", "!$test"]
          deny:
            - {pkg: github.com/hashicorp/memberlist, desc: "belongs to cluster"}
        redis-owner:
          files: ["**/*.go", "!**/internal/redisclient/**", "!**/limiter/**", "!**/tests/**", "!**/cmd/demo/**", "!$test"]
          deny:
            - {pkg: github.com/redis/go-redis, desc: "belongs to internal/redisclient and limiter"}
            - {pkg: github.com/go-redis/redis_rate, desc: "belongs to limiter"}
        jwt-owner:
          files: ["**/*.go", "!**/auth/**", "!**/tests/**", "!**/cmd/demo/**", "!$test"]
          deny:
            - {pkg: github.com/golang-jwt/jwt, desc: "belongs to auth"}
            - {pkg: github.com/MicahParks/jwkset, desc: "belongs to auth"}
        otel-owner:
          files: ["**/*.go", "!**/telemetry/**", "!**/tests/**", "!**/cmd/demo/**", "!$test"]
          deny:
            - {pkg: go.opentelemetry.io/otel/sdk, desc: "belongs to telemetry"}
            - {pkg: go.opentelemetry.io/proto, desc: "belongs to telemetry"}
        binary-size:
          files: ["**/cmd/gateway/**", "**/node/**", "**/cluster/**", "**/limiter/**", "**/proxy/**", "**/auth/**", "**/telemetry/**", "!**/tests/**", "!$test"]
          deny:
            - {pkg: text/template, desc: "defeats the linker's dead code elimination"}
            - {pkg: html/template, desc: "defeats the linker's dead code elimination"}
            - {pkg: github.com/prometheus/client_golang/prometheus/promhttp, desc: "brings net/http servers and compressors along"}
            - {pkg: google.golang.org/grpc, desc: "megabytes; traces go over HTTP"}
            - {pkg: go.opentelemetry.io/otel/exporters, desc: "megabytes; telemetry has its own exporter"}
  exclusions:
    presets: [comments, std-error-handling]
    rules:
      - path: _test\.go
        linters: [funlen, gocognit, gochecknoglobals, errcheck, unparam]
      - path: ^(tests|internal/testutil)/
        linters: [funlen, gocognit, gochecknoglobals]
      # Stamped by the linker.
      - path: ^cmd/
        text: (version|commit) is a global variable
        linters: [gochecknoglobals]
      # Constructors name every part once, top to bottom.
      - text: Function 'New'
        linters: [funlen]

formatters:
  enable: [gofumpt, goimports]
  settings:
    goimports: {local-prefixes: [github.com/go-api-gateway-pro/gateway]}

# The linters of `make lint`. The import rules are in tests/arch_test.go.
version: "2"

run:
  timeout: 15m

linters:
  default: standard
  enable:
    - copyloopvar
    - errorlint
    - forbidigo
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
    forbidigo:
      forbid:
        - {pattern: '^http\.(DefaultClient|DefaultTransport|Get|Head|Post|PostForm)$', msg: parallel tests need testutil.Client}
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
  exclusions:
    presets: [comments, std-error-handling]
    rules:
      - path-except: _test\.go
        linters: [forbidigo]
      - path: _test\.go
        linters: [funlen, gocognit, gochecknoglobals, errcheck, unparam]
      - path: ^(tests|internal/echoserver)/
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

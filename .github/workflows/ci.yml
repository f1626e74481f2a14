name: ci
on:
  push: {branches: [main]}
  pull_request:
  schedule: [{cron: "17 3 * * 1"}]

permissions: {contents: read}

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    env: {TESTCONTAINERS_RYUK_DISABLED: "true", CGO_ENABLED: "0"}
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with: {fetch-depth: 0}
      - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6.5.0
        with: {go-version: "1.26", check-latest: true}  # go.mod would select 1.26.0
      - run: .ci/newcomer
      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with: {node-version: "24"}
      - name: Install the programs that tests start
        run: sudo apt-get update -qq && sudo apt-get install -y -qq redis-server nginx-light haproxy lua5.4 shellcheck wrk nghttp2-client apache2 subversion libapache2-mod-svn cadaver docker-registry skopeo python3-django jupyter-notebook prometheus prometheus-alertmanager gettext-base openssl jq
      - run: make lint
      - name: Allow tests to create networks
        run: sudo sysctl -q kernel.apparmor_restrict_unprivileged_userns=0
      - run: make test FULL=1
      - run: make test-race
      - run: make test-docs
      - run: make test-release
      - run: make test-chaos
      - run: make test-interop
      - run: make bench-short
      - run: make vuln

  redis:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    strategy:
      matrix:
        include:
          - {image: "redis:8", server: redis-server}
          - {image: "valkey/valkey:9", server: valkey-server}
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with: {fetch-depth: 0}  # the upgrade test builds the last release
      - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6.5.0
        with: {go-version: "1.26", check-latest: true}  # go.mod would select 1.26.0
      - name: Copy the server out of its image
        run: sudo docker cp "$(docker create ${{ matrix.image }}):/usr/local/bin/${{ matrix.server }}" /usr/local/bin/
      - name: Install the other programs that these tests start
        run: sudo apt-get update -qq && sudo apt-get install -y -qq nginx-light haproxy lua5.4
      - run: tests/run.sh ./limiter ./tests/integration
        env: {FULL: "1"}
      - run: tests/run.sh -run TestUpgradeAndBack ./tests/system/release

  fuzz:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
      - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6.5.0
        with: {go-version: "1.26", check-latest: true}  # go.mod would select 1.26.0
      - run: make fuzz FUZZTIME=2m

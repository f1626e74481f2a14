package cli_test

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// expectErrors fails the test unless `gateway check` prints exactly want. FILE in want is the path of the file. Both
// texts can begin with a line break, which is dropped. The only variable is LETTERS=abc.
func expectErrors(t *testing.T, config, want string) {
	t.Helper()
	path := writeConfig(t, strings.TrimPrefix(config, "\n"))

	out := harness.Run(t, []string{"LETTERS=abc"}, "check", path)

	if out.Code != exitFailure || out.Stdout != "" {
		t.Errorf("got exit code %d and stdout %q, want 1 and none", out.Code, out.Stdout)
	}
	if got := strings.ReplaceAll(out.Stderr, path, "FILE"); got != strings.TrimPrefix(want, "\n") {
		t.Errorf("got stderr\n%swant%s", got, want)
	}
}

func TestCheckShowsPositionOfErrors(t *testing.T) {
	t.Parallel()
	expectErrors(t, "server: {host: localhost, port: 70000}\n", `
FILE:1:33: error: server.port: must be between 0 and 65535, got 70000
    1 | server: {host: localhost, port: 70000}
      |                                 ^
`)

	expectErrors(t, `
routes:
  - path: "/ä/*"
    upstream: no-url
    rate_limit: {rps: 0}
`, `
FILE:2:11: error: routes[0].path: must be a canonical path such as /api/users, /api/users/*, /users/:id/* or /a/*/b, `+
		`got "/ä/*"
    2 |   - path: "/ä/*"
      |           ^
FILE:3:15: error: routes[0].upstream: must be an http, https, h2c or h2 URL with a host, got "no-url"
    3 |     upstream: no-url
      |               ^
FILE:4:23: error: routes[0].rate_limit.rps: must be above 0, got 0; for no limit, write off instead of the section
    4 |     rate_limit: {rps: 0}
      |                       ^
3 errors
`)
}

// The value of an unknown key is masked, because it may be a secret under a misspelled name.
func TestCheckReportsUnknownKeys(t *testing.T) {
	t.Parallel()
	expectErrors(t, `
sever: {}
log:
  lvel: info
  colour: red
`, `
FILE:1:1: error: sever: unknown key, did you mean server?
    1 | sever: {}
      | ^
FILE:3:3: error: log.lvel: unknown key, did you mean level?
    3 |   lvel: ****
      |   ^
FILE:4:3: error: log.colour: unknown key, allowed: access, access_sample_ratio, level, skip_probes
    4 |   colour: ***
      |   ^
3 errors
`)
}

func TestCheckReportsBadVariables(t *testing.T) {
	t.Parallel()

	// LETTERS is abc, and no other variable is set. Without quotes, an open variable is a syntax error, which hides the
	// other errors. The rest of its line is left out, because it may hold a secret.
	expectErrors(t, `
server:
  port: ${LETTERS}
  host: "x-${TEST_UNSET}"
  max_header_bytes: 5${LETTERS:-}
redis: {db: 1${OPEN}
`, `
FILE:5:1: error: cannot parse YAML: did not find expected ',' or '}' in the section that begins here
    5 | redis: …
      | ^
`)

	expectErrors(t, `
server:
  port: ${LETTERS}
  host: "x-${TEST_UNSET}"
  read_timeout_ms: 5${LETTERS:-}
redis: {username: 'a ${OPEN'}
`, `
FILE:2:9: error: server.port: must be a whole number, got "abc"
    2 |   port: ${LETTERS}
      |         ^
FILE:3:12: error: server.host: environment variable TEST_UNSET is not set and ${TEST_UNSET} gives no default
    3 |   host: "x-${TEST_UNSET}"
      |            ^
FILE:4:20: error: server.read_timeout_ms: must be a whole number or unlimited, got "5abc"
    4 |   read_timeout_ms: 5${LETTERS:-}
      |                    ^
FILE:5:22: error: redis.username: must close ${ with }, or write $${ for a literal ${
    5 | redis: {username: 'a ${OPEN'}
      |                      ^
4 errors
`)
}

// The line of an error may hold a secret, and many people read the logs of CI jobs.
func TestCheckRevealsNoSecrets(t *testing.T) {
	t.Parallel()
	f := func(config string) {
		t.Helper()
		// The output has the path of the file, which contains the name of the subtest.
		t.Run(testutil.CaseName(strings.ReplaceAll(config, "planted", "x")), func(t *testing.T) {
			t.Helper()
			out := harness.Run(t, nil, "check", writeConfig(t, config))
			if out.Code != exitFailure {
				t.Errorf("%q: got exit code %d, want an error", config, out.Code)
			}
			if output := out.Stderr + out.Stdout; strings.Contains(output, "planted") {
				t.Errorf("%q: the secret is in the output:\n%s", config, output)
			}
		})
	}

	// Each file has an error in or next to a secret, which contains "planted".
	f("jwt: {secret: planted, isuer: x}")
	f(`jwt: {secret: "pl\"anted-planted", isuer: x}`)
	f("jwt: {secret: 'it''s planted', isuer: x}")
	f("jwt:\n  secret: >\n    planted\n    planted\n  isuer: x")
	f("jwt: {secert: planted, isuer: x}")
	f("admin: {token: planted}")
	f("redis: {pasword: planted}")
	f(`redis: {url: "rediss://user:planted/planted@redis"}`)
	f(`redis: {url: "redis:6380,password=planted"}`)
	f(`redis: {addrs: ["redis://:planted@redis:6379"]}`)
	f(`forward_auth: {url: "http://gateway:planted@auth"}`)
	f("redis: {password: {a: planted}}")
	f("cluster:\n  secret_key:\n    - planted\n    - planted-too")
	f("cluster: {secret_key: [planted, x]}")
	f("api_keys: [{name: a, hash: planted}]")
	f(`routes: [{path: /a, upstream: "http://a", request_headers: {set: {X-Key: planted}, ad: {}}}]`)
	f("secret: &s planted\njwt: {secret: *s, isuer: x}")
	f("jwt: {secret: planted")
	f("jwt:\n  secret: planted\n issuer: x")
	f(`jwt: {secret: "${TEST_UNSET}-planted"}`)
}

func TestStrictCheckFailsOnWarningsButNotOnNotes(t *testing.T) {
	t.Parallel()
	// A weak secret is a warning, which is an error only with --strict.
	weak := writeConfig(t, "jwt: {secret: weak}\n")
	expectOutput(t, exitOK, `warning: jwt.secret is weak`, "check", weak)
	expectOutput(t, exitFailure, `(?s)warning: jwt.secret is weak.*--strict allows no warnings, got 1`,
		"check", weak, "--strict")

	// The note says that built-in paths such as /health do not reach this route.
	withNote := writeConfig(t, `routes: [{path: "/*", upstream: "http://a"}]`)
	expectOutput(t, exitOK, `\nnote: `, "check", withNote, "--strict")
}

func TestCheckCanPrintJSON(t *testing.T) {
	t.Parallel()
	f := func(config string, wantCode int, want string) {
		t.Helper()
		t.Run(testutil.CaseName(config), func(t *testing.T) {
			t.Helper()
			printed := expectOutput(t, wantCode, `}\n$`, "check", "--json", writeConfig(t, config))

			var got bytes.Buffer
			if err := json.Compact(&got, []byte(printed)); err != nil || got.String() != want {
				t.Errorf("got %s and %v, want %s", &got, err, want)
			}
		})
	}

	f("routes: []", exitOK, `{"valid":true,"errors":[],"warnings":[],"notes":[]}`)
	f("routes: 5", exitFailure, `{"valid":false,`+
		`"errors":[{"line":1,"column":9,"path":"routes[0]","message":"must be a section of keys, got \"5\""}],`+
		`"warnings":[],"notes":[]}`)
}

// With --no-env, a CI job can check a file without its variables and files, and still finds the other mistakes.
func TestCheckWithoutEnvironment(t *testing.T) {
	t.Parallel()
	const config = `
server: {port: "${PORT}", trusted_proxies: "${PROXIES}", tls: {cert_file: missing.pem, key_file: missing.key}}
admin: {host: 0.0.0.0, token: "${TOKEN}"}
jwt:
  - {name: a, issuer: a, user_prefix: "", secret: "${SECRET}"}
  - {name: b, issuer: b, user_prefix: "", public_key_file: missing.pem, algorithms: [RS256]}
redis: {url: "${REDIS_URL}"}
cluster: {bind: "${ADDRESS}:7946", join: ["${PEERS}"], secret_key: "${GOSSIP_KEY}"}
log: {level: "${LEVEL:-info}"}
api_keys_file: missing.yaml
defaults: {auth_required: true, timeout_ms: "${TIMEOUT}", allow: ["${OFFICE}"]}
routes:
  - {path: /a, upstream: "http://${HOST}:80", rate_limit: {key_by: user, rps: "${RPS}", cost: 5}}
`
	path := writeConfig(t, config)
	// Without the flag, the missing variables and files are errors.
	expectOutput(t, exitFailure, `error`, "check", path)

	// Even a variable that is set is ignored.
	expectOutputWithEnv(t, []string{"LEVEL=wrong"}, exitOK, `is valid: 1 route\n`,
		"check", path, "--no-env", "--strict")

	// A mistake in a second route is still found, although it is in or beside a variable. A default is checked too.
	for wrong, want := range map[string]string{
		`{path: b, upstream: "${URL}"}`:              `routes\[1\].path: must`,
		`{path: /b, upstream: "${URL:-no-url}"}`:     `routes\[1\].upstream: must`,
		`{path: /b, upstream: "${URL"}`:              `must close`,
		`{path: /b, respond: {}, timout_ms: "${T}"}`: `did you mean timeout_ms`,
	} {
		t.Run(testutil.CaseName(wrong), func(t *testing.T) {
			expectOutput(t, exitFailure, want, "check", writeConfig(t, config+"  - "+wrong), "--no-env")
		})
	}
}

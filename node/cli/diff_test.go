package cli_test

import (
	"regexp"
	"testing"
)

func TestDiff(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ before, after, want string }{
		"layout": {"routes: [{path: /a, respond: {}}]", `{"routes": [{"respond": {}, "path": "/a"}]}`, "0 changes\n"},
		"access": {
			"routes: [{path: /a, respond: {}, allow: [10.0.0.0/8]}]", "routes: [{path: /a, respond: {}}]",
			"- routes[/a].allow: 10.0.0.0/8\nwarning: may open access: GET /a loses allow (route /a)\n1 change\n",
		},
		"restart": {
			"server: {port: 1}", "server: {port: 2}",
			"~ server.port: 1 -> 2\nwarning: needs a restart: server.port\n1 change\n",
		},
		"secret": {
			"jwt: {secret: hunter1}", `jwt: {secret: "${SECRET}"}`,
			"~ jwt[0].secret: *** -> ***\nwarning: may open access: jwt[0].secret changes\n1 change\n",
		},
		"variables": {
			`routes: [{path: /a, upstream: "${UNSET}"}]`, `routes: [{path: /a, upstream: "http://a/${SECRET}"}]`,
			"~ routes[/a].upstream: ${UNSET} -> http://a/${SECRET}\n1 change\n",
		},
		"a boolean that is not set": {
			"routes: [{path: /a, respond: {}, auth_required: true}]\njwt: {secret: s}", "routes: [{path: /a, respond: {}, auth_required: '${UNSET}'}]\njwt: {secret: s}",
			"warning: a placeholder was compared, because a variable is not set: routes[0].auth_required\n0 changes\n",
		},
		"a name and a host": {
			`routes: [{name: "${SECRET}", hosts: ["${SECRET}"], path: /a, respond: {}, allow: [10.0.0.0/8]}]`,
			`routes: [{name: "${SECRET}", hosts: ["${SECRET}"], path: /a, respond: {}}]`,
			"- routes[${SECRET}].allow: 10.0.0.0/8\nwarning: may open access: GET ${SECRET}/a loses allow (route ${SECRET})\n1 change\n",
		},
		"a path that is not set": {`routes: [{path: "${UNSET}", respond: {}}]`, `routes: [{path: "${UNSET}", respond: {}}]`, "0 changes\n"},
		"a new file of keys": {
			"routes: []", "api_keys_file: keys.yaml",
			"+ api_keys_file: keys.yaml\nwarning: may open access: api_keys_file changes\n1 change\n",
		},
		"a relative file name in two folders": {
			"server: {tls: {cert_file: a.pem, key_file: a.key}}", "server: {tls: {cert_file: a.pem, key_file: a.key}}", "0 changes\n",
		},
		"a missing file of keys": {"api_keys_file: missing.yaml", "api_keys_file: missing.yaml", "0 changes\n"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			before := writeConfig(t, c.before)
			after := writeConfig(t, c.after)
			expect(t, []string{"SECRET=hunter2"}, 0, "^"+regexp.QuoteMeta(c.want)+"$", "diff", before, after)
		})
	}
}

func TestDiffNamesTheInvalidFile(t *testing.T) {
	t.Parallel()
	valid := writeConfig(t, "routes: []")
	invalid := writeConfig(t, "rutes: []")
	expect(t, nil, 1, regexp.QuoteMeta(invalid)+`:1:1`, "diff", valid, invalid)
	expect(t, nil, 1, regexp.QuoteMeta(invalid)+`:1:1`, "diff", invalid, valid)
}

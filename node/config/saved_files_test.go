package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// planted is a strong secret, which no message may show.
const planted = "planted-7f3a9c1e5b8d2046-e1c7a9b35d"

// checkNoSecret checks that neither the messages nor the source lines of an error show the planted secret.
func checkNoSecret(t *testing.T, input string, err error) {
	t.Helper()
	if err == nil {
		t.Fatalf("%q has no error", input)
	}
	for _, e := range check.Fields(err) {
		if strings.Contains(e.Error()+e.Source, "planted") {
			t.Errorf("%q\nshows the secret in %q or in the source line %q", input, e, e.Source)
		}
	}
}

func TestEverySavedFormOfTheFilesGivesTheSameConfiguration(t *testing.T) {
	t.Parallel()
	const page = "<p>\nFehler {status}, für Sie\n</p>\n"
	const text = `
jwt: {secret: "${KEY}"}
api_keys_file: keys.yaml
error_pages: {html_file: error.html}
`
	for form, saved := range testutil.SavedForms(text) {
		t.Run(form, func(t *testing.T) {
			dir := t.TempDir()
			writeFile(t, dir, "keys.yaml", testutil.SavedForms(twoKeys)[form])
			writeFile(t, dir, "error.html", testutil.SavedForms(page)[form])
			secretFile := writeFile(t, dir, "secret", testutil.SavedForms(planted + "\n")[form])

			cfg, err := Load(writeFile(t, dir, "gateway.yaml", saved), env("KEY_FILE", secretFile))
			if err != nil {
				t.Fatal(err)
			}

			if got := string(cfg.JWT[0].Secret[0]); got != planted {
				t.Errorf("got the secret %q, want %q", got, planted)
			}
			if got := len(cfg.APIKeys); got != 2 {
				t.Errorf("got %d API keys, want 2", got)
			}
			if got := testutil.Must(cfg.ErrorPages.Load()).HTML; got != page {
				t.Errorf("got the page %q, want %q", got, page)
			}
			checkFirstWarning(t, cfg, noWarning)
		})
	}
}

func TestMistakeInAnotherFileNamesItsLine(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ setting, contents, want string }{
		{"api_keys_file: a.html", "#\n# f\xfcr\n", "line 2 of a.html: must be UTF-8"},
		{"api_keys_file: a.html", "- name: a\n\thash: b\n", "line 2 of a.html: cannot parse YAML: found a tab"},
		{"api_keys_file: a.html", "#\n-\u00a0name: a\n", "line 2 of a.html: found a no-break space"},
		{"error_pages: {html_file: a.html}", "<p>\nf\xfcr", "error_pages.html_file: line 2 of "},
	} {
		t.Run(test.want, func(t *testing.T) {
			dir := t.TempDir()
			writeFile(t, dir, "a.html", test.contents)

			_, err := Load(writeFile(t, dir, "gateway.yaml", test.setting), env())

			checkErrorContains(t, test.contents, err, test.want)
		})
	}
}

func TestAmbiguousTextIsRefusedWithItsCause(t *testing.T) {
	t.Parallel()
	const route = "routes:\n  - path: /a\n    upstream: http://a\n"

	for _, test := range []struct{ text, want string }{
		{routeWith("rate_limit: {quota: 100.000, per: day}"), `got "100.000"; write it without a thousands separator`},
		{routeWith("rate_limit: {quota: 1.000.000, per: day}"), "separator, as in 1000000"},
		{routeWith("rate_limit: {quota: 1'000, per: day}"), "separator, as in 1000"},
		{routeWith("rate_limit: {quota: 1,000, per: day}"), `quota: must be a number without a comma, got "1,000"`},
		{route + "    timeout_ms: 1,000", "separator, as in 1000 (line 4)"},
		{"otel:\n  sample_ratio: 0,5", "write a decimal point, as in 0.5"},

		{"jwt:\n  secret: “${KEY}”", "jwt.secret: must not be in typographic quotes (“)"},
		{"jwt:\n  secret: ‘abc’", "must not be in typographic quotes (‘)"},
		{"jwt:\n  secret: „abc“", "must not be in typographic quotes („)"},
		{"jwt:\n  secret: “abc\"", "must not be in typographic quotes (“)"},
		{"jwt:\n  secret: ${KEY}”", "jwt.secret: must not begin or end with a typographic quote (”)"},
		{"jwt:\n  secret: ´abc´", "must not begin or end with a typographic quote (´)"},
		{"jwt:\n  secret: 「abc」", "must not begin or end with a typographic quote (「)"},
		{routeWith("request_headers: {set: {Authorization: Bearer “abc”}}"), "end with a typographic quote (”)"},
		{"log: {}\njwt: {secret: “${KEY}”}", `found the typographic quote “; write straight quotes (") (line 2)`},
		{"jwt:\n  secret: \"abc”\n" + route, `found the typographic quote ”; write straight quotes (") (line 2)`},
		{routeWith("require: {scope: “read”}"), `must not be in typographic quotes (“), got "“read”"`},
		{routeWith("require: {claims: {“plan”: pro}}"), "the key must not be in typographic quotes"},
		{"routes: [{path: /a, respond: {body: “Hello”}}]", "body: must not be in typographic quotes"},

		{
			"routes:\n  - path:\u00a0/a\n    upstream: http://a",
			"found a no-break space (U+00A0); replace it by an ordinary space (line 2)",
		},
		{route + "\u00a0\u00a0\u00a0\u00a0auth_required: true", "the key must not contain a no-break space (U+00A0)"},
		{"log:\n  level:\u00a0info", "it has a no-break space (U+00A0)"},
		{routeWith("require: {scope: \"a\u202fb\"}"), `must not contain a no-break space (U+202F), got "a\u202fb"`},
		{"routes:\n  - path: /a\u200b\n    upstream: http://a", "must not contain a zero-width space (U+200B)"},
		{"log: {}\n\ufeffroutes: []", "a byte order mark (U+FEFF)"},

		{route + "\tauth_required: true", "found a tab in the indentation; indent with spaces (line 4)"},
		{"log:\n\tlevel: info\n\taccess: all", "found a tab in the indentation; indent with spaces (line 2)"},
		{route + "# f\xfcr", "Windows-1252; save the file as UTF-8 (line 4)"},
		{route + "\x1a", "found the control character U+001A; delete it (line 4)"},
		{"# “a”\nlog: {level: info\nadmin: [“a”]", "did not find expected ',' or '}'"},
	} {
		t.Run(testutil.CaseName(test.text), func(t *testing.T) {
			_, err := Parse([]byte(test.text), env("KEY", planted))

			checkErrorContains(t, test.text, err, test.want)
		})
	}
}

func TestUnambiguousTextIsAccepted(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		routeWith("rate_limit: {quota: 1e+06, per: day}"),
		routeWith("rate_limit: {quota: 100.0, per: day}"),
		routeWith("timeout_ms: 30_000, rate_limit: {quota: 1_000_000, per: day}"),
		routeWith("request_headers: {set: {X-Title: Say “hello”, Authorization: \"Bearer “abc”\"}}"),
		"routes: [{path: /a, respond: {body: \"a\u00a0b\"}, response_headers: {set: {X-Name: \"a\\u00a0b\"}}}]",
		"routes: [{path: /a, respond: {body: \"&quot;a：b&quot;\"}}]",
		routeWith("retry: {attempts: 2, budget_ratio: 0.125, statuses: [502,503]}"),
		routeWith("retry: {attempts: 2, budget_ratio: 1.000}"),
		routeWith(`auth_required: true, require: {claims: {cognito:roles: b, company: "“A”", name: O’Neil}}`),
		routeWith(`auth_required: true, require: {claims: {company: "A\u00a0B"}}`),
		routeWith("auth_required: true, require: {claims: {word: می\u200cخواهم}}"),
		`routes: [{path: /a, respond: {body: "“Hello”"}}]`,
		"routes: [{path: /a, respond: {body: “Yes” or “no”}}]",
		"routes: [{path: /a, respond: {body: Il dit «\u00a0non\u00a0»}}]",
		"# “a”\u00a0comment\nroutes: []",
		"log: {\n\tlevel: info\n}",
	} {
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			mustParse(t, "jwt: {secret: "+planted+"}\n"+text)
		})
	}
}

func TestAmbiguousVariableIsRefusedWithItsCause(t *testing.T) {
	t.Parallel()
	const secret = `jwt: {secret: "${VALUE}"}`

	for _, test := range []struct{ text, value, want string }{
		{secret, "“" + planted + "”", "the value of VALUE must not be in typographic quotes"},
		{secret, planted + "”", "the value of VALUE must not begin or end with a typographic quote"},
		{secret, planted + "\u00a0", "the value of VALUE must not contain a no-break space"},
		{secret, "\u200b" + planted, "the value of VALUE must not contain a zero-width space"},
		{secret, planted + "\r", "the value of VALUE must not end in a carriage return"},
		{`server: {max_in_flight: "${VALUE}"}`, "10.000", "separator, as in 10000"},
		{`admin: {allowed_hosts: "${VALUE}"}`, "“a,b”", "must not be in typographic quotes"},
	} {
		t.Run(test.want, func(t *testing.T) {
			_, err := Parse([]byte(test.text), env("VALUE", test.value))

			checkErrorContains(t, test.value, err, test.want)
			checkNoSecret(t, test.value, err)
		})
	}
}

func TestSecretThatMayBeMeantIsKeptWithAWarning(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ name, secret, want string }{
		{"the space that cmd's echo appends", planted + " ", "begins or ends with a space"},
		{"the quotes that cmd's echo keeps", `"` + planted + `"`, "is in quotes"},
		{"the Ctrl-Z that cmd's copy appends", planted + "\r\n\x1a", "has a control character"},
		{"a comment", planted + "\r\n# prod", "has several lines"},
		{"a binary key", "\x80\x00\r\n" + planted, "is not UTF-8"},
	} {
		t.Run(test.name, func(t *testing.T) {
			cfg := mustParse(t, `jwt: {secret: "${KEY}"}`, "KEY_FILE", writeTempFile(t, test.secret+"\r\n"))

			if got := string(cfg.JWT[0].Secret[0]); got != test.secret {
				t.Errorf("got the secret %q, want %q", got, test.secret)
			}
			checkFirstWarning(t, cfg, "the value of KEY (from KEY_FILE) "+test.want)
		})
	}
}

func TestHostNameMustBeInPunycode(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		routeWith("hosts: [bücher.example]"),
		routeWith(`hosts: ["*.bücher.example"]`),
		routeWith("upstream_host: bücher.example"),
		routeWith("upstream_tls: {server_name: bücher.example}"),
		`routes: [{path: /a, upstream: "http://bücher.example:80/ü"}]`,
		`cors: {allow_origins: "https://bücher.example"}`,
		`jwt: {jwks_url: "https://bücher.example/keys", audience: a}`,
		`redis: {url: "redis://me:` + planted + `@bücher.example"}`,
		`cluster: {join: "bücher.example:7946"}`,
		`admin: {allowed_hosts: "${HOST}"}`,
	} {
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			_, err := Parse([]byte(text), env("HOST", "bücher.example"))

			checkErrorContains(t, text, err, `xn--bcher-kva.example", got "`)
			checkNoSecret(t, text, err)
		})
	}

	_, err := Parse([]byte("routes: []"), env("ADMIN_HOSTS", "bücher.example"))
	checkErrorContains(t, "ADMIN_HOSTS", err, "must be written in Punycode")
}

func TestNoErrorShowsASecret(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		"log: {level: x}\njwt:\n  secret: " + planted + "\n  leeway_s: x\n",
		"# a\u2028\njwt: {secret: " + planted + ", leeway_s: x}\nlog: {level: x}\n",
		"# a\u0085log: {level: x}\njwt: {secret: " + planted + "}\n",
		"jwt: {secret: \"a\n" + planted + "\", leeway_s: x}\n",
		"jwt:\n  secret:" + planted + "\n",
		"jwt:\n  secret:\u00a0" + planted + "\n",
		"jwt: {secret:" + planted + "}\n",
		"jwt: {secret:\u00a0" + planted + "}\n",
		"jwt:\n  secret: “" + planted + "”\n",
		"jwt:\n  secret: *" + planted + "\n",
		"jwt:\n  secret:\n    - @" + planted + "\n",
		"jwt: " + planted + "\n",
		"jwt: {secret: ab," + planted + "}\n",
		"routes: [{path: /a, upstream: http://me:ab," + planted + "@app}]\n",
		"routes: [{path: /a, upstream: http://me:" + planted + ",cd@app}]\n",
		"jwt: { secret: ab," + planted + "=a }\n",
		"jwt: {\n  secret: ab," + planted + "\n}\n",
		"redis: {addrs: x, password: ab," + planted + "}\n",
		"jwt: {secret " + planted + "}\n",
		"jwt: {secret：" + planted + "}\n",
		"jwt: {secret: “aaa," + planted + "”}\n",
		"jwt:\n  secret: !" + planted + "\n",
		"jwt:\n  secret: &" + planted + "\n",
		routeWith("request_headers: {set: {Authorization Bearer " + planted + "}}"),
		routeWith("request_headers: {set: {X-Key: ab," + planted + "}}"),
		"admin: [{token: " + planted + "}]\n",
		"redis: redis://me:" + planted + "@redis\n",
		"otel: {headers: Bearer " + planted + "}\n",
	} {
		for form, saved := range testutil.SavedForms(text) {
			t.Run(form+"/"+testutil.CaseName(text), func(t *testing.T) {
				_, err := Parse([]byte(saved), env())

				checkNoSecret(t, saved, err)
			})
		}
	}
}

// If each error had a copy of the line, a file in compact JSON would take quadratic time and memory.
func TestErrorsDoNotQuoteALongLine(t *testing.T) {
	t.Parallel()
	const keys = 300
	text := `{"api_keys":[` + strings.Repeat(`{"name":"a","hash":"`+planted+`"},`, keys) + `]}`

	_, err := Parse([]byte(text), env())

	checkNoSecret(t, "compact JSON", err)
	for _, e := range check.Fields(err) {
		if e.Source != "" || e.Line != 1 {
			t.Fatalf("got line %d with %d bytes of source, want line 1 without source", e.Line, len(e.Source))
		}
	}
}

func TestHugeDocumentIsRefused(t *testing.T) {
	t.Parallel()
	nested := func(levels int) string { return "x-a: " + strings.Repeat("[", levels) + strings.Repeat("]", levels) }
	tenfold := func(value string, times int) string {
		text := "x-0: &0 " + value + "\n"
		for i := range times {
			text += fmt.Sprintf("x-%d: &%d [%s]\n", i+1, i+1, strings.Repeat(fmt.Sprintf("*%d, ", i), 10))
		}
		return text
	}

	for _, test := range []struct{ name, text, want string }{
		{"deep", nested(101), "must have at most 100 levels"},
		{"too deep for the parser", nested(20_000), "must have at most 100 levels"},
		{"aliases for many values", tenfold("a", 9), "must hold at most 1000000 values"},
		{"aliases for much text", tenfold(strings.Repeat("a", 1000), 5), "must hold at most 64 MiB"},
		{"an endless value", "routes: &a [{middleware_settings: {a: *a}}]", "inside its own anchor"},
	} {
		t.Run(test.name, func(t *testing.T) {
			_, err := Parse([]byte(test.text), env())

			checkErrorContains(t, test.name, err, test.want)
		})
	}
}

func TestVariableThatIsRightHasNoWarning(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ name, text, value string }{
		{"an entity tag", routeWith(`response_headers: {set: {ETag: "${VALUE}"}}`), `"x"`},
		{"PEM", `cluster: {secret_key: "${VALUE}"}`, "-----BEGIN KEY-----\n" + planted + "\n-----END KEY-----"},
	} {
		t.Run(test.name, func(t *testing.T) {
			checkFirstWarning(t, mustParse(t, test.text, "VALUE", test.value), noWarning)
		})
	}
}

func TestMistakeCausesNoOtherError(t *testing.T) {
	t.Parallel()
	protected := "\n" + routeWith("auth_required: true")

	for _, test := range []struct{ text, want string }{
		{routeWith("rate_limit: {quota: 100.000, per: day}"), "separator, as in 100000"},
		{"jwt: {secret: ab,cd}" + protected, "jwt: must have a colon and a space after each key"},
		{"jwt: {secret: 123,456}" + protected, "put a value that has a comma in straight quotes"},
		{"jwt:\n  secret: !abc" + protected, "put a value that begins with ! or & in quotes"},
		{"jwt:\n  secret: &abc" + protected, "put a value that begins with ! or & in quotes"},
		{"api_keys_file: broken.yaml" + protected, "line 2 of broken.yaml: cannot parse YAML"},
		{"defaults:\n  retry:\n    attempts: 2\n    statuses: 502,503", "write [502, 503]"},
		{"ï»¿jwt: {secret: a}" + protected, "a byte order mark that an editor has read as Windows-1252"},
	} {
		t.Run(testutil.CaseName(test.text), func(t *testing.T) {
			dir := t.TempDir()
			writeFile(t, dir, "broken.yaml", "- name: a\n\thash: b\n")

			_, err := Load(writeFile(t, dir, "gateway.yaml", test.text), env())

			checkOnlyError(t, test.text, err, test.want)
		})
	}
}

func TestPasteIsRefusedWithItsCause(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ text, want string }{
		{"routes:\n  – path: /a\n    upstream: http://a", "with a hyphen (-) (line 2)"},
		{"routes:\n  • path: \"/a\"\n    upstream: http://a", "with a hyphen (-) (line 2)"},
		{"routes:\n  • path: /a", "with a hyphen (-) (line 2)"},
		{"```yaml\nroutes: []\n```", "code fence (```); delete that line (line 1)"},
		{"log:\n  level: &quot;info&quot;", "found an HTML entity"},
		{"> log:\n>   level: info", "found the > of a quoted message"},
		{"log:\n  level：info", "found a full-width colon"},
		{"log:\n  level：info\n  access: all", "found a full-width colon"},
		{"jwt: {secret：abc}", "found a full-width colon"},
		{`routes: [{path: "\/a"}]`, `found the escape \/`},
		{`routes: [{path: "/\ud83d\ude00"}]`, "found a UTF-16 surrogate"},
		{"error_pages: {html: \"&quot;\"}\nlog: {level: info\nadmin: []", "did not find expected ',' or '}'"},
	} {
		t.Run(testutil.CaseName(test.text), func(t *testing.T) {
			_, err := Parse([]byte(test.text), env())

			checkErrorContains(t, test.text, err, test.want)
		})
	}
}

// Python's json.dump writes surrogate pairs, and PHP's json_encode escapes slashes.
func TestEscapesOfJSONAreDecoded(t *testing.T) {
	t.Parallel()
	const want = `😀 / \/ \ud83d ü`

	cfg := mustParse(t, `{"jwt": {"secret": "\ud83d\ude00 \/ \\/ \\ud83d \u00fc"}}`)

	if got := string(cfg.JWT[0].Secret[0]); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

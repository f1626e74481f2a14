package release

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// If the script missed GATEWAY_BIND, it would open the ports on all interfaces.
func TestProductionScriptReadsEverySavedForm(t *testing.T) {
	t.Parallel()
	for form, saved := range testutil.SavedForms("GATEWAY_BIND=10.0.0.5\nGATEWAY_PORT=8443\n") {
		t.Run(form, func(t *testing.T) {
			t.Parallel()
			repo := newClone(t)
			repo.write(".env", saved)
			repo.write("config.yaml", testutil.SavedForms("admin: {token: \"${ADMIN_TOKEN}\"}\nroutes: []\n")[form])

			repo.mustRun("deploy/production.sh --https a.example.com")

			repo.checkSettings(map[string]string{"GATEWAY_BIND": "10.0.0.5", "GATEWAY_PORT": "8443"})
			if got := repo.read("config.production.yaml"); !strings.HasPrefix(got, "routes: []\n") {
				t.Errorf("got the configuration %q, want the routes in UTF-8", got)
			}
		})
	}
}

func TestProductionScriptReadsEachNotationOfASetting(t *testing.T) {
	t.Parallel()
	for _, line := range []string{
		"export\tGATEWAY_BIND=10.0.0.5",
		"GATEWAY_BIND: 10.0.0.5",
		"GATEWAY_BIND =\t'10.0.0.5' # the “private” address",
		`GATEWAY_BIND="10.0.0.5"# private`,
	} {
		t.Run(testutil.CaseName(line), func(t *testing.T) {
			t.Parallel()
			repo := newClone(t)
			repo.write(".env", line+"\n")

			output := repo.mustRun("deploy/production.sh --https a.example.com")

			if !strings.Contains(output, "listen on 10.0.0.5:443") {
				t.Errorf("got\n%s\nwant the address 10.0.0.5", output)
			}
		})
	}
}

func TestProductionScriptRefusesAnAmbiguousSetting(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"export\u00a0GATEWAY_BIND=10.0.0.5": "a no-break space",
		"\u200bGATEWAY_BIND=10.0.0.5":       "a zero-width character",
		"GATEWAY_BIND=“10.0.0.5”":           "typographic quotes",
		"\xa0GATEWAY_BIND=10.0.0.5":         "a character outside ASCII",
		"G\x00A\x00T\x00E\x00":              "a zero byte",
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			repo := newClone(t)
			repo.write(".env", "MIN_NODES=3\n"+line+"\n")

			output, err := repo.run("deploy/production.sh --https a.example.com")

			if err == nil || !strings.Contains(output, "line 2 of .env has "+want) {
				t.Errorf("got %v and\n%s\nwant a failure that names line 2 and %s", err, output, want)
			}
		})
	}
}

func TestProductionScriptRefusesUTF16WithAnAppendedLineInUTF8(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ name, text, appended string }{
		{"a line", "MIN_NODES=3\n", "GATEWAY_BIND=10.0.0.5\n"},
		{"without a line break", "MIN_NODES=3\n", "GATEWAY_BIND=10.0.0.50"},
		{"an odd length", "MIN_NODES=3\n", "GATEWAY_BIND=10.0.0.50\n"},
		{"behind a comment", "# ours", "GATEWAY_BIND=10.0.0.5\n"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			repo := newClone(t)
			repo.write(".env", testutil.SavedForms(test.text)["UTF-16 LE and CRLF"]+test.appended)

			output, err := repo.run("deploy/production.sh --https a.example.com")

			if err == nil || !strings.Contains(output, "as UTF-8") {
				t.Errorf("got %v and\n%s\nwant a failure that advises UTF-8", err, output)
			}
		})
	}
}

func TestProductionScriptRefusesTheKeyOfTheDemoInEverySavedForm(t *testing.T) {
	t.Parallel()
	for form, saved := range testutil.SavedForms("development-only-gossip-key\n") {
		t.Run(form, func(t *testing.T) {
			t.Parallel()
			repo := newClone(t)
			repo.mustRun("mkdir secrets")
			repo.write("secrets/cluster_key", saved)

			output, err := repo.run("VOLUMES=shop_redis-data deploy/production.sh")

			if err == nil || !strings.Contains(output, "public key of the demo") {
				t.Errorf("got %v and\n%s\nwant a failure that names the key of the demo", err, output)
			}
		})
	}
}

package configfile

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
)

const ownFile = `# This file is node 1's.

# where it listens
server:
  port: ${PORT:-8080}   # set by the unit file

# --- shared from here

# who signs
jwt: {secret: "old"}
cors: {max_age_s: 5}

log: {level: warn}  # quieter
routes:
  - path: /old
    upstream: http://127.0.0.1:1
# the end`

func TestMergeKeepsTheNodesSections(t *testing.T) {
	t.Parallel()
	pushed := `# A push.

routes:
  # all of them
  - {path: /new, upstream: "http://127.0.0.1:2"}
log: {level: warn}
# signs
jwt: {secret: "${NEW}"}
cors: # removed
global_rate_limit: {rps: 5}`
	want := `# This file is node 1's.

# where it listens
server:
  port: ${PORT:-8080}   # set by the unit file

# --- shared from here

# signs
jwt: {secret: "${NEW}"}
cors: # removed
log: {level: warn}  # quieter
routes:
  # all of them
  - {path: /new, upstream: "http://127.0.0.1:2"}
global_rate_limit: {rps: 5}
`
	got, err := Merge([]byte(ownFile), []byte(pushed))
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, string(got)); diff != "" {
		t.Errorf("differs (-want +got):\n%s", diff)
	}
	again, err := Merge(got, []byte(pushed))
	if err != nil || !bytes.Equal(again, got) {
		t.Errorf("a second time: %v\n%s", err, again)
	}
}

// Both files can have sections for aliases. They come first, because YAML needs an anchor before its aliases.
func TestMergeKeepsAliases(t *testing.T) {
	t.Parallel()
	f := func(own, pushed, want string) {
		t.Helper()
		t.Run(testutil.CaseName(own), func(t *testing.T) {
			t.Helper()
			got, err := Merge([]byte(own), []byte(pushed))
			if err != nil {
				t.Errorf("%s\n%v", pushed, err)
			}
			if diff := cmp.Diff(want, string(got)); diff != "" {
				t.Errorf("differs (-want +got):\n%s", diff)
			}
		})
	}
	const (
		local  = "x-port: &port {port: 80}\nserver: *port\n"
		slow   = "x-slow: &slow {timeout_ms: 9}\n"
		routes = "routes: [{<<: *slow, path: /a}]\n"
	)
	f("server: {port: 80}\nroutes: []\n", slow+routes, slow+"server: {port: 80}\n"+routes)
	f(local+"routes: []\n", slow+routes, "x-port: &port {port: 80}\n"+slow+"server: *port\n"+routes)
	f(local+"x-slow: &slow {}\nroutes: []\n", slow+routes, "x-port: &port {port: 80}\n"+slow+"server: *port\n"+routes)
	f("# Mine.\n\n"+slow+routes, "routes: []\n", "# Mine.\n\n"+slow+"routes: []\n")
}

func TestMergeOfTheSameFileChangesNothing(t *testing.T) {
	t.Parallel()
	shipped, err := os.ReadFile("../../config.yaml")
	if err != nil {
		t.Fatal(err)
	}
	got, err := Merge(shipped, shipped)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(shipped), string(got)); diff != "" {
		t.Errorf("differs (-want +got):\n%s", diff)
	}
}

// A node that joins after the push of a complete file can have other node-local settings than that file.
func TestMergeAcceptedIgnoresNodeLocalSections(t *testing.T) {
	t.Parallel()
	const own, pushed = "log: {level: warn}\nroutes: []\n", "log: {level: info}\nredis: {db: 1}\nroutes: [{path: /a}]\n"
	got, err := MergeAccepted([]byte(own), []byte(pushed))
	if want := "log: {level: warn}\nroutes: [{path: /a}]\n"; err != nil || string(got) != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

func TestMergeRejects(t *testing.T) {
	t.Parallel()
	f := func(own, pushed, want string) {
		t.Helper()
		t.Run(testutil.CaseName(own, pushed), func(t *testing.T) {
			t.Helper()
			_, err := Merge([]byte(own), []byte(pushed))
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: got %v, want %q", pushed, err, want)
			}
		})
	}
	f(ownFile, "server: {port: 8080}", "server: belongs to each node: must be absent or equal to the node's own, differs in port (line 1)")
	f(ownFile, "server: {port: \"${PORT:-8080}\", host: x}", "differs in host")
	f(ownFile, "server: ", "differs in port")
	f(ownFile, "server: 5", "differs in its value, port")
	f(ownFile, "admin: {token: secret-of-mine}", "admin: belongs to each node")
	f(ownFile, "log: {level: info}\nredis: {db: 1}", "redis: belongs to each node")
	f(ownFile, "routes: [", "cannot parse YAML")
	f(ownFile, "- a", "must be a section of keys, got a list")
	f(ownFile, "{jwt: {}, routes: []}", "jwt: must begin a line of its own")
	f("log: *x\nx: &x 5", "jwt: {}", "cannot change this node's file: cannot parse YAML")
	f(ownFile, "jwt: {}\nroutes: []", `cors: must not be missing, because the nodes have this section; to remove it, push "cors:" without a value`)
	f("jwt: &s {secret: a}\nlog: *s", "jwt:\nroutes: []", "cannot put the sections into this node's file")
	f("jwt: &s {secret: a}\nlog: *s", "jwt: &s {secret: b}", "log: belongs to each node")
	f("jwt: {}", "log: &l {}\nrouting: *l", "cannot put the sections into this node's file")
	f("x-a: &a {port: 80}\nserver: *a", "x-a: &a {port: 81}", "cannot put the sections into this node's file: server: belongs to each node")
	f("{jwt: {}, log: {}}", "routes: []", "cannot change this node's file: jwt: must begin a line of its own")
	if _, err := Merge([]byte(ownFile), []byte("admin: {token: secret-of-mine}")); strings.Contains(err.Error(), "secret-of-mine") {
		t.Errorf("the error shows a secret: %v", err)
	}
}

// Merging the same text again must change nothing.
func FuzzMerge(f *testing.F) {
	f.Add(ownFile, "jwt: {secret: a}\nroutes: []")
	f.Add("a: &x {b: c}\nserver: {port: 1}", "jwt: *x\n---\n")
	f.Add("log: |\n  text\n# c\njwt: {}\n...", "routes:\n- {}\n...")
	f.Fuzz(func(t *testing.T, own, pushed string) {
		text, err := Merge([]byte(own), []byte(pushed))
		if err != nil {
			return
		}
		once, err := Merge(text, []byte(pushed))
		if err == nil && !bytes.Equal(once, text) {
			t.Errorf("a second merge differs:\n%q\n%q", text, once)
		}
	})
}

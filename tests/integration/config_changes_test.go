//go:build linux

package integration

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// machineCommands stand for ssh and systemctl. A machine is the directory of a node, and the variable gw1 has the first.
const machineCommands = `
gateway() { "$PROGRAM" "$@"; }
systemctl() { RELOAD_SOCKET=$sockets/$name gateway reload; }
ssh() (
  name=${1#root@}; shift
  eval "directory=\$$name"
  eval "$(echo "$*" | sed "s|/etc/gateway|$directory|; s|-g gateway||")"
)
`

// The commands of "Change three machines" in the guide, with three processes.
func TestChangeThreeMachines(t *testing.T) {
	t.Parallel()
	harness.Require(t, "the guide for a change on three machines", "sh", "cat", "install", "mv", "sed")
	sockets := t.TempDir()
	work := t.TempDir()
	env := []string{"PROGRAM=" + os.Args[0], "ADMIN_TOKEN=" + adminToken, "sockets=" + sockets}
	file := func(route string) string {
		return harness.Config{Token: adminToken, Bind: "127.0.0.1:0", Join: "${JOIN}", Routes: []string{route}}.YAML()
	}

	machines := 0
	nodes := harness.StartClusterWith(t, 3, harness.Config{Token: adminToken}, func(c harness.Config) *harness.Node {
		machines++
		name := fmt.Sprint("gw", machines)
		n := harness.StartProcess(t, file(`path: /a, respond: {}, auth_required: true`),
			"JOIN="+c.Join, "RELOAD_SOCKET="+filepath.Join(sockets, name))
		env = append(env, name+"="+filepath.Dir(n.File))
		return n
	})

	blocks := harness.CommandBlocks(t, "../../docs/operate/config-changes.md", "Change three machines")
	diff := blocks[0]
	copyAndReload := blocks[1]
	status := strings.ReplaceAll(blocks[2], "gw1:9901", nodes[0].Admin)

	prints := func(commands, pattern string) bool {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", machineCommands+commands)
		cmd.Dir = work
		cmd.Env = harness.Command(env).Env
		out, _ := cmd.CombinedOutput() // the pattern tells a failure
		t.Logf("%s", out)
		return regexp.MustCompile(pattern).Match(out)
	}

	deploy := func(text, pattern string, statuses ...int) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(work, "config.yaml"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if !prints(diff+copyAndReload, pattern) {
			t.Fatalf("the commands do not print %s", pattern)
		}

		for i, n := range nodes {
			if got := n.Get("/a").Status; got != statuses[i] {
				t.Errorf("node %d: got status %d, want %d", i+1, got, statuses[i])
			}
		}
	}

	deploy(file(`path: /a, respond: {}`), `may open access: GET /a loses auth_required .*\n1 change\n`, 200, 200, 200)
	testutil.Eventually(t, "all nodes agree", func() bool { return prints(status, `^ok: 3 nodes`) })

	deploy(file(`path: /a, respond: {}, colour: red`), `unknown key`, 200, 200, 200)
	testutil.Eventually(t, "the first node is named", func() bool {
		return prints(status, `reload has failed on node `+nodes[0].Cluster().Self)
	})
	if second := readFile(t, nodes[1].File); strings.Contains(second, "colour") {
		t.Error("the loop has gone on after a rejection")
	}
}

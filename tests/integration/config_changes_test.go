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

// machineCommands are shell functions that replace ssh and systemctl. A machine is the directory of a node. The
// variables gw1, gw2 and gw3 hold these directories. gateway runs $PROGRAM, the test binary, and systemctl reloads a
// node through its socket in the directory $sockets.
const machineCommands = `
gateway() { "$PROGRAM" "$@"; }
systemctl() { RELOAD_SOCKET=$sockets/$name gateway reload; }
ssh() (
  name=${1#root@}; shift
  eval "directory=\$$name"
  eval "$(echo "$*" | sed "s|/etc/gateway|$directory|; s|-g gateway||")"
)
`

// The commands of "Change three machines" in the guide roll a valid file out to three processes. With an invalid file,
// they stop at the first one.
func TestChangeThreeMachines(t *testing.T) {
	t.Parallel()
	harness.Require(t, "the guide for a change on three machines", "sh", "cat", "install", "mv", "sed")
	sockets := t.TempDir()
	work := t.TempDir()
	env := []string{"PROGRAM=" + os.Args[0], "ADMIN_TOKEN=" + adminToken, "sockets=" + sockets}

	fileWith := func(routes string) string {
		return harness.Config{Token: adminToken, Bind: "127.0.0.1:0", Join: "${JOIN}", Sections: routes}.YAML()
	}
	private := fileWith(`routes: [{path: /a, respond: {}, auth_required: true}]`)
	public := fileWith(`routes: [{path: /a, respond: {}}]`)
	invalid := fileWith(`routes: [{path: /a, respond: {}, colour: red}]`)

	// The machines gw1 to gw3 start with the private file.
	machines := 0
	nodes := harness.StartClusterWith(t, 3, harness.Config{Token: adminToken}, func(c harness.Config) *harness.Node {
		machines++
		name := fmt.Sprint("gw", machines)
		node := harness.StartProcess(t, private, "JOIN="+c.Join, "RELOAD_SOCKET="+filepath.Join(sockets, name))
		env = append(env, name+"="+filepath.Dir(node.File))
		return node
	})

	blocks := harness.CommandBlocks(t, "../../docs/operate/config-changes.md", "Change three machines")
	diff := blocks[0]
	copyAndReload := blocks[1]
	status := strings.ReplaceAll(blocks[2], "gw1:9901", nodes[0].Admin)

	// prints runs commands of the guide, and reports whether their output matches a pattern.
	prints := func(commands, pattern string) bool {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", machineCommands+commands)
		cmd.Dir = work
		cmd.Env = harness.Command(env).Env
		out, _ := cmd.CombinedOutput() // the pattern tells a failure
		t.Logf("%s", out)
		return regexp.MustCompile(pattern).Match(out)
	}
	// deploy runs the guide's diff and its loop for a new file, and checks their output.
	deploy := func(file, wantOutput string) {
		t.Helper()
		writeFile(t, filepath.Join(work, "config.yaml"), file)
		if !prints(diff+copyAndReload, wantOutput) {
			t.Fatalf("the commands do not print %s", wantOutput)
		}
	}

	// A valid file reaches all three nodes. The diff warns that it makes /a public.
	deploy(public, `may open access: GET /a loses auth_required .*\n1 change\n`)
	for _, node := range nodes {
		node.Get("/a").CheckStatus(t, "a request without a token to "+node.Addr, 200)
	}
	testutil.Eventually(t, "all nodes agree", func() bool { return prints(status, `^ok: 3 nodes`) })

	// The first node rejects an invalid file. All keep serving the previous one, and the second never gets the new one.
	deploy(invalid, `unknown key`)
	for _, node := range nodes {
		node.Get("/a").CheckStatus(t, "after the rejection, a request to "+node.Addr, 200)
	}
	testutil.Eventually(t, "the first node is named", func() bool {
		return prints(status, `reload has failed on node `+nodes[0].Cluster().Self)
	})
	if second := readFile(t, nodes[1].File); strings.Contains(second, "colour") {
		t.Error("the loop has gone on after a rejection")
	}
}

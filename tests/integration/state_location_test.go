package integration

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// noStateDirectory clears the variable that the harness sets, so that the node uses its default location.
const noStateDirectory = "STATE_DIRECTORY="

// stateFileOf returns the path that a node has logged for its state file.
func stateFileOf(t *testing.T, node *harness.Node) string {
	t.Helper()
	var line struct{ File string }
	harness.Response{Body: nodetest.WaitForLog(t, node, "using state file")}.JSON(t, &line)
	return line.File
}

func TestStateHasDefaultLocation(t *testing.T) {
	t.Parallel()

	tests := []struct {
		name      string
		stateHome string // XDG_STATE_HOME; $HOME is expanded
		wantDir   string // below HOME
	}{
		{name: "only HOME", wantDir: ".local/state/gateway"},
		{name: "XDG_STATE_HOME", stateHome: "$HOME/elsewhere", wantDir: "elsewhere/gateway"},
		{name: "a relative XDG_STATE_HOME is ignored", stateHome: "elsewhere", wantDir: ".local/state/gateway"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			home := t.TempDir()
			env := []string{noStateDirectory, "HOME=" + home}
			if test.stateHome != "" {
				env = append(env, "XDG_STATE_HOME="+strings.ReplaceAll(test.stateHome, "$HOME", home))
			}
			node := bootConfig(t, proxiedConfig(noRedis, powerCutRoutes), env...)
			key := addKeyByCommand(t, node, "shop")

			node.Kill()
			node = bootFile(t, node.File, env...)

			waitForKeyStatus(t, key, http.StatusOK, node)
			file := stateFileOf(t, node)
			if want := filepath.Join(home, test.wantDir); filepath.Dir(filepath.Dir(file)) != want {
				t.Errorf("got the state file %s, want one in a subdirectory of %s", file, want)
			}
		})
	}
}

// Two projects of one developer have files with the same name and the same text, and run one after the other.
func TestStateOfUnrelatedGatewaysStaysApart(t *testing.T) {
	t.Parallel()
	env := []string{noStateDirectory, "HOME=" + t.TempDir()}
	config := proxiedConfig(noRedis, powerCutRoutes)

	shop := bootConfig(t, config, env...)
	shopKey := addKeyByCommand(t, shop, "customer")
	shop.Kill()

	blog := bootConfig(t, config, env...)
	blogKey := addKeyByCommand(t, blog, "customer") // the name is free
	blog.Get("/private", "X-API-Key", shopKey).CheckStatus(t, "the shop's key at the blog", 401)
	blog.Kill()

	shop = bootFile(t, shop.File, env...)
	waitForKeyStatus(t, shopKey, http.StatusOK, shop)
	shop.Get("/private", "X-API-Key", blogKey).CheckStatus(t, "the blog's key at the shop", 401)
	shop.Kill()

	// Nor does a new project inherit the state of one that was deleted.
	if err := os.Remove(shop.File); err != nil {
		t.Fatal(err)
	}
	wiki := bootConfig(t, config, env...)
	addKeyByCommand(t, wiki, "customer")
	wiki.Get("/private", "X-API-Key", shopKey).CheckStatus(t, "the shop's key at the wiki", 401)
	wiki.Get("/private", "X-API-Key", blogKey).CheckStatus(t, "the blog's key at the wiki", 401)
}

func TestStateSurvivesNewPort(t *testing.T) {
	t.Parallel()

	tests := []struct {
		name    string
		setting string // in the server section; NUMBER stands for the port
		env     string // likewise
	}{
		{name: "in the file", setting: "port: NUMBER, "},
		{name: "from PORT", env: "PORT=NUMBER"},
		{name: "from a variable in the file", setting: `port: "${SHOP_PORT}", `, env: "SHOP_PORT=NUMBER"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			home := t.TempDir()
			file := filepath.Join(t.TempDir(), "gateway.yaml")
			ports := testutil.Ports(t, 3)
			config := proxiedConfig(noRedis, powerCutRoutes)
			config.AdminPort = ports[2]

			bootOnPort := func(port int) *harness.Node {
				fill := strings.NewReplacer("NUMBER", fmt.Sprint(port)).Replace
				writeFile(t, file, strings.Replace(config.YAML(), "port: 0, ", fill(test.setting), 1))
				env := []string{noStateDirectory, "HOME=" + home}
				if test.env != "" {
					env = append(env, fill(test.env))
				}

				node := bootFile(t, file, env...)
				if want := testutil.Loopback(port); node.Addr != want {
					t.Fatalf("the node listens on %s, want %s", node.Addr, want)
				}
				return node
			}

			node := bootOnPort(ports[0])
			keys := acknowledgeChanges(t, node)
			node.Kill()

			expectNothingForgotten(t, keys, bootOnPort(ports[1]))
		})
	}
}

package machines

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var (
	installPage = harness.Path("docs/start/install.md")
	// olderPackage is the name, without its extension, of this binary's packages with a lower version.
	olderPackage = harness.Path("bin/gateway-0.0.1-linux-amd64")
)

// packageManager has the commands for one format of packages. The machines run Debian, so rpm cannot check dependencies.
type packageManager struct {
	extension string
	install   string // also upgrades
	remove    string
}

var (
	apt = packageManager{
		extension: ".deb",
		install:   "apt-get install -y ./gateway-*.deb",
		remove:    "apt-get purge -y go-api-gateway-pro",
	}
	rpm = packageManager{
		extension: ".rpm",
		install:   "rpm --upgrade --nodeps --force-debian ./gateway-*.rpm",
		remove:    "rpm --erase --nodeps --force-debian go-api-gateway-pro",
	}
)

// An operator installs a package, proxies requests, upgrades it and removes it, and never loses a key or a secret.
func TestPackages(t *testing.T) {
	binary := harness.RequireRelease(t)
	if os.Getenv(imageVariable) == "" { // the isolated process has no network, which Go needs to find nFPM
		runScript(t, `cd "$1"; deploy/package/build.sh 0.0.1 amd64 "$2" "$3"`, harness.Path("."), binary, olderPackage)
	}

	runIsolated(t, "the packages", func(t *testing.T) {
		service := serve(t, "3000", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.URL.Path, " for ", r.Header.Get("X-User-ID"))
		}))
		t.Run("deb", func(t *testing.T) { testPackage(bootPlainMachine(t, "10.0.0.11"), apt, service) })
		t.Run("rpm", func(t *testing.T) { testPackage(bootPlainMachine(t, "10.0.0.12"), rpm, service) })
	})
}

func testPackage(m *machine, manager packageManager, service string) {
	t := m.t
	const config = "/etc/gateway/config.yaml"
	newerPackage := releaseFile(t, "*-linux-amd64"+manager.extension)
	processID := func() string { return m.run("systemctl show gateway --value --property MainPID") }

	// The commands of the page install and start it.
	m.download(olderPackage + manager.extension)
	documented := harness.CommandBlocks(t, installPage, "As a package")[0]
	if got := m.run(replace(t, documented, apt.install, manager.install)); lastLine(got) != "Hello from the gateway" {
		t.Fatalf("got\n%s\nwant the response of /hello", got)
	}
	if got := m.run("stat -c '%U:%G %a' " + config); got != "root:gateway 640" {
		t.Errorf("the file with the secrets has %s, want root:gateway 640", got)
	}

	// It proxies for a new API key.
	m.run("sed -i s,http://127.0.0.1:3000," + service + ", " + config + "; systemctl reload gateway")
	key := m.run(`ADMIN_TOKEN=$(awk '$1 == "token:" { print $2 }' <` + config + ") gateway keys add shop 2>/dev/null")
	expectKeyWorks := func(when string) {
		t.Helper()
		got := harness.Request(t, "GET", "http://"+m.addr(dataPort)+"/api/orders", "", "Authorization", "Bearer "+key)
		if want := "/orders for key:shop"; got.Body != want {
			t.Errorf("%s: got %d %q, want %q", when, got.Status, got.Body, want)
		}
	}
	expectKeyWorks("after the installation")

	// An upgrade restarts it, also with a file that needs a variable.
	m.run(`echo LEVEL=info >/etc/gateway.env; echo 'log: {level: "${LEVEL}"}' >>` + config)
	edited := m.run("cat " + config)
	before := processID()
	m.download(newerPackage)
	m.run(manager.install)
	if processID() == before {
		t.Error("the upgrade has not restarted the gateway")
	}
	m.run("systemctl is-enabled gateway")
	expectKeyWorks("after the upgrade")

	// Removing the package stops it. After the next installation, everything is as it was.
	m.run(manager.remove)
	m.run("! systemctl is-active gateway && test ! -e /usr/bin/gateway")
	m.download(olderPackage + manager.extension)
	m.run(manager.install + "; systemctl start gateway")
	expectKeyWorks("after the second installation")
	if got := m.run("cat " + config); got != edited {
		t.Errorf("the configuration has become\n%s\nwant\n%s", got, edited)
	}

	// If the new version refuses the file, the old one keeps serving.
	m.run("echo unknown: key >>" + config)
	before = processID()
	m.download(newerPackage)
	output := m.run(manager.install)
	if processID() != before || !strings.Contains(output, "The former version keeps running") {
		t.Errorf("the upgrade prints\n%s\nwant a warning and no restart", output)
	}
	expectKeyWorks("after the refused restart")
}

// The commands of the archive's README work on a machine that has nothing but the archive.
func TestArchiveREADME(t *testing.T) {
	harness.RequireRelease(t)
	runIsolated(t, "the archive", func(t *testing.T) {
		m := bootPlainMachine(t, "10.0.0.11")
		m.download(releaseFile(t, "*-linux-amd64.tar.gz"))
		m.run("tar -xzf gateway-*.tar.gz --strip-components 1")
		blocks := harness.CommandBlocks(t, harness.Path("deploy/archive/README.md"), "")
		firstTerminal, secondTerminal := blocks[0], blocks[1]

		m.run("(" + firstTerminal + ") >gateway.log 2>&1 &")

		testutil.Eventually(t, "the gateway responds", func() bool {
			got, _ := m.try(secondTerminal)
			return strings.Contains(got, "Hello from the gateway")
		})
	})
}

// releaseFile returns the path of the one file of `make release` that matches a pattern.
func releaseFile(t *testing.T, pattern string) string {
	t.Helper()
	files, _ := filepath.Glob(harness.Path("dist/" + pattern))
	if len(files) != 1 {
		t.Fatalf("dist has the files %q for %s, want one", files, pattern)
	}
	return files[0]
}

// download puts a file of a release into /root, in place of the previous one.
func (m *machine) download(file string) {
	m.t.Helper()
	runScript(m.t, `rm -f "$2"/gateway-*; cp "$1" "$2"`, file, m.path("/root"))
}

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

const packageConfig = "/etc/gateway/config.yaml"

var (
	installPage = harness.Path("docs/start/install.md")
	// olderPackage is the name, without its extension, of this binary's packages with a lower version.
	olderPackage = harness.Path("bin/gateway-0.0.1-linux-amd64")
)

// packageManager has the commands for one format. The machines run Debian, so rpm cannot check dependencies.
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

func TestPackages(t *testing.T) {
	binary := harness.RequireRelease(t)
	if os.Getenv(imageVariable) == "" { // the isolated process has no network, which Go needs to find nFPM
		runScript(t, `cd "$1"; deploy/package/build.sh 0.0.1-5-gabcdef amd64 "$2" "$3"`,
			harness.Path("."), binary, olderPackage)
	}

	runIsolated(t, "the packages", func(t *testing.T) {
		service := serve(t, "3000", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.URL.Path, " for ", r.Header.Get("X-User-ID"))
		}))
		t.Run("deb", func(t *testing.T) { testPackage(bootPlainMachine(t, "10.0.0.11"), apt, service) })
		t.Run("rpm", func(t *testing.T) { testPackage(bootPlainMachine(t, "10.0.0.12"), rpm, service) })
		t.Run("cautious upgrades", func(t *testing.T) { testCautiousUpgrades(bootPlainMachine(t, "10.0.0.13")) })
		t.Run("installed by hand", func(t *testing.T) { testInstalledByHand(bootPlainMachine(t, "10.0.0.14")) })
		t.Run("image", func(t *testing.T) { testImageHasNoSecrets(bootPlainMachine(t, "10.0.0.15")) })
	})
}

// An operator installs a package, proxies requests, upgrades it and removes it, and never loses a key or a secret.
func testPackage(m *machine, manager packageManager, service string) {
	t := m.t
	newerPackage := releaseFile(t, "*-linux-amd64"+manager.extension)

	// The commands of the page install and start it.
	m.download(olderPackage + manager.extension)
	documented := harness.CommandBlocks(t, installPage, "As a package")[0]
	if got := m.run(replace(t, documented, apt.install, manager.install)); lastLine(got) != "Hello from the gateway" {
		t.Fatalf("got\n%s\nwant the response of /hello", got)
	}
	if got := m.run("stat -c '%U:%G %a' " + packageConfig); got != "root:gateway 640" {
		t.Errorf("the file with the secrets has %s, want root:gateway 640", got)
	}

	// It proxies for a new API key.
	m.run("sed -i s,http://127.0.0.1:3000," + service + ", " + packageConfig + "; systemctl reload gateway")
	adminToken := m.run(`awk '$1 == "token:" { print $2 }' ` + packageConfig)
	key := m.run("ADMIN_TOKEN=" + adminToken + " gateway keys add shop 2>/dev/null")
	expectKeyWorks := func(when string) {
		t.Helper()
		got := harness.Request(t, "GET", "http://"+m.addr(dataPort)+"/api/orders", "", "Authorization", "Bearer "+key)
		if want := "/orders for key:shop"; got.Body != want {
			t.Errorf("%s: got %d %q, want %q", when, got.Status, got.Body, want)
		}
	}
	expectKeyWorks("after the installation")

	// An upgrade restarts it, also with a file that needs a variable.
	m.run(`echo LEVEL=info >/etc/gateway.env; echo 'log: {level: "${LEVEL}"}' >>` + packageConfig)
	edited := m.run("cat " + packageConfig)
	before := m.gatewayPID()
	m.download(newerPackage)
	m.run(manager.install)
	if m.gatewayPID() == before {
		t.Error("the upgrade has not restarted the gateway")
	}
	m.run("systemctl is-enabled gateway")
	expectKeyWorks("after the upgrade")

	// Removing the package stops it. After the next installation, everything is as it was.
	m.run(manager.remove)
	m.run("! systemctl is-active gateway")
	m.run("test ! -e /usr/bin/gateway; test ! -L /etc/systemd/system/multi-user.target.wants/gateway.service")
	m.download(olderPackage + manager.extension)
	m.run(manager.install + "; systemctl start gateway")
	expectKeyWorks("after the second installation")
	if got := m.run("cat " + packageConfig); got != edited {
		t.Errorf("the configuration has become\n%s\nwant\n%s", got, edited)
	}
}

// An upgrade leaves the gateway as it is, unless a restart is known to work.
func testCautiousUpgrades(m *machine) {
	m.download(olderPackage + apt.extension)
	m.run(apt.install)
	m.run("dpkg --compare-versions $(dpkg-query -Wf '${Version}' go-api-gateway-pro) gt 0.0.1") // five commits later
	m.run("cp -p " + packageConfig + " valid.yaml")

	const ownUnit = "/etc/systemd/system/gateway.service"
	const copyUnit = "(echo '# was /usr/local/bin/gateway'; cat /usr/lib/systemd/system/gateway.service) >" + ownUnit
	for _, test := range []struct{ name, before, wantOutput string }{
		{"a stopped gateway", "systemctl stop gateway", ""},
		{"a file that is refused", "echo unknown: key >>" + packageConfig, "Correct " + packageConfig},
		{"a missing file", "rm " + packageConfig, "Correct " + packageConfig},
		{"a copy of the unit", copyUnit, "you have changed the unit"},
		{"a drop-in", "rm " + ownUnit + "; mkdir " + ownUnit + ".d", "you have changed the unit"},
	} {
		m.run("cp -p valid.yaml " + packageConfig + "; systemctl start gateway; " + test.before)
		before := m.gatewayPID()

		output := m.run("dpkg --install gateway-*.deb")

		if m.gatewayPID() != before || !strings.Contains(output, test.wantOutput) {
			m.t.Errorf("%s: the upgrade prints\n%s\nwant %q and no restart", test.name, output, test.wantOutput)
		}
	}
}

// The package says that the other installation hides it, and its removal does not stop that one.
func testInstalledByHand(m *machine) {
	newSetup(m.t, nil).copyTo(m)
	m.run(`
		useradd --system gateway
		install -m 755 gateway /usr/local/bin/gateway
		gateway init
		install -D -m 644 config.yaml /etc/gateway/config.yaml
		install -m 644 deploy/systemd/gateway.service /etc/systemd/system/gateway.service
		systemctl enable --now gateway`)
	m.download(olderPackage + apt.extension)

	output := m.run(apt.install)
	m.run(apt.remove)

	if !strings.Contains(output, "delete both files") {
		m.t.Errorf("the installation prints\n%s\nwant a warning about the other one", output)
	}
	m.run("systemctl is-active gateway; systemctl is-enabled gateway")
}

// Whoever has a copy of an image could sign JWTs with its secret.
func testImageHasNoSecrets(m *machine) {
	m.download(olderPackage + apt.extension)

	m.run("unshare --mount sh -ec 'mount -t tmpfs tmpfs /run; " + apt.install + "'") // hides the running systemd

	m.run("id gateway; test -d /var/lib/gateway; test ! -e " + packageConfig)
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

		// The further commands that `gateway init` has printed work too. No service runs, so the request gets a 502.
		printed := func(start string) string { return m.run("grep '^  " + start + "' gateway.log") }
		if got := m.run(printed("curl --oauth2")); !strings.Contains(got, `"status":502`) {
			t.Errorf("the request with a JWT gets %s, want a 502", got)
		}
		if got, _ := m.try(printed("export") + "\n" + printed("./gateway status")); !strings.Contains(got, "NODE") {
			t.Errorf("gateway status prints\n%s\nwant a table of nodes", got)
		}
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

// gatewayPID returns the ID of the unit's process, or 0 if it has none.
func (m *machine) gatewayPID() string {
	m.t.Helper()
	return m.run("systemctl show gateway --value --property MainPID")
}

// download puts a file of a release into /root, in place of the previous one.
func (m *machine) download(file string) {
	m.t.Helper()
	runScript(m.t, `rm -f "$2"/gateway-*; cp "$1" "$2"`, file, m.path("/root"))
}

package release

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	productionFiles = "docker-compose.yml:deploy/compose/production.yml:docker-compose.override.yml"
	httpsFiles      = "docker-compose.yml:deploy/compose/production.yml:deploy/compose/https.yml:" +
		"docker-compose.override.yml"
)

var secretFiles = []string{
	"secrets/jwt_secret", "secrets/admin_token", "secrets/cluster_key", "secrets/prometheus_token",
}

func TestProductionScriptCreatesSecretsAndPrintsNone(t *testing.T) {
	t.Parallel()
	repo := newClone(t)

	// The password of the demo must be replaced like a missing one.
	output := repo.mustRun("echo GRAFANA_PASSWORD=admin > .env && deploy/production.sh")

	secrets := []string{repo.setting("REDIS_PASSWORD"), repo.setting("GRAFANA_PASSWORD")}
	for _, name := range secretFiles {
		secrets = append(secrets, repo.read(name))
	}
	for i, secret := range secrets {
		if len(secret) != 64 {
			t.Errorf("got the secret %q, want 32 bytes as 64 hex digits", secret)
		}
		if slices.Contains(secrets[:i], secret) {
			t.Errorf("the secret %q is used twice", secret)
		}
		if strings.Contains(output, secret) {
			t.Errorf("the secret %q is printed:\n%s", secret, output)
		}
	}

	wantHash := fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(repo.read("secrets/prometheus_token"))))
	repo.checkSettings(map[string]string{
		"GATEWAY_ENV":           "production",
		"MIN_NODES":             "3", // the script's default
		"PROMETHEUS_TOKEN_HASH": wantHash,
		"COMPOSE_PROJECT_NAME":  "shop", // the directory of the clone, Shop, in lower case
	})
	if !strings.Contains(output, "secrets/admin_token") {
		t.Errorf("the output does not say where the admin token is:\n%s", output)
	}
}

// Other users of the machine must not read the secrets, and the users of the containers must. So the directory is
// private, and the files in it, which Docker mounts, are readable.
func TestProductionScriptSetsPermissions(t *testing.T) {
	t.Parallel()
	repo := newClone(t)

	// The directory and .env are too open, and a restored key is too private.
	repo.mustRun("mkdir -m 755 secrets && install -m 644 /dev/null .env")
	repo.mustRun("umask 077 && echo restored > secrets/cluster_key")

	repo.mustRun("deploy/production.sh")

	// .env is private because it has passwords, and only Compose reads it. Containers mount the rest.
	for name, want := range map[string]fs.FileMode{
		".env":                   0o600,
		"config.production.yaml": 0o644,
		"secrets":                0o700,
		"secrets/admin_token":    0o644,
		"secrets/cluster_key":    0o644,
		"secrets/keys":           0o755,
	} {
		if got := testutil.Must(os.Stat(filepath.Join(repo.dir, name))).Mode().Perm(); got != want {
			t.Errorf("%s has the mode %v, want %v", name, got, want)
		}
	}
}

func TestProductionScriptOpensThePortsOnlyForHTTPS(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name     string
		commands string
		want     map[string]string // in .env; without GATEWAY_BIND, the ports are only on 127.0.0.1
	}{
		{
			name:     "no argument",
			commands: "deploy/production.sh",
			want:     map[string]string{"COMPOSE_FILE": productionFiles, "GATEWAY_BIND": ""},
		},
		{
			name:     "HTTPS",
			commands: "deploy/production.sh --https a.example.com",
			want:     map[string]string{"COMPOSE_FILE": httpsFiles, "GATEWAY_BIND": "0.0.0.0", "GATEWAY_PORT": "443"},
		},
		{
			name:     "a later run without an argument keeps HTTPS",
			commands: "deploy/production.sh --https a.example.com && deploy/production.sh",
			want:     map[string]string{"COMPOSE_FILE": httpsFiles, "GATEWAY_BIND": "0.0.0.0"},
		},
		{
			name:     "proxies on other machines",
			commands: "deploy/production.sh --proxy 10.0.0.5,192.0.2.0/24,2001:db8::/32",
			want: map[string]string{
				"COMPOSE_FILE":    productionFiles,
				"GATEWAY_BIND":    "0.0.0.0",
				"TRUSTED_PROXIES": "10.0.0.5,192.0.2.0/24,2001:db8::/32",
			},
		},
		{
			// Docker's bridge has the address SUBNET_PREFIX.0.1.
			name:     "a proxy on this machine connects from the bridge",
			commands: "echo SUBNET_PREFIX=10.213 > .env && deploy/production.sh --proxy localhost",
			want:     map[string]string{"GATEWAY_BIND": "", "TRUSTED_PROXIES": "10.213.0.1"},
		},
		{
			name:     "a proxy that moves to this machine closes the ports",
			commands: "deploy/production.sh --proxy 10.0.0.5 && deploy/production.sh --proxy localhost",
			// Without SUBNET_PREFIX, the bridge is 172.28.0.1.
			want: map[string]string{"GATEWAY_BIND": "", "TRUSTED_PROXIES": "172.28.0.1"},
		},
		{
			name:     "a proxy replaces HTTPS",
			commands: "deploy/production.sh --https a.example.com && deploy/production.sh --proxy 10.0.0.5",
			want:     map[string]string{"COMPOSE_FILE": productionFiles, "GATEWAY_PORT": ""},
		},
		{
			// The script removes only port 443, which it sets itself for --https.
			name: "a proxy that replaces HTTPS keeps a port of the operator",
			commands: "echo GATEWAY_PORT=18080 > .env && deploy/production.sh --https a.example.com && " +
				"deploy/production.sh --proxy 10.0.0.5",
			want: map[string]string{"GATEWAY_PORT": "18080"},
		},
		{
			name:     "HTTPS replaces a proxy",
			commands: "deploy/production.sh --proxy localhost && deploy/production.sh --https a.example.com",
			want:     map[string]string{"COMPOSE_FILE": httpsFiles, "GATEWAY_BIND": "0.0.0.0", "TRUSTED_PROXIES": ""},
		},
		{
			name:     "a proxy that forwards over HTTPS",
			commands: "deploy/production.sh --proxy 10.0.0.5 --https a.example.com",
			want:     map[string]string{"COMPOSE_FILE": httpsFiles, "TRUSTED_PROXIES": "10.0.0.5"},
		},
		{
			name:     "such a proxy on this machine keeps the ports closed",
			commands: "deploy/production.sh --https a.example.com --proxy localhost",
			want:     map[string]string{"GATEWAY_BIND": "", "TRUSTED_PROXIES": "172.28.0.1"},
		},
		{
			name: "HTTPS alone replaces such a proxy too",
			commands: "deploy/production.sh --https a.example.com --proxy localhost && " +
				"deploy/production.sh --https a.example.com",
			want: map[string]string{"COMPOSE_FILE": httpsFiles, "GATEWAY_BIND": "0.0.0.0", "TRUSTED_PROXIES": ""},
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			repo := newClone(t)

			repo.mustRun(test.commands)

			repo.checkSettings(test.want)
		})
	}
}

func TestProductionScriptWritesTheDomainsOnlyToANewFile(t *testing.T) {
	t.Parallel()
	repo := newClone(t)

	repo.mustRun("deploy/production.sh --https a.example.com xn--bcher-kva.example")

	written := repo.read("config.production.yaml")
	if want := `domains: ["a.example.com", "xn--bcher-kva.example"]`; !strings.Contains(written, want) {
		t.Errorf("config.production.yaml lacks %s:\n%s", want, written)
	}

	output := repo.mustRun("deploy/production.sh --https b.example.com")

	if got := repo.read("config.production.yaml"); got != written {
		t.Errorf("a second run has edited config.production.yaml:\n%s", got)
	}
	if want := `domains: ["b.example.com"]`; !strings.Contains(output, want) {
		t.Errorf("the output does not ask for %s:\n%s", want, output)
	}
}

func TestProductionScriptRefusesAWrongDomain(t *testing.T) {
	t.Parallel()
	repo := newClone(t)
	before := repo.files()

	for _, domain := range []string{
		"", "localhost", "*.example.com", "https://example.com", "example.com:443", "example.com.", "API.example.com",
		"192.0.2.1", "a..example.com", "-a.example.com", "a_b.example.com", "bücher.example",
		"a.example.com,b.example.com", "a.example.com\nb.example.com", `a.example.com"]`,
		strings.Repeat("a", 64) + ".example.com", strings.Repeat("a.", 130) + "com",
	} {
		output, err := repo.run("deploy/production.sh --https ok.example.com '" + domain + "'")

		if err == nil || !strings.Contains(output, "got '"+domain+"'") {
			t.Errorf("%q: got the error %v and this output, want a failure that names it:\n%s", domain, err, output)
		}
	}

	if after := repo.files(); !maps.Equal(after, before) {
		t.Errorf("the files were\n%q\nand are\n%q", before, after)
	}
}

func TestProductionScriptChangesNothingInASecondRun(t *testing.T) {
	t.Parallel()
	repo := newClone(t)
	repo.mustRun("deploy/production.sh --https a.example.com")
	// The operator edits the files. A first run would refuse a JWT_SECRET in .env, but a later one must not.
	repo.mustRun("echo '# edited' | tee -a config.production.yaml docker-compose.override.yml .env")
	repo.mustRun("echo JWT_SECRET=for-another-service >> .env")
	before := repo.files()

	// The stack is running by now, and Redis has data.
	repo.mustRun("VOLUMES=shop_redis-data RUNNING=shop deploy/production.sh --https a.example.com")

	if after := repo.files(); !maps.Equal(after, before) {
		t.Errorf("the files were\n%q\nand are\n%q", before, after)
	}
}

func TestProductionScriptKeepsWhatTheOperatorHas(t *testing.T) {
	t.Parallel()
	const env = `# my settings
REDIS_PASSWORD='any $text'
export MIN_NODES="5" # in quotes
GATEWAY_BIND=192.0.2.1
GATEWAY_PORT=8000
TRUSTED_PROXIES=10.0.0.5
`
	const routes = `routes: [{path: "/shop/*", upstream: "http://web:8080"}]`
	repo := newClone(t)
	repo.write(".env", env)
	repo.write("config.yaml", `admin: {token: "${ADMIN_TOKEN}"}`+"\n"+routes) // as in the guides
	repo.write("compose.override.yaml", "services: {web: {image: shop}}")
	repo.write("secrets/cluster_key", "my-gossip-key")

	// Docker has volumes of Redis and Grafana from an earlier run.
	output := repo.mustRun("VOLUMES='shop_redis-data shop_grafana-data' deploy/production.sh --https a.example.com")

	for name, want := range map[string]string{
		"secrets/cluster_key":   "my-gossip-key",
		"compose.override.yaml": "services: {web: {image: shop}}",
	} {
		if got := repo.read(name); got != want {
			t.Errorf("%s has %q, want %q", name, got, want)
		}
	}
	if got := repo.read(".env"); !strings.HasPrefix(got, env) {
		t.Errorf(".env has lost a line:\n%s", got)
	}
	// The override file of the operator takes the place of the one that the script would create.
	repo.checkSettings(map[string]string{
		"COMPOSE_FILE": strings.Replace(httpsFiles, "docker-compose.override.yml", "compose.override.yaml", 1),
	})
	// The script drops the line with admin, because it writes that section itself.
	if got := repo.read("config.production.yaml"); !strings.HasPrefix(got, routes) {
		t.Errorf("config.production.yaml does not begin with the routes:\n%s", got)
	}

	// The advice follows MIN_NODES. Grafana has a volume, so it would ignore the password that the script has created.
	for _, want := range []string{"--scale gateway=5", "Grafana has run before"} {
		if !strings.Contains(output, want) {
			t.Errorf("the output lacks %q:\n%s", want, output)
		}
	}
}

// Later Compose files override earlier ones, and the operator's file must win.
func TestProductionScriptKeepsOwnComposeFilesLast(t *testing.T) {
	t.Parallel()
	repo := newClone(t)
	repo.write(".env", "COMPOSE_FILE=docker-compose.yml:mine.yml")

	repo.mustRun("deploy/production.sh")

	repo.checkSettings(map[string]string{"COMPOSE_FILE": "docker-compose.yml:deploy/compose/production.yml:mine.yml"})
}

func TestProductionScriptSaysWhatIsLeftToDo(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name     string
		given    string // commands that run first
		command  string
		want     string // in the output
		dontWant string // advice that does not apply
	}{
		{
			// The configuration that the script writes keeps /metrics private.
			name:     "without HTTPS",
			command:  "deploy/production.sh",
			want:     "There is no HTTPS yet",
			dontWant: "/metrics is on the data port",
		},
		{
			name:     "with HTTPS",
			command:  "deploy/production.sh --https a.example.com",
			want:     `Point "a.example.com" at this machine`,
			dontWant: "does not edit",
		},
		{
			name:     "the domain leads to a proxy",
			command:  "deploy/production.sh --https a.example.com --proxy 10.0.0.5",
			want:     "pass /.well-known/acme-challenge/ to port 80 or 443",
			dontWant: "at this machine",
		},
		{
			name:     "a proxy replaces HTTPS",
			given:    "deploy/production.sh --https a.example.com",
			command:  "deploy/production.sh --proxy 10.0.0.5",
			want:     "Remove http_port and tls",
			dontWant: "There is no HTTPS yet",
		},
		{
			name:     "another domain needs only a reload",
			given:    "deploy/production.sh --https a.example.com",
			command:  "RUNNING=shop deploy/production.sh --https a.example.com b.example.com",
			want:     `domains: ["a.example.com", "b.example.com"]`,
			dontWant: "--no-deps nginx",
		},
		{
			// The command with --scale would replace all gateways at once.
			name:     "a stack that runs must not replace all gateways at once",
			given:    "deploy/production.sh",
			command:  "RUNNING=shop deploy/production.sh --proxy localhost",
			want:     "docker compose up -d --no-deps nginx && deploy/rolling.sh",
			dontWant: "--scale",
		},
		{
			// The setting that hides /metrics is only in a comment. Grafana has no volume, so it needs no advice.
			name:     "a file from a guide has replaced the configuration",
			given:    "deploy/production.sh && echo '# metrics: admin' > config.production.yaml",
			command:  "deploy/production.sh",
			want:     "/metrics is on the data port",
			dontWant: "Grafana has run before",
		},
		{
			name:     "the environment opens the ports",
			command:  "GATEWAY_BIND=0.0.0.0 deploy/production.sh",
			want:     "will listen on 0.0.0.0",
			dontWant: "127.0.0.1",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			repo := newClone(t)
			repo.mustRun(test.given)

			output := repo.mustRun(test.command)

			if !strings.Contains(output, test.want) || strings.Contains(output, test.dontWant) {
				t.Errorf("want %q and not %q in the output:\n%s", test.want, test.dontWant, output)
			}
		})
	}
}

func TestProductionScriptChangesNothingIfItFails(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name    string
		given   string // commands that run first
		command string // must fail; see clone.run for VOLUMES and RUNNING
		want    string // in the output
	}{
		{
			name:    "an unknown argument",
			command: "deploy/production.sh --tls",
			want:    "usage: ",
		},
		{
			name:    "HTTPS without a domain",
			command: "deploy/production.sh --https --proxy 10.0.0.5",
			want:    "usage: deploy/production.sh [--https DOMAIN...]",
		},
		{
			name:    "a proxy without an address",
			command: "deploy/production.sh --proxy ''",
			want:    "--proxy must be",
		},
		{
			name:    "a bad address",
			command: "deploy/production.sh --proxy 10.0.0.5,10.0.0.256",
			want:    "got '10.0.0.5,10.0.0.256'",
		},
		{
			name:    "a bad IPv6 address",
			command: "deploy/production.sh --proxy 2001:db8:1",
			want:    "got '2001:db8:1'",
		},
		{
			name:    "addresses in several lines",
			command: "deploy/production.sh --proxy '10.0.0.5\n10.0.0.6'",
			want:    "--proxy must be",
		},
		{
			name:    "a loopback address would open the ports",
			command: "deploy/production.sh --proxy 10.0.0.5,127.0.0.1",
			want:    "needs --proxy localhost",
		},
		{
			name:    "so would the address of the bridge",
			command: "deploy/production.sh --proxy 172.28.0.1/32", // the default of SUBNET_PREFIX is 172.28
			want:    "needs --proxy localhost",
		},
		{
			name:    "a range with all clients",
			command: "deploy/production.sh --proxy 0.0.0.0/0",
			want:    "other than /0",
		},
		{
			name:    "Docker does not respond",
			command: "DOCKER_STATUS=1 deploy/production.sh",
			want:    "Docker does not say whether Redis has data",
		},
		{
			// The data in Redis is encrypted with the gossip key, so the new key of the script could not read it.
			name:    "the demo has run",
			command: "VOLUMES=shop_redis-data deploy/production.sh",
			want:    "docker volume rm shop_redis-data",
		},
		{
			name:    "the gateways of the demo have a state directory",
			command: "VOLUMES='shop_certificates shop_redis-data' deploy/production.sh",
			want:    "docker volume rm shop_redis-data shop_certificates\n",
		},
		{
			// The gateways' files can then be the only copy of the API keys.
			name:    "only the state directory is left",
			command: "VOLUMES=shop_certificates deploy/production.sh",
			want:    "docker volume rm shop_certificates\n",
		},
		{
			// This is the demo's gossip key, which everybody knows and production refuses.
			name:    "the data belongs to the public key",
			given:   "mkdir secrets && echo development-only-gossip-key > secrets/cluster_key",
			command: "VOLUMES=shop_redis-data deploy/production.sh",
			want:    "leaked-secrets.md#keep-the-data-of-the-demo",
		},
		{
			name:    "the secrets are lost, in a project with another name",
			given:   "echo COMPOSE_PROJECT_NAME=staging > .env && deploy/production.sh && rm -r secrets",
			command: "VOLUMES=staging_redis-data deploy/production.sh",
			want:    "restore the key that the stack has used",
		},
		{
			name:    "Compose 2 knows another name of the project",
			command: "NAME=renamed VOLUMES=renamed_redis-data deploy/production.sh",
			want:    "docker volume rm renamed_redis-data",
		},
		{
			// Only a key in secrets/cluster_key counts as the key of the data.
			name:    "an exported key may be from anywhere",
			command: "VOLUMES=shop_redis-data CLUSTER_SECRET_KEY=from-a-guide deploy/production.sh",
			want:    "Redis has data",
		},
		{
			name:    ".env has a secret that production would ignore",
			given:   "echo JWT_SECRET=mine > .env",
			command: "deploy/production.sh",
			want:    "production reads only secrets/jwt_secret",
		},
		{
			name:    "the shell has such a secret",
			command: "ADMIN_TOKEN=mine deploy/production.sh",
			want:    "production reads only secrets/admin_token",
		},
		{
			name:    "the rotation of the demo's key is not finished",
			given:   "echo 'cluster: {secret_key: [development-only-gossip-key, new]}' >> config.yaml",
			command: "deploy/production.sh",
			want:    "finish the rotation",
		},
		{
			name:    "a secret is lost",
			given:   "deploy/production.sh && rm secrets/jwt_secret",
			command: "deploy/production.sh",
			want:    "secrets/jwt_secret is missing",
		},
		{
			name:    "the override file is lost",
			given:   "deploy/production.sh && rm docker-compose.override.yml",
			command: "deploy/production.sh",
			want:    "docker-compose.override.yml is missing",
		},
		{
			// Its containers have public secrets, and must not end up behind an open port.
			name:    "the demo is running",
			command: "RUNNING=shop deploy/production.sh --https a.example.com",
			want:    "the demo is running",
		},
		{
			name:    "the routes are lost",
			given:   "deploy/production.sh && rm config.production.yaml",
			command: "deploy/production.sh",
			want:    "config.production.yaml is missing",
		},
		{
			name:    "another run is in progress",
			given:   "mkdir -p secrets/new", // where a run keeps its files until it has finished
			command: "deploy/production.sh",
			want:    "running twice",
		},
		{
			// This docker kills the script that calls it. It says so on descriptor 3, as the script hides its output.
			name: "the script is interrupted",
			given: `mkdir bin
				printf '#!/bin/sh\nkill $SCRIPT && echo the script was killed >&3' > bin/docker
				chmod +x bin/docker`,
			command: `export SCRIPT=$$ PATH="$PWD/bin:$PATH"; exec deploy/production.sh 3>&1`,
			want:    "the script was killed",
		},
		{
			// The script would replace the link with a file.
			name:    ".env is a link",
			given:   "touch shared.env && ln -s shared.env .env",
			command: "deploy/production.sh",
			want:    "symbolic link",
		},
		{
			name:    "the environment would hide the production files",
			command: "COMPOSE_FILE=docker-compose.yml deploy/production.sh --https a.example.com",
			want:    "this shell has COMPOSE_FILE",
		},
		{
			// The script cannot merge a section server with its own, so it prints the keys to add.
			name:    "the configuration has a section that the script would add",
			given:   "echo 'server: {max_in_flight: 100}' >> config.yaml",
			command: "deploy/production.sh",
			want:    "builtin: {metrics: admin",
		},
		{
			name:    "COMPOSE_FILE lacks the main file",
			given:   "echo COMPOSE_FILE=mine.yml > .env",
			command: "deploy/production.sh",
			want:    "must include docker-compose.yml, got mine.yml",
		},
		{
			// The secrets fit into a block, but the configuration does not. The old .env must survive.
			name:    "the disk is full after the secrets",
			given:   "echo MIN_NODES=5 > .env",
			command: "trap '' XFSZ; ulimit -f 1; deploy/production.sh", // no file can grow beyond one block
			want:    "nothing was changed",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			repo := newClone(t)
			repo.mustRun(test.given)
			before := repo.files()

			output, err := repo.run(test.command)

			if err == nil || !strings.Contains(output, test.want) {
				t.Errorf("got the error %v and this output, want a failure with %q:\n%s", err, test.want, output)
			}
			if after := repo.files(); !maps.Equal(after, before) {
				t.Errorf("the files were\n%q\nand are\n%q", before, after)
			}
		})
	}
}

// clone is a directory with deploy/production.sh and config.yaml, whose Compose project has the name shop.
type clone struct {
	t   *testing.T
	dir string
}

// newClone returns a clone in which deploy/production.sh has not run yet.
func newClone(t *testing.T) *clone {
	t.Helper()
	harness.Require(t, "deploy/production.sh", "openssl")
	c := &clone{t: t, dir: filepath.Join(t.TempDir(), "Shop")}
	c.write("config.yaml", read(t, "config.yaml"))
	c.mustRun(fmt.Sprintf("cp -R %q .", harness.Path("deploy")))
	return c
}

// run runs shell commands with the fake Docker of testdata/production, and without the variables of this process. The
// commands can set VOLUMES to the volumes that Docker has, RUNNING to the project that is running, NAME to the name
// that Compose 2 gives the project, and DOCKER_STATUS to the exit status of `docker volume ls`.
func (c *clone) run(commands string) (output string, err error) {
	cmd := exec.Command("sh", "-c", commands)
	cmd.Dir = c.dir
	cmd.Env = []string{
		"PATH=" + harness.Path("tests/system/release/testdata/production") + ":" + os.Getenv("PATH"),
		"COMPOSE=docker compose",
	}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// mustRun is like run, but ends the test if the commands fail.
func (c *clone) mustRun(commands string) string {
	c.t.Helper()
	output, err := c.run(commands)
	if err != nil {
		c.t.Fatalf("%s: %v\n%s", commands, err, output)
	}
	return output
}

func (c *clone) write(name, text string) { writeFile(c.t, filepath.Join(c.dir, name), text) }

func (c *clone) read(name string) string {
	return strings.TrimSpace(string(testutil.Must(os.ReadFile(filepath.Join(c.dir, name)))))
}

// setting returns the value of a variable in .env, or "". It fails if the file has the variable twice.
func (c *clone) setting(name string) string {
	c.t.Helper()
	matches := regexp.MustCompile("(?m)^"+name+"=(.*)").FindAllStringSubmatch(c.read(".env"), -1)
	if len(matches) == 0 {
		return ""
	}
	if len(matches) > 1 {
		c.t.Errorf(".env has %s %d times", name, len(matches))
	}
	return matches[0][1]
}

// checkSettings checks variables in .env. "" means that the variable is absent or empty.
func (c *clone) checkSettings(settings map[string]string) {
	c.t.Helper()
	for name, want := range settings {
		if got := c.setting(name); got != want {
			c.t.Errorf(".env has %s=%s, want %q", name, got, want)
		}
	}
}

// files returns the checksum of each file by its name, and "" for each directory.
func (c *clone) files() map[string]string {
	c.t.Helper()
	files := map[string]string{}
	err := fs.WalkDir(os.DirFS(c.dir), ".", func(name string, entry fs.DirEntry, err error) error {
		files[name] = ""
		if err == nil && !entry.IsDir() {
			files[name] = fmt.Sprintf("%.4x", sha256.Sum256([]byte(c.read(name))))
		}
		return err
	})
	if err != nil {
		c.t.Fatal(err)
	}
	return files
}

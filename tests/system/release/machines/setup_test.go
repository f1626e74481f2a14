package machines

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Ports as the guide has them. [machine.addr] and [machine.redis] translate them to the free ports of a test.
const (
	dataPort     = "8080"
	adminPort    = "9901"
	redisPort    = "6379"
	sentinelPort = "26379"
)

// setup is what the machines of the guide share. Each machine is a directory and a loopback address.
type setup struct {
	t           *testing.T
	ports       map[string]string   // free ports, by the port in the guide
	changes     map[string][]string // pairs of an old and a new text, by the name of the file
	certificate string              // path of the certificate in site.pem
	site        string              // text of site.pem
	secrets     string              // text of secrets.env
}

// machine has the files that the commands of the guide have written, and the programs that run with them.
type machine struct {
	*setup
	root, address string
	running       map[string]*exec.Cmd // by the name of the service
	gatewayLog    testutil.Buffer      // of all its starts
}

// newSetup chooses the ports and creates the certificate. changes has pairs of an old and a new text for the shipped
// files, by the name of the file.
func newSetup(t *testing.T, changes map[string][]string) *setup {
	t.Helper()
	s := &setup{t: t, ports: map[string]string{}, changes: changes}
	ports := []string{"80", "443", "6379", "7946", "8080", "9090", "9093", "9443", "9901", "26379"}
	for i, free := range testutil.Ports(t, len(ports)) {
		s.ports[ports[i]] = strconv.Itoa(free)
	}

	certificate, key := testutil.WriteCertificate(t, t.TempDir(), domain)
	s.certificate = certificate
	s.site = read(t, certificate) + read(t, key)
	return s
}

// newMachine prepares the directory that the guide describes. Machine 1 has the address 127.0.0.1 instead of 10.0.0.11.
func (s *setup) newMachine(number int) *machine {
	s.t.Helper()
	m := &machine{
		setup:   s,
		root:    s.t.TempDir(),
		address: fmt.Sprintf("127.0.0.%d", number),
		running: map[string]*exec.Cmd{},
	}

	files, _ := filepath.Glob(harness.Path("deploy/machines/*"))
	for _, file := range append(files, unitFile, harness.Path("deploy/prometheus/rules.yml")) {
		text := replace(s.t, read(s.t, file), s.changes[filepath.Base(file)]...)
		name := strings.TrimPrefix(file, harness.Path(".")+"/")
		write(s.t, m.path(name), m.adapt(text))
	}
	write(s.t, m.path("site.pem"), s.site)
	write(s.t, m.path("secrets.env"), s.secrets)

	// The program that the guide installs is a script that runs the gateway under test.
	gateway := harness.Command(nil)
	words := strings.Join(append(gateway.Env, gateway.Path), "' '")
	script := "#!/bin/sh\nexec env -i ADMIN_TOKEN=\"$ADMIN_TOKEN\" '" + words + `' "$@"`
	if err := os.WriteFile(m.path("gateway"), []byte(script), 0o700); err != nil {
		s.t.Fatal(err)
	}

	systemDirs := []string{
		"etc/haproxy", "etc/prometheus", "etc/redis", "etc/sysctl.d", "etc/systemd/system",
		"usr/local/bin", "var/lib/redis",
	}
	for _, dir := range systemDirs {
		if err := os.MkdirAll(m.path(dir), 0o700); err != nil {
			s.t.Fatal(err)
		}
	}
	return m
}

// path returns where a file of this machine is.
func (m *machine) path(name string) string { return filepath.Join(m.root, name) }

// addr returns the address that a port of the guide has on this machine.
func (m *machine) addr(port string) string { return m.address + ":" + m.ports[port] }

var (
	portInText  = regexp.MustCompile(`(?:[: ])\d+\b`)
	needsRoot   = regexp.MustCompile(`(?m)^(apt-get|systemctl|useradd) .*$| -[og] (gateway|prometheus)\b`)
	exportedVar = regexp.MustCompile(`(?m)^(?:export )?(\w+=.*)$`)
)

// adapt replaces the addresses, ports and directories in a file or in commands.
func (m *machine) adapt(text string) string {
	text = portInText.ReplaceAllStringFunc(text, func(match string) string {
		if port, found := m.ports[match[1:]]; found {
			return match[:1] + port
		}
		return match
	})

	return strings.NewReplacer(
		"ADDRESS=10.0.0.11", "ADDRESS="+m.address,
		"10.0.0.1", "127.0.0.", // 10.0.0.12 becomes 127.0.0.2
		"bind :", "bind "+m.address+":",
		"/etc/", m.root+"/etc/",
		"/var/lib/", m.root+"/var/lib/",
		"/usr/local/", m.root+"/usr/local/",
	).Replace(text)
}

// follow runs the commands of these sections of the guide in one shell, and returns what they print. It leaves out what
// needs root: packages, users and systemctl. [machine.start] starts the programs instead.
func (m *machine) follow(sections ...string) string {
	m.t.Helper()
	var script string
	for _, section := range sections {
		script += strings.Join(harness.CommandBlocks(m.t, guide, section), "")
	}
	return m.run(script)
}

// run is like [machine.follow] for any commands.
func (m *machine) run(script string) string {
	script = "export ADDRESS=10.0.0.11 PATH=/usr/local/bin:$PATH\n. ./secrets.env\n" + script
	cmd := exec.Command("sh", "-ec", m.adapt(needsRoot.ReplaceAllString(script, "")))
	cmd.Dir = m.root
	out, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Sprintf("%s: %v\n%s", failed, err, out)
	}
	return string(out)
}

// failed is the beginning of what [machine.follow] returns if a command has failed.
const failed = "a command has failed"

// mustFollow is like [machine.follow], but ends the test if a command fails.
func (m *machine) mustFollow(sections ...string) {
	m.t.Helper()
	if out := m.follow(sections...); strings.HasPrefix(out, failed) {
		m.t.Fatalf("%q: %s", sections, out)
	}
}

// variables returns the lines NAME=value of a file with variables.
func variables(text string) (env []string) {
	for _, match := range exportedVar.FindAllStringSubmatch(text, -1) {
		env = append(env, match[1])
	}
	return env
}

// secret returns the value that a variable had in secrets.env at the installation.
func (s *setup) secret(name string) string {
	_, rest, _ := strings.Cut(s.secrets, " "+name+"=")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

// command returns the command line of a service, and the port on which it listens.
func (m *machine) command(service string) (cmd *exec.Cmd, port string) {
	switch service {
	case "gateway":
		env := append(variables(read(m.t, m.path("etc/gateway.env"))), "GATEWAY_ENV=production")
		return harness.Command(env, "-config", m.path("etc/gateway/config.yaml")), "8080"
	case "redis-server":
		return exec.Command(service, m.path("etc/redis/redis.conf"), "--repl-diskless-sync-delay", "0"), "6379"
	case "redis-sentinel":
		return exec.Command("redis-server", m.path("etc/redis/sentinel.conf"), "--sentinel"), "26379"
	case "haproxy":
		return exec.Command(service, "-db", "-f", m.path("etc/haproxy/haproxy.cfg")), "443"
	case "prometheus":
		return exec.Command(service,
			"--config.file", m.path("etc/prometheus/prometheus.yml"),
			"--storage.tsdb.path", m.path("metrics"),
			"--web.listen-address", m.addr("9090")), "9090"
	default:
		return exec.Command(service,
			"--config.file", m.path("etc/prometheus/alertmanager.yml"),
			"--storage.path", m.path("alerts"),
			"--web.listen-address", m.addr("9093"),
			"--cluster.listen-address="), "9093"
	}
}

// start runs services until the test ends. It returns when they listen.
func (m *machine) start(services ...string) {
	m.t.Helper()
	for _, service := range services {
		cmd, port := m.command(service)
		log := &testutil.Buffer{}
		if service == "gateway" {
			log = &m.gatewayLog
		}
		cmd.Stdout = log
		cmd.Stderr = log

		if err := cmd.Start(); err != nil {
			m.t.Fatal(err)
		}
		m.running[service] = cmd
		m.t.Cleanup(func() {
			m.kill(service)
			if lines := strings.Split(log.String(), "\n"); m.t.Failed() {
				m.t.Logf("%s on %s:\n%s", service, m.address, strings.Join(lines[max(0, len(lines)-15):], "\n"))
			}
		})

		harness.WaitForServer(m.t, m.addr(port))
	}
}

// kill ends services without warning.
func (m *machine) kill(services ...string) {
	for _, service := range services {
		if cmd := m.running[service]; cmd != nil {
			_ = cmd.Process.Kill()
			_ = cmd.Wait() // killed: always an error
			delete(m.running, service)
		}
	}
}

// redis sends a command to Redis or the sentinel. It returns the response, or the error.
func (m *machine) redis(port string, command ...string) string {
	cmd := exec.Command("redis-cli", append([]string{"-h", m.address, "-p", m.ports[port]}, command...)...)
	cmd.Env = append(os.Environ(), "REDISCLI_AUTH="+m.secret("REDIS_ADMIN_PASSWORD"))
	out, _ := cmd.CombinedOutput()
	return strings.TrimSpace(string(out))
}

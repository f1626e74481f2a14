package machines

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	dataPort     = "8080"
	adminPort    = "9901"
	redisPort    = "6379"
	sentinelPort = "26379"
)

// setup is the directory that the guide copies to all machines.
type setup struct {
	t       *testing.T
	changes map[string][]string // pairs of an old and a new text, by the name of the file
	site    string              // text of site.pem
	secrets string              // text of secrets.env
}

// newSetup creates the certificate. changes has pairs of an old and a new text for the shipped files, by the name of
// the file.
func newSetup(t *testing.T, changes map[string][]string) *setup {
	t.Helper()
	certificate, key := testutil.WriteCertificate(t, t.TempDir(), domain)
	return &setup{t: t, changes: changes, site: read(t, certificate) + read(t, key)}
}

// bootServers boots the three machines for the gateways and Redis.
func bootServers(t *testing.T) (machines []*machine) {
	t.Helper()
	for _, address := range []string{"10.0.0.11", "10.0.0.12", "10.0.0.13"} {
		machines = append(machines, bootMachine(t, address, "prometheus", "prometheus-alertmanager"))
	}
	return machines
}

// copyTo copies the directory to /root of a machine.
func (s *setup) copyTo(m *machine) {
	s.t.Helper()
	files, _ := filepath.Glob(harness.Path("deploy/machines/*"))
	for _, file := range append(files, unitFile, harness.Path("deploy/prometheus/rules.yml")) {
		text := replace(s.t, read(s.t, file), s.changes[filepath.Base(file)]...)
		name := strings.TrimPrefix(file, harness.Path(".")+"/")
		write(s.t, m.path("/root/"+name), text)
	}
	write(s.t, m.path("/root/site.pem"), s.site)
	write(s.t, m.path("/root/secrets.env"), s.secrets)

	// A test without gateways needs no binary.
	if binary := os.Getenv("RELEASE_BINARY"); binary != "" {
		runScript(s.t, `cp "$1" "$2"`, binary, m.path("/root/gateway"))
	}
}

// installRedis follows the guide on the three machines until Redis runs.
func (s *setup) installRedis(machines []*machine) {
	s.t.Helper()
	for i, redis := range []string{"Start the master", "Start the replicas", "Start the replicas"} {
		s.copyTo(machines[i])
		machines[i].follow("Prepare each machine", redis)
	}
	waitForMaster(s.t, machines...) // a sentinel looks for replicas when it starts, and then only every 10 seconds
}

// secret returns the value that a variable had in secrets.env at the installation.
func (s *setup) secret(name string) string {
	_, rest, _ := strings.Cut(s.secrets, " "+name+"=")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

// commands returns the commands of these sections of the guide.
func commands(t *testing.T, sections ...string) (script string) {
	t.Helper()
	for _, section := range sections {
		script += strings.Join(harness.CommandBlocks(t, guide, section), "")
	}
	return script
}

// follow runs the commands of these sections of the guide in one shell, with the machine's own address.
func (m *machine) follow(sections ...string) {
	m.t.Helper()
	m.run(strings.ReplaceAll(commands(m.t, sections...), "ADDRESS=10.0.0.11", "ADDRESS="+m.address))
}

// redis sends a command, as it is written in a shell, to Redis or the sentinel. It returns the response, or the error.
func (m *machine) redis(port, command string) string {
	out, _ := m.try("REDISCLI_AUTH=$REDIS_ADMIN_PASSWORD redis-cli -h $ADDRESS -p " + port + " " + command)
	return out
}

// gatewayLog returns what the machine's gateway has logged in all its starts.
func (m *machine) gatewayLog() string {
	m.t.Helper()
	return m.run("journalctl --unit gateway --output cat")
}

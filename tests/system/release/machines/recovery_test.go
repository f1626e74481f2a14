package machines

import (
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// recovery follows docs/operate/leaked-secrets.md on the three machines.
type recovery struct {
	*deployment

	blocks []string // that have not run yet
	secret string   // the value of NEW
	create string   // the commands that create it
}

// Each leaked secret is replaced with the commands of the page. Then the old one is refused, and the new one works.
func TestRecoveryFromLeakedSecrets(t *testing.T) {
	t.Parallel()
	requireGuide(t)
	page := harness.Path("docs/operate/leaked-secrets.md")
	blocks := harness.CommandBlocks(t, page, "")
	forCompose := harness.CommandBlocks(t, page, "With Docker Compose") // the last section; the tests of Compose run it
	r := &recovery{
		deployment: deploy(t, "drain_delay_ms: 2000", "drain_delay_ms: 0"),
		blocks:     blocks[:len(blocks)-len(forCompose)],
	}
	first := r.machines[0]

	leaked := lastLine(r.on(first, "gateway keys add shop --admin $ADDRESS:9901"))
	r.await("the key", "8080", "/api/a", leaked, 200)
	key := lastLine(r.on(first, r.next()))
	r.await("the leaked key", "8080", "/api/a", leaked, 401)
	r.await("the new key", "8080", "/api/a", key, 200)

	r.create = r.next()
	for _, name := range []string{"PROMETHEUS_TOKEN", "ADMIN_TOKEN"} {
		r.newSecret()
		r.onAll(r.next())
		r.await("the leaked "+name, "9901", "/whoami", first.secret(name), 401)
		r.await("the new "+name, "9901", "/whoami", r.secret, 200)
	}
	for _, m := range r.machines {
		write(t, m.path("secrets.env"), m.secrets+"export ADMIN_TOKEN="+r.secret+"\n")
	}
	write(t, first.path("journal"), first.gatewayLog.String())
	review := r.on(first, strings.Replace(r.next(), "journalctl -u gateway", "cat journal", 1))
	if !regexp.MustCompile(`(?s)"action":"delete_key".*\nshop +admin`).MatchString(review) {
		t.Errorf("the changes or the keys are missing in:\n%s", review)
	}

	r.newSecret()
	for range 3 {
		r.onAll(r.next())
	}
	attacker := harness.Start(t, first.adapt("server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}\nadmin: {port: 0}\n"+
		"cluster: {bind: '127.0.0.1:0', join: ['10.0.0.11:7946'], secret_key: '"+first.secret("CLUSTER_SECRET_KEY")+"'}"))
	testutil.Eventually(t, "the leaked gossip key is rejected", func() bool { return first.gatewayLog.Line("rejected gossip") != "" })
	if got := len(attacker.Cluster().Members); got != 1 {
		t.Errorf("a node with the leaked key sees %d members", got)
	}
	attacker.Stop()

	r.newSecret()
	r.onAll(r.next())
	r.await("the key without Redis", "8080", "/api/a", key, 200)
	r.onAll(r.next())
	r.waitForRedis(r.machines...)
	r.machines[1].kill("redis-server", "redis-sentinel") // they keep the new password
	r.machines[1].start("redis-server", "redis-sentinel")
	for _, port := range []string{"6379", "26379"} {
		for password, want := range map[string]string{first.secret("REDIS_PASSWORD"): "WRONGPASS", r.secret: "OK"} {
			testutil.Eventually(t, "port "+port+" responds with "+want, func() bool { return strings.Contains(r.machines[1].redis(port, "auth", "gateway", password), want) })
		}
	}
	r.await("the key after all changes", "8080", "/api/a", key, 200)
	r.await("the leaked key after all changes", "8080", "/api/a", leaked, 401)
	if len(r.blocks) > 0 {
		t.Errorf("these commands were not run: %q", r.blocks)
	}
}

func lastLine(text string) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return lines[len(lines)-1]
}

func (r *recovery) next() (block string) {
	block = r.blocks[0]
	r.blocks = r.blocks[1:]
	return block
}

func (r *recovery) newSecret() { r.secret = lastLine(r.on(r.machines[0], r.create+"echo $NEW")) }

func (r *recovery) onAll(block string) {
	r.t.Helper()
	for _, m := range r.machines {
		r.on(m, block)
	}
}

// on runs commands and returns what they print. It does what systemctl would do.
func (r *recovery) on(m *machine, block string) (out string) {
	r.t.Helper()
	run := func(script string) {
		if out = m.run("NEW=" + r.secret + "\n" + script); strings.HasPrefix(out, failed) {
			r.t.Fatalf("%s on %s: %s", script, m.address, out)
		}
	}
	count := func() int { return strings.Count(m.gatewayLog.String(), "config loaded") }
	loaded := count()
	before, after, restarts := strings.Cut(block, "systemctl restart gateway\n")
	run(before)
	switch gateway := m.running["gateway"]; {
	case restarts:
		_ = gateway.Process.Signal(syscall.SIGTERM)
		_ = gateway.Wait() // the next commands fail if something is wrong
		m.start("gateway")
		run(after)
	case strings.Contains(block, "systemctl reload gateway"):
		_ = gateway.Process.Signal(syscall.SIGHUP)
		testutil.Eventually(r.t, m.address+" reloads", func() bool { return count() > loaded })
	}
	return out
}

// await waits until all gateways respond to a bearer token with this status.
func (r *recovery) await(what, port, path, token string, status int) {
	r.t.Helper()
	for _, m := range r.machines {
		testutil.Eventually(r.t, m.address+" responds as expected to "+what, func() bool {
			return harness.Request(r.t, "GET", "http://"+m.addr(port)+path, "", "Authorization", "Bearer "+token).Status == status
		})
	}
}

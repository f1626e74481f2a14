package machines

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// recovery follows docs/operate/leaked-secrets.md on the three machines.
type recovery struct {
	*deployment

	blocks        []string // the page's blocks of commands that have not run yet
	newSecret     string   // the value of $NEW in these commands
	secretCommand string   // the block that creates such a value
}

// Each leaked secret is replaced with the commands of the page, in the order of the page. Then the old one is refused,
// and the new one works.
func TestRecoveryFromLeakedSecrets(t *testing.T) {
	harness.RequireRelease(t)
	runIsolated(t, "the guide for leaked secrets", testRecovery)
}

func testRecovery(t *testing.T) {
	page := harness.Path("docs/operate/leaked-secrets.md")
	blocks := harness.CommandBlocks(t, page, "")
	forCompose := harness.CommandBlocks(t, page, "With Docker Compose") // the last section, which package compose runs
	cluster := &recovery{
		// Without the delay, the many restarts are faster.
		deployment: deploy(t, "drain_delay_ms: 2000", "drain_delay_ms: 0"),
		blocks:     blocks[:len(blocks)-len(forCompose)],
	}

	leakedKey, newKey := cluster.replaceAPIKey()
	cluster.replaceAdminTokens()
	cluster.reviewChanges()
	cluster.replaceGossipKey()
	cluster.replaceRedisPassword(newKey)

	// All these restarts have neither lost the new API key nor brought the leaked one back.
	cluster.waitForKeyStatus("the key after all changes", newKey, http.StatusOK)
	cluster.waitForKeyStatus("the leaked key after all changes", leakedKey, http.StatusUnauthorized)
	if len(cluster.blocks) > 0 {
		t.Errorf("these commands were not run: %q", cluster.blocks)
	}
}

// replaceAPIKey creates the key "shop", and replaces it as the section "API key" says.
func (r *recovery) replaceAPIKey() (leakedKey, newKey string) {
	first := r.machines[0]
	leakedKey = lastLine(r.runOn(first, "gateway keys add shop --admin $ADDRESS:9901"))
	r.waitForKeyStatus("the key", leakedKey, http.StatusOK)

	newKey = lastLine(r.runOn(first, r.nextBlock()))

	r.waitForKeyStatus("the leaked key", leakedKey, http.StatusUnauthorized)
	r.waitForKeyStatus("the new key", newKey, http.StatusOK)
	return leakedKey, newKey
}

// replaceAdminTokens follows the section "Admin token", which has a block for a named token and one for admin.token.
func (r *recovery) replaceAdminTokens() {
	r.secretCommand = r.nextBlock()

	for _, name := range []string{"PROMETHEUS_TOKEN", "ADMIN_TOKEN"} {
		leaked := r.secret(name)

		r.createSecret()
		r.runOnAll(r.nextBlock())

		r.waitForAdminTokenStatus("the leaked "+name, leaked, http.StatusUnauthorized)
		r.waitForAdminTokenStatus("the new "+name, r.newSecret, http.StatusOK)
	}

	// The commands that follow need the new admin token.
	for _, m := range r.machines {
		write(r.t, m.path("/root/secrets.env"), r.secrets+"export ADMIN_TOKEN="+r.newSecret+"\n")
	}
}

// reviewChanges checks that the page's commands show the deletion of the leaked API key, and list its successor.
func (r *recovery) reviewChanges() {
	review := r.runOn(r.machines[0], r.nextBlock())

	if !regexp.MustCompile(`(?s)"action":"delete_key".*\nshop +admin`).MatchString(review) {
		r.t.Errorf("the changes or the keys are missing in:\n%s", review)
	}
}

// replaceGossipKey follows the section "Gossip key". After that, a node with the leaked key cannot join.
func (r *recovery) replaceGossipKey() {
	first := r.machines[0]
	leaked := r.secret("CLUSTER_SECRET_KEY")

	r.createSecret()
	r.runOnAll(r.nextBlock()) // accept both keys
	r.runOnAll(r.nextBlock()) // switch to the new key
	r.runOnAll(r.nextBlock()) // reject the old key

	attacker := harness.Start(r.t, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
cluster:
  bind: '`+clientIP+`:0'
  join: ['10.0.0.11:7946']
  secret_key: '`+leaked+`'
`)
	testutil.Eventually(r.t, "the leaked gossip key is rejected", func() bool {
		return strings.Contains(first.gatewayLog(), "rejected gossip")
	})
	if got := len(attacker.Cluster().Members); got != 1 {
		r.t.Errorf("a node with the leaked key sees %d members, want only itself", got)
	}
	attacker.Stop()
}

// replaceRedisPassword follows the section "Redis password". The API key must work while the gateways are locked out.
func (r *recovery) replaceRedisPassword(apiKey string) {
	leaked := r.secret("REDIS_PASSWORD")

	r.createSecret()
	r.runOnAll(r.nextBlock()) // Redis and the sentinels get the new password
	r.waitForKeyStatus("the key without Redis", apiKey, http.StatusOK)

	r.runOnAll(r.nextBlock()) // the gateways get it
	r.waitForRedis(r.machines...)

	// Redis and the sentinel keep the new password over a restart.
	restarted := r.machines[1]
	restarted.run("systemctl kill --signal=KILL redis-server redis-sentinel")
	restarted.run("systemctl restart redis-server redis-sentinel")

	for _, port := range []string{redisPort, sentinelPort} {
		for password, want := range map[string]string{leaked: "WRONGPASS", r.newSecret: "OK"} {
			testutil.Eventually(r.t, "port "+port+" responds with "+want, func() bool {
				return strings.Contains(restarted.redis(port, "auth gateway "+password), want)
			})
		}
	}
}

// nextBlock takes the next block of commands from the page.
func (r *recovery) nextBlock() (block string) {
	block = r.blocks[0]
	r.blocks = r.blocks[1:]
	return block
}

// createSecret gives $NEW another random value.
func (r *recovery) createSecret() {
	r.newSecret = lastLine(r.runOn(r.machines[0], r.secretCommand+"echo $NEW"))
}

// runOnAll runs commands on one machine after the other.
func (r *recovery) runOnAll(block string) {
	r.t.Helper()
	for _, m := range r.machines {
		r.runOn(m, block)
	}
}

// runOn runs commands with $NEW, and returns what they print.
func (r *recovery) runOn(m *machine, block string) string {
	r.t.Helper()
	return m.run("NEW=" + r.newSecret + "\n" + block)
}

// waitForKeyStatus waits until the data ports of all gateways respond to an API key with this status.
func (r *recovery) waitForKeyStatus(what, key string, want int) {
	r.t.Helper()
	for _, m := range r.machines {
		url := "http://" + m.addr(dataPort) + "/api/a"
		testutil.Eventually(r.t, m.address+" responds as expected to "+what, func() bool {
			return harness.Request(r.t, "GET", url, "", "Authorization", "Bearer "+key).Status == want
		})
	}
}

// waitForAdminTokenStatus waits until the admin ports of all gateways respond to a token with this status.
func (r *recovery) waitForAdminTokenStatus(what, token string, want int) {
	r.t.Helper()
	for _, m := range r.machines {
		url := "http://" + m.addr(adminPort) + "/whoami"
		testutil.Eventually(r.t, m.address+" responds as expected to "+what, func() bool {
			return harness.Request(r.t, "GET", url, "", "Authorization", "Bearer "+token).Status == want
		})
	}
}

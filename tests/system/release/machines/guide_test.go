package machines

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var guide = harness.Path("docs/operate/systemd.md")

const (
	domain = "api.example.com"
	quota  = 180
)

// deployment is the running setup of the guide.
type deployment struct {
	*setup
	machines []*machine
	upstream *upstream
	monitor  *machine        // runs Prometheus and Alertmanager, after startMonitoring
	alerts   testutil.Buffer // a line for each message of Alertmanager: the path and the body
}

// TestThreeMachines follows the guide. A user's quota must hold when the machine of the Redis master loses power, and
// when the other two machines lose it as well.
func TestThreeMachines(t *testing.T) {
	harness.RequireRelease(t)
	runIsolated(t, "the guide for three machines", testThreeMachines)
}

func testThreeMachines(t *testing.T) {
	cluster := deploy(t, "quota: 10000, per: day", harness.QuotasAtNoon("quota: 180, per: month"))
	cluster.startMonitoring()
	cluster.checkLoadBalancers()
	cluster.checkMonitoring()

	// On a busy machine, the sentinels may have changed the roles already.
	master, replicas := waitForMaster(t, cluster.machines...)
	second := replicas[0]
	third := replicas[1]

	// Ann uses some of her quota, on all three machines.
	const beforeFailover = 12 // arbitrary: four on each
	for i := range beforeFailover {
		cluster.checkStatus(cluster.machines[i%3], "ann", http.StatusOK)
	}
	for _, replica := range replicas {
		testutil.Eventually(t, "the replica has the quota", func() bool {
			return strings.Contains(replica.redis(redisPort, "keys '*daily*'"), "ann")
		})
	}

	// The master's machine fails. Until there is a new master, a gateway admits its local share of the quota.
	earlierAlerts := len(cluster.alerts.String())
	master.cutPower()
	failedAt := time.Now()

	const duringFailover = 3 // arbitrary, within that share
	for range duringFailover {
		cluster.checkStatus(third, "ann", http.StatusOK)
	}

	waitForMaster(t, replicas...)
	cluster.waitForRedis(replicas...)
	t.Logf("the gateways use the new master after %s", time.Since(failedAt))

	// Ann uses up the rest. A gateway may report its requests of the outage only after that, so they can be extra.
	admitted := beforeFailover + duringFailover
	for admitted < 2*quota && cluster.get(third, "ann").Status == http.StatusOK { // the bound only ends the loop
		admitted++
	}
	if admitted < quota || admitted > quota+duringFailover {
		t.Errorf("%d requests were admitted, want the quota of %d", admitted, quota)
	}
	t.Logf("%d requests were admitted with a quota of %d", admitted, quota)

	// The failure of the machine has paged somebody.
	firing := regexp.MustCompile(
		`/pager .*"status":"firing","labels":{"alertname":"GatewayDown","instance":"` + master.addr(adminPort))
	testutil.Eventually(t, "the pager receives GatewayDown", func() bool {
		return firing.MatchString(cluster.alerts.String()[earlierAlerts:])
	})

	// Everything that knows Ann's usage crashes, so only the files of Redis still have it. The ACL logs are lost too.
	checkNothingDenied(t, replicas...)
	for _, survivor := range replicas {
		survivor.cutPower()
	}
	for _, survivor := range replicas {
		survivor.boot()
	}

	// Without a replica, min-replicas-to-write refuses the script, and a gateway admits its share of a quota that it
	// does not know.
	testutil.Eventually(t, "the master has a replica again", func() bool {
		both := second.redis(redisPort, "info replication") + third.redis(redisPort, "info replication")
		return strings.Contains(both, "min_slaves_good_slaves:1")
	})
	cluster.waitForRedis(replicas...)
	// Bob still has quota, so his 200 shows that requests get through before Ann's is checked.
	testutil.Eventually(t, "HAProxy uses the gateways again", func() bool {
		return cluster.get(third, "bob").Status == http.StatusOK
	})

	// Her quota is still used up.
	cluster.checkStatus(third, "ann", http.StatusTooManyRequests)
	checkNothingDenied(t, replicas...)
}

// checkNothingDenied checks that the ACL rules of the guide have allowed all commands since the machines have booted.
func checkNothingDenied(t *testing.T, machines ...*machine) {
	t.Helper()
	for _, m := range machines {
		if denied := m.redis(redisPort, "acl log") + m.redis(sentinelPort, "acl log"); denied != "" {
			t.Errorf("Redis or the sentinel on %s has denied something:\n%s", m.address, denied)
		}
	}
}

// deploy follows the guide, and returns when the three machines form a cluster. Each user has a quota named daily.
// config has pairs of an old and a new text in config.yaml.
func deploy(t *testing.T, config ...string) *deployment {
	t.Helper()

	// Each line has an old and a new text, for a busy machine.
	changes := map[string][]string{
		"config.yaml": {
			"timeout_ms: 50", "timeout_ms: 1000",
			"rps: 100,", "rps: 1000,",
			"auth_required: true", "auth_required: true\n    timeout_ms: 60000",
		},
		"haproxy.cfg": {"timeout check 5s", "timeout check 60s"},
		"redis.conf":  {"min-replicas-max-lag 3", "min-replicas-max-lag 60"},
	}
	changes["config.yaml"] = append(changes["config.yaml"], config...)

	cluster := &deployment{
		setup:    newSetup(t, changes),
		machines: bootServers(t),
		upstream: &upstream{served: map[string]int{}},
	}
	serve(t, "9000", cluster.upstream)

	first := cluster.machines[0]
	cluster.copyTo(first)
	first.follow("Create the secrets")
	cluster.secrets = read(t, first.path("/root/secrets.env"))

	cluster.installRedis(cluster.machines)
	for _, m := range cluster.machines {
		m.follow("Start the gateways")
	}
	cluster.waitUntilComplete()
	return cluster
}

// waitUntilComplete waits until the guide's check of the cluster succeeds on all machines.
func (d *deployment) waitUntilComplete() {
	d.t.Helper()
	check := commands(d.t, "Check the cluster")

	for _, m := range d.machines {
		condition := m.address + " sees three gateways with Redis, two replicas and three sentinels"
		testutil.Eventually(d.t, condition, func() bool {
			out, _ := m.try(check)
			return strings.Count(out, `"mode": "redis"`) == 3 &&
				strings.Contains(out, "status=ok") &&
				strings.Contains(out, "slaves=2,sentinels=3")
		})
	}
}

// startMonitoring follows the guide on the fourth machine, with shorter intervals. The test receives the alerts.
func (d *deployment) startMonitoring() {
	d.t.Helper()
	receiver := serve(d.t, "80", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		_, _ = io.WriteString(&d.alerts, r.URL.Path+" "+strings.TrimSpace(string(body))+"\n")
	}))
	d.changes["alertmanager.yml"] = []string{
		"https://alerts.example.com", receiver,
		"group_wait: 10s", "group_wait: 0s\n  group_interval: 1s",
	}
	d.changes["rules.yml"] = []string{"for: 30s", "for: 0s"}

	// Prometheus also gets the variant with TLS, as a second job.
	withTLS := regexp.MustCompile("(?s)```yaml\nscrape_configs:\n(.*?)```").FindStringSubmatch(read(d.t, guide))[1]
	withTLS = replace(d.t, withTLS,
		"job_name: gateway", "job_name: tls",
		domain+"}", domain+", ca_file: /etc/prometheus/site.pem}")
	d.changes["prometheus.yml"] = []string{
		"interval: 5s", "interval: 1s",
		"scrape_configs:\n", "scrape_configs:\n" + withTLS,
	}

	d.monitor = bootMachine(d.t, "10.0.0.20", "haproxy", "redis-server", "redis-sentinel")
	d.copyTo(d.monitor)
	d.monitor.run("install -m 644 site.pem /etc/prometheus")
	d.monitor.follow("Prometheus and alerts")
	harness.WaitForServer(d.t, d.monitor.addr("9090"))
}

// waitForMaster waits until the Redis of one machine is the master of all others.
func waitForMaster(t *testing.T, machines ...*machine) (master *machine, replicas []*machine) {
	t.Helper()
	i := -1
	testutil.Eventually(t, "one Redis is the master of the others", func() bool {
		i = slices.IndexFunc(machines, func(m *machine) bool {
			return strings.Count(m.redis(redisPort, "info replication"), "state=online") == len(machines)-1
		})
		return i >= 0
	})
	return machines[i], slices.Concat(machines[:i], machines[i+1:])
}

// checkLoadBalancers checks that through each HAProxy, the upstream gets the client's address and scheme but no forged
// header, that port 80 redirects to HTTPS, and that the data port has no /metrics.
func (d *deployment) checkLoadBalancers() {
	d.t.Helper()

	for _, machine := range d.machines {
		var resp harness.Response
		testutil.Eventually(d.t, "HAProxy on "+machine.address+" forwards requests", func() bool {
			resp = d.get(machine, "bob")
			return resp.Status == http.StatusOK
		})

		// The upstream echoes the headers that it has received.
		for _, want := range []string{`"X-Real-Ip":["` + clientIP + `"]`, `"X-Forwarded-Proto":["https"]`} {
			if !strings.Contains(resp.Body, want) {
				d.t.Errorf("the upstream receives %s, want %s", resp.Body, want)
			}
		}
		if strings.Contains(resp.Body, "forged") {
			d.t.Errorf("the upstream receives %s, want no forged header", resp.Body)
		}

		redirect := harness.Request(d.t, "GET", "http://"+machine.addr("80")+"/api/a", "")
		if got := redirect.Header.Get("Location"); !strings.HasPrefix(got, "https://") {
			d.t.Errorf("port 80 redirects to %q, want https", got)
		}

		metrics := harness.Request(d.t, "GET", "http://"+machine.addr(dataPort)+"/metrics", "")
		if metrics.Status != http.StatusNotFound {
			d.t.Errorf("/metrics on the data port has status %d, want 404", metrics.Status)
		}
	}
}

// checkMonitoring checks that Prometheus scrapes all gateways with a read-only token, and that alerts reach the pager.
func (d *deployment) checkMonitoring() {
	d.t.Helper()
	monitor := d.monitor

	// The start time shows that each HAProxy leads to another gateway.
	const query = `count(count_values by (job) ("start", process_start_time_seconds)` +
		` and on (job) (sum by (job) (up) == 3))`
	queryURL := "http://" + monitor.addr("9090") + "/api/v1/query?query=" + url.QueryEscape(query)
	testutil.Eventually(d.t, "Prometheus scrapes three gateways, with and without TLS", func() bool {
		return strings.Contains(harness.Request(d.t, "GET", queryURL, "").Body, `,"6"]`) // 3 start times in 2 jobs
	})

	purge := harness.Request(d.t, "POST", "http://"+d.machines[0].addr(adminPort)+"/cache/purge", `{"all": true}`,
		"Authorization", "Bearer "+d.secret("PROMETHEUS_TOKEN"))
	if purge.Status != http.StatusForbidden {
		d.t.Errorf("a change with the token of Prometheus has status %d, want 403", purge.Status)
	}

	testutil.Eventually(d.t, "the pager receives the test alert", func() bool {
		_, _ = monitor.try(commands(d.t, "Send a test alert")) // it fails until Alertmanager listens
		return d.alerts.Line("/pager", "GatewayTest") != ""
	})
}

// waitForRedis waits until the gateways on these machines keep their limits in Redis.
func (d *deployment) waitForRedis(machines ...*machine) {
	d.t.Helper()

	for _, machine := range machines {
		gateway := "http://" + machine.addr(dataPort)
		testutil.Eventually(d.t, "the gateway on "+machine.address+" uses the current master", func() bool {
			// A gateway notices a failed master only when it has requests. Each user has a quota, so this one is new.
			newUser := time.Now().Format("150405.000000")
			harness.Request(d.t, "GET", gateway+"/api/a", "", "Authorization", "Bearer "+d.token(newUser))

			var ready harness.Ready
			harness.Request(d.t, "GET", gateway+"/ready", "").JSON(d.t, &ready)
			return ready.Limits == "redis"
		})
	}
}

// token returns a JWT of a user that the gateways accept.
func (s *setup) token(user string) string {
	claims := map[string]any{"iss": "api-gateway", "sub": user, "exp": time.Now().Add(time.Hour).Unix()}
	return harness.SignToken(s.t, "HS256", s.secret("JWT_SECRET"), claims)
}

// clientTLS returns the configuration of a client that trusts site.pem.
func (s *setup) clientTLS() *tls.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(s.site))
	return &tls.Config{RootCAs: roots, ServerName: domain}
}

// checkStatus sends a request of a user to the HAProxy of a machine, and ends the test if it gets another status.
func (d *deployment) checkStatus(m *machine, user string, want int) {
	d.t.Helper()
	if resp := d.get(m, user); resp.Status != want {
		d.t.Fatalf("%s gets status %d from %s, want %d: %s", user, resp.Status, m.address, want, resp.Body)
	}
}

// get sends a request of a user from clientIP to the HAProxy of a machine. It has two headers with the value "forged",
// which must not reach the upstream.
func (d *deployment) get(m *machine, user string) harness.Response {
	d.t.Helper()
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: d.clientTLS()}

	req, err := http.NewRequestWithContext(d.t.Context(), "GET", "https://"+m.addr("443")+"/api/a", nil)
	if err != nil {
		d.t.Fatal(err)
	}
	req.Header = http.Header{
		"Authorization":    {"Bearer " + d.token(user)},
		"X-Forwarded-Host": {"forged"},
		"X-Original-Url":   {"/forged"},
	}

	resp, err := transport.RoundTrip(req)
	if err != nil {
		d.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		d.t.Fatal(err)
	}
	return harness.Response{Status: resp.StatusCode, Header: resp.Header, Body: string(body)}
}

// The users in Redis have the documented ACL rules, which other tests keep complete and minimal.
func TestRedisUsersHaveDocumentedRights(t *testing.T) {
	t.Parallel()
	page := read(t, harness.Path("docs/operate/redis.md"))

	for _, file := range []string{"redis.conf", "sentinel.conf"} {
		// The gateway's user is the last line of the file.
		shipped := read(t, harness.Path("deploy/machines/"+file))
		_, rights, _ := strings.Cut(shipped, "user gateway on >${REDIS_PASSWORD} ")
		if rights == "" {
			t.Errorf("%s has no rights for the user gateway", file)
			continue
		}

		// The page must have exactly these rights: after the password in a command, or between backticks.
		documented := regexp.MustCompile("(PASSWORD |`)" + regexp.QuoteMeta(strings.TrimSpace(rights)) + "[`\n]")
		if !documented.MatchString(page) {
			t.Errorf("%s has the rights %q, which differ from those in docs/operate/redis.md", file, rights)
		}
	}
}

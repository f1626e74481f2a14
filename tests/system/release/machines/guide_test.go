package machines

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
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
	domain   = "api.example.com"
	clientIP = "127.0.0.99" // not a trusted proxy
	quota    = 180          // small enough to be exact. Without Redis, each gateway admits a third of 5 %: 3
)

// deployment is the running setup of the guide.
type deployment struct {
	t        *testing.T
	machines []*machine
	monitor  *machine        // runs Prometheus and Alertmanager
	alerts   testutil.Buffer // a line for each message of Alertmanager: the path and the body
}

// TestThreeMachines follows the guide with the real programs. A user's quota must hold when the machine of the Redis
// master fails, and when the gateways and Redis on the other two machines crash as well.
func TestThreeMachines(t *testing.T) {
	t.Parallel()
	requireGuide(t)

	cluster := deploy(t)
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
			return strings.Contains(replica.redis(redisPort, "keys", "*daily*"), "ann")
		})
	}

	// The master's machine fails. Until there is a new master, a gateway admits its local share of the quota.
	earlierAlerts := len(cluster.alerts.String()) // Prometheus has started before the gateways
	master.kill("haproxy", "gateway", "redis-server", "redis-sentinel")
	failedAt := time.Now()

	const duringFailover = 3 // that share: 5 % of 180, divided by three gateways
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

	// Everything that knows Ann's usage crashes, so only the files of Redis still have it.
	for _, survivor := range replicas {
		survivor.kill("gateway", "redis-server")
	}
	for _, survivor := range replicas {
		survivor.start("redis-server", "gateway")
	}

	// Without a replica, min-replicas-to-write refuses the script, and a gateway admits its share of a quota that it
	// does not know.
	testutil.Eventually(t, "the master has a replica again", func() bool {
		both := second.redis(redisPort, "info", "replication") + third.redis(redisPort, "info", "replication")
		return strings.Contains(both, "min_slaves_good_slaves:1")
	})
	cluster.waitForRedis(replicas...)
	// Bob still has quota, so his 200 shows that requests get through before Ann's is checked.
	testutil.Eventually(t, "HAProxy uses the gateways again", func() bool {
		return cluster.get(third, "bob").Status == http.StatusOK
	})

	// Her quota is still used up.
	cluster.checkStatus(third, "ann", http.StatusTooManyRequests)

	// The ACL rules of the guide have allowed all of this.
	denied := second.redis(redisPort, "acl", "log") +
		third.redis(redisPort, "acl", "log") +
		third.redis(sentinelPort, "acl", "log")
	if denied != "" {
		t.Errorf("Redis or the sentinel has denied something:\n%s", denied)
	}
}

// requireGuide skips the test if a program that the guide uses is not installed.
func requireGuide(t *testing.T) {
	t.Helper()
	require(t, "the guide for three machines",
		"haproxy", "redis-server", "redis-cli", "prometheus", "prometheus-alertmanager", "amtool",
		"envsubst", "openssl", "curl")
}

// deploy follows the guide, and returns when the three machines form a cluster. Each user has a quota named daily,
// which it changes to 180 a month. config has pairs of an old and a new text in config.yaml.
func deploy(t *testing.T, config ...string) *deployment {
	t.Helper()

	cluster := &deployment{t: t}
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		_, _ = io.WriteString(&cluster.alerts, r.URL.Path+" "+strings.TrimSpace(string(body))+"\n")
	}))
	t.Cleanup(receiver.Close)

	// Each line has an old and a new text: for a busy machine, a short test and a user without root privileges.
	changes := map[string][]string{
		"config.yaml": {
			"http://10.0.0.30:9000", harness.StartUpstream(t).URL,
			"timeout_ms: 50", "timeout_ms: 1000",
			"quota: 10000, per: day", harness.QuotasAtNoon("quota: 180, per: month"),
			"rps: 100,", "rps: 1000,",
			"auth_required: true", "auth_required: true\n    timeout_ms: 60000",
		},
		"haproxy.cfg": {
			"user haproxy", "nbthread 1",
			"group haproxy", "maxconn 100",
			"timeout check 5s", "timeout check 60s",
		},
		"redis.conf": {"min-replicas-max-lag 3", "min-replicas-max-lag 60"},
		"rules.yml":  {"for: 30s", "for: 0s"},
		"alertmanager.yml": {
			"https://alerts.example.com", receiver.URL,
			"group_wait: 10s", "group_wait: 0s\n  group_interval: 1s",
		},
	}
	changes["config.yaml"] = append(changes["config.yaml"], config...)
	setup := newSetup(t, changes)

	// Prometheus also gets the variant with TLS, as a second job.
	withTLS := regexp.MustCompile("(?s)```yaml\nscrape_configs:\n(.*?)```").FindStringSubmatch(read(t, guide))[1]
	withTLS = replace(t, withTLS,
		"job_name: gateway", "job_name: tls",
		domain+"}", domain+", ca_file: "+setup.certificate+"}")
	changes["prometheus.yml"] = []string{
		"interval: 5s", "interval: 1s",
		"scrape_configs:\n", "scrape_configs:\n" + withTLS,
	}

	cluster.monitor = setup.newMachine(1)
	cluster.monitor.mustFollow("Create the secrets", "Prometheus and alerts")
	setup.secrets = read(t, cluster.monitor.path("secrets.env"))
	cluster.monitor.start("prometheus-alertmanager", "prometheus")

	cluster.machines = setup.installMachines()
	for _, service := range []string{"redis-sentinel", "gateway", "haproxy"} {
		for _, m := range cluster.machines {
			m.start(service)
		}
	}

	for _, m := range cluster.machines {
		condition := m.address + " sees three gateways with Redis, two replicas and three sentinels"
		testutil.Eventually(t, condition, func() bool {
			out := m.follow("Check the cluster")
			return strings.Count(out, `"mode": "redis"`) == 3 &&
				strings.Contains(out, "status=ok") &&
				strings.Contains(out, "slaves=2,sentinels=3")
		})
	}
	return cluster
}

// installMachines follows the guide on the three machines, and starts only Redis.
func (s *setup) installMachines() (machines []*machine) {
	s.t.Helper()
	for i, redis := range []string{"Start the master", "Start the replicas", "Start the replicas"} {
		m := s.newMachine(i + 1)
		m.mustFollow("Prepare each machine", redis, "Start the gateways")
		m.start("redis-server")
		machines = append(machines, m)
	}
	waitForMaster(s.t, machines...) // a sentinel looks for replicas when it starts, and then only every 10 seconds
	return machines
}

// waitForMaster waits until the Redis of one machine is the master of all others.
func waitForMaster(t *testing.T, machines ...*machine) (master *machine, replicas []*machine) {
	t.Helper()
	i := -1
	testutil.Eventually(t, "one Redis is the master of the others", func() bool {
		i = slices.IndexFunc(machines, func(m *machine) bool {
			return strings.Count(m.redis(redisPort, "info", "replication"), "state=online") == len(machines)-1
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

	purge := harness.Request(d.t, "POST", "http://"+monitor.addr(adminPort)+"/cache/purge", `{"all": true}`,
		"Authorization", "Bearer "+monitor.secret("PROMETHEUS_TOKEN"))
	if purge.Status != http.StatusForbidden {
		d.t.Errorf("a change with the token of Prometheus has status %d, want 403", purge.Status)
	}

	testutil.Eventually(d.t, "the pager receives the test alert", func() bool {
		monitor.follow("Send a test alert")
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
			harness.Request(d.t, "GET", gateway+"/api/a", "", "Authorization", machine.bearer(newUser))

			var ready harness.Ready
			harness.Request(d.t, "GET", gateway+"/ready", "").JSON(d.t, &ready)
			return ready.Limits == "redis"
		})
	}
}

// bearer returns the Authorization header of a user, with a JWT that the gateways accept.
func (s *setup) bearer(user string) string {
	claims := map[string]any{"iss": "api-gateway", "sub": user, "exp": time.Now().Add(time.Hour).Unix()}
	return "Bearer " + harness.SignToken(s.t, "HS256", s.secret("JWT_SECRET"), claims)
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
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(m.site))
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(clientIP)}}
	transport := &http.Transport{
		DisableKeepAlives: true,
		DialContext:       dialer.DialContext,
		TLSClientConfig:   &tls.Config{RootCAs: roots, ServerName: domain},
	}

	req, err := http.NewRequestWithContext(d.t.Context(), "GET", "https://"+m.addr("443")+"/api/a", nil)
	if err != nil {
		d.t.Fatal(err)
	}
	req.Header = http.Header{
		"Authorization":    {m.bearer(user)},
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

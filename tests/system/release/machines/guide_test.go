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
	domain = "api.example.com"
	client = "127.0.0.99" // not a trusted proxy
	quota  = 180          // small enough to be exact. Without Redis, each gateway admits a third of 5 %: 3
)

// deployment is the running setup of the guide.
type deployment struct {
	t        *testing.T
	machines []*machine
	monitor  *machine
	alerts   testutil.Buffer // a line for each message of Alertmanager: the path and the body
}

// TestThreeMachines follows the guide with the real programs. Then the machine of the master fails, and finally all
// machines.
func TestThreeMachines(t *testing.T) {
	t.Parallel()
	requireGuide(t)
	d := deploy(t)
	d.checkLoadBalancers()
	d.checkMonitoring()

	// On a busy machine, the sentinels may have changed the roles already.
	master, replicas := waitForMaster(t, d.machines...)
	second := replicas[0]
	third := replicas[1]
	for i := range 12 {
		d.expect(200, d.machines[i%3], "ann")
	}
	for _, m := range replicas {
		testutil.Eventually(t, "the replica has the quota", func() bool { return strings.Contains(m.redis("6379", "keys", "*daily*"), "ann") })
	}

	earlierAlerts := len(d.alerts.String()) // Prometheus has started before the gateways
	master.kill("haproxy", "gateway", "redis-server", "redis-sentinel")
	failedAt := time.Now()
	const duringFailover = 3
	for range duringFailover {
		d.expect(200, third, "ann")
	}
	waitForMaster(t, replicas...)
	d.waitForRedis(replicas...)
	t.Logf("the gateways use the new master after %s", time.Since(failedAt))
	admitted := 12 + duringFailover
	for admitted < 2*quota && d.get(third, "ann").Status == 200 {
		admitted++
	}
	// A gateway may report its requests of the outage after the other one has used the rest of the quota.
	if admitted < quota || admitted > quota+duringFailover {
		t.Errorf("%d requests were admitted, want the quota of %d", admitted, quota)
	}
	t.Logf("%d requests were admitted with a quota of %d", admitted, quota)
	firing := regexp.MustCompile(`/pager .*"status":"firing","labels":{"alertname":"GatewayDown","instance":"` + master.addr("9901"))
	testutil.Eventually(t, "the pager receives GatewayDown", func() bool {
		return firing.MatchString(d.alerts.String()[earlierAlerts:])
	})

	for _, m := range replicas {
		m.kill("gateway", "redis-server")
	}
	for _, m := range replicas {
		m.start("redis-server", "gateway")
	}
	// Until then, min-replicas-to-write refuses the script, and a gateway admits its share of a quota that it does not
	// know.
	testutil.Eventually(t, "the master has a replica again", func() bool {
		both := second.redis("6379", "info", "replication") + third.redis("6379", "info", "replication")
		return strings.Contains(both, "min_slaves_good_slaves:1")
	})
	d.waitForRedis(replicas...)
	testutil.Eventually(t, "HAProxy uses the gateways again", func() bool { return d.get(third, "bob").Status == 200 })
	d.expect(429, third, "ann")
	if denied := second.redis("6379", "acl", "log") + third.redis("6379", "acl", "log") + third.redis("26379", "acl", "log"); denied != "" {
		t.Errorf("Redis or the sentinel has denied something:\n%s", denied)
	}
}

func requireGuide(t *testing.T) {
	t.Helper()
	require(t, "the guide for three machines",
		"haproxy", "redis-server", "redis-cli", "prometheus", "prometheus-alertmanager", "amtool", "envsubst", "openssl", "curl")
}

// deploy follows the guide. config has pairs of an old and a new text in config.yaml.
func deploy(t *testing.T, config ...string) *deployment {
	t.Helper()
	d := &deployment{t: t}
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		_, _ = io.WriteString(&d.alerts, r.URL.Path+" "+strings.TrimSpace(string(body))+"\n")
	}))
	t.Cleanup(receiver.Close)
	changes := map[string][]string{ // for a busy machine, a short test and a user without root privileges
		"config.yaml": {
			"http://10.0.0.30:9000", harness.StartUpstream(t).URL, "timeout_ms: 50", "timeout_ms: 1000",
			"quota: 10000, per: day", harness.QuotasAtNoon("quota: 180, per: month"), "rps: 100,", "rps: 1000,",
			"auth_required: true", "auth_required: true\n    timeout_ms: 60000",
		},
		"haproxy.cfg":      {"user haproxy", "nbthread 1", "group haproxy", "maxconn 100", "timeout check 5s", "timeout check 60s"},
		"redis.conf":       {"min-replicas-max-lag 3", "min-replicas-max-lag 60"},
		"rules.yml":        {"for: 30s", "for: 0s"},
		"alertmanager.yml": {"https://alerts.example.com", receiver.URL, "group_wait: 10s", "group_wait: 0s\n  group_interval: 1s"},
	}
	changes["config.yaml"] = append(changes["config.yaml"], config...)
	s := newSetup(t, changes)
	// Prometheus also gets the variant with TLS, as a second job.
	withTLS := regexp.MustCompile("(?s)```yaml\nscrape_configs:\n(.*?)```").FindStringSubmatch(read(t, guide))[1]
	withTLS = replace(t, withTLS, "job_name: gateway", "job_name: tls", domain+"}", domain+", ca_file: "+s.certificate+"}")
	changes["prometheus.yml"] = []string{"interval: 5s", "interval: 1s", "scrape_configs:\n", "scrape_configs:\n" + withTLS}

	d.monitor = s.newMachine(1)
	d.monitor.mustFollow("Create the secrets", "Prometheus and alerts")
	s.secrets = read(t, d.monitor.path("secrets.env"))
	d.monitor.start("prometheus-alertmanager", "prometheus")
	d.machines = s.installMachines()
	for _, service := range []string{"redis-sentinel", "gateway", "haproxy"} {
		for _, m := range d.machines {
			m.start(service)
		}
	}
	for _, m := range d.machines {
		testutil.Eventually(t, m.address+" sees three gateways with Redis, two replicas and three sentinels", func() bool {
			out := m.follow("Check the cluster")
			return strings.Count(out, `"mode": "redis"`) == 3 && strings.Contains(out, "status=ok") && strings.Contains(out, "slaves=2,sentinels=3")
		})
	}
	return d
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
			return strings.Count(m.redis("6379", "info", "replication"), "state=online") == len(machines)-1
		})
		return i >= 0
	})
	return machines[i], slices.Concat(machines[:i], machines[i+1:])
}

// checkLoadBalancers checks what an upstream learns through each HAProxy, and what clients cannot reach.
func (d *deployment) checkLoadBalancers() {
	d.t.Helper()
	for _, m := range d.machines {
		var resp harness.Response
		testutil.Eventually(d.t, "HAProxy on "+m.address+" forwards requests", func() bool {
			resp = d.get(m, "bob")
			return resp.Status == 200
		})
		if !strings.Contains(resp.Body, `"X-Real-Ip":["`+client+`"]`) || !strings.Contains(resp.Body, `"X-Forwarded-Proto":["https"]`) ||
			strings.Contains(resp.Body, "forged") {
			d.t.Errorf("the upstream receives %s, want the address of the client, https and no forged header", resp.Body)
		}
		if got := harness.Request(d.t, "GET", "http://"+m.addr("80")+"/api/a", "").Header.Get("Location"); !strings.HasPrefix(got, "https://") {
			d.t.Errorf("port 80 redirects to %q, want https", got)
		}
		if got := harness.Request(d.t, "GET", "http://"+m.addr("8080")+"/metrics", "").Status; got != 404 {
			d.t.Errorf("/metrics on the data port has status %d, want 404", got)
		}
	}
}

func (d *deployment) checkMonitoring() {
	d.t.Helper()
	m := d.monitor
	// The start time shows that each HAProxy leads to another gateway.
	const query = `count(count_values by (job) ("start", process_start_time_seconds) and on (job) (sum by (job) (up) == 3))`
	testutil.Eventually(d.t, "Prometheus scrapes three gateways, with and without TLS", func() bool {
		return strings.Contains(harness.Request(d.t, "GET", "http://"+m.addr("9090")+"/api/v1/query?query="+url.QueryEscape(query), "").Body, `,"6"]`)
	})
	purge := harness.Request(d.t, "POST", "http://"+m.addr("9901")+"/cache/purge", `{"all": true}`, "Authorization", "Bearer "+m.secret("PROMETHEUS_TOKEN"))
	if purge.Status != 403 {
		d.t.Errorf("a change with the token of Prometheus has status %d, want 403", purge.Status)
	}
	testutil.Eventually(d.t, "the pager receives the test alert", func() bool {
		m.follow("Send a test alert")
		return d.alerts.Line("/pager", "GatewayTest") != ""
	})
}

func (d *deployment) waitForRedis(machines ...*machine) {
	d.t.Helper()
	for _, m := range machines {
		testutil.Eventually(d.t, "the gateway on "+m.address+" uses the current master", func() bool {
			// A gateway notices a failed master only when it has requests. Each user has a quota, so this one is new.
			harness.Request(d.t, "GET", "http://"+m.addr("8080")+"/api/a", "", "Authorization", m.bearer(time.Now().Format("150405.000000")))
			var ready harness.Ready
			harness.Request(d.t, "GET", "http://"+m.addr("8080")+"/ready", "").JSON(d.t, &ready)
			return ready.Limits == "redis"
		})
	}
}

func (s *setup) bearer(user string) string {
	claims := map[string]any{"iss": "api-gateway", "sub": user, "exp": time.Now().Add(time.Hour).Unix()}
	return "Bearer " + harness.SignToken(s.t, "HS256", s.secret("JWT_SECRET"), claims)
}

func (d *deployment) expect(status int, m *machine, user string) {
	d.t.Helper()
	if resp := d.get(m, user); resp.Status != status {
		d.t.Fatalf("%s gets status %d from %s, want %d: %s", user, resp.Status, m.address, status, resp.Body)
	}
}

// get sends a request of a user to the HAProxy of a machine.
func (d *deployment) get(m *machine, user string) harness.Response {
	d.t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(m.site))
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(client)}}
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
		_, rights, _ := strings.Cut(read(t, harness.Path("deploy/machines/"+file)), "user gateway on >${REDIS_PASSWORD} ")
		if !regexp.MustCompile("(PASSWORD |`)"+regexp.QuoteMeta(strings.TrimSpace(rights))+"[`\n]").MatchString(page) || rights == "" {
			t.Errorf("%s has the rights %q, which differ from those in docs/operate/redis.md", file, rights)
		}
	}
}

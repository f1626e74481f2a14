package harness

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Secret signs the tokens of [Config]. It is strong enough for production.
const Secret = "a-secret-that-only-the-tests-use-0123456"

// Config is the configuration of a node. Sections has what the test is about, as a user would write it. The other
// fields connect the node to its surroundings. Empty fields have a default that suits tests.
type Config struct {
	Port         int    // of the data port; 0: a free one
	AdminPort    int    // 0: a free one, if Port is 0 too
	Server       string // more keys of the server section, which replace the default `drain_delay_ms: 0`
	Token        string // of the admin port; empty: the port is read-only
	Secret       string // signs JWTs; empty: Secret
	JWT          string // keys of the jwt section, instead of the secret
	Redis        string // address; empty: limits are local
	RedisTimeout int    // in ms; 0: a second, so that a busy machine does not switch to local limits
	RedisMore    string // more keys of the redis section, as in `db: 1`
	Bind         string // gossip address; empty: a cluster of one
	Advertise    string // gossip address that other nodes use, if it is not Bind
	Join         string // gossip addresses of other nodes, separated by commas
	NoClusterKey bool   // leaves gossip unencrypted
	Otel         string // address of a trace collector, which receives every trace
	Upstream     string // URL that ${UPSTREAM} stands for in Sections
	Sections     string // routes and any further sections, as in the file
}

// WithFreePorts returns c with a data port and an admin port that are known in advance and survive a restart.
func (c Config) WithFreePorts(tb testing.TB) Config {
	tb.Helper()
	ports := testutil.Ports(tb, 2)
	c.Port = ports[0]
	c.AdminPort = ports[1]
	return c
}

// YAML returns the text of the configuration file. Besides the fields, it puts /metrics on the admin port, sets the
// cluster key "one-key-for-all-nodes", and keeps quotas from resetting (see [QuotasAtNoon]). All other settings have
// the defaults of production.
func (c Config) YAML() string {
	var b strings.Builder
	add := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }

	server := cmp.Or(c.Server, "drain_delay_ms: 0")
	if !strings.Contains(server, "builtin:") {
		server = "builtin: {metrics: admin}, " + server // see Node.MetricsPage
	}
	add(`server: {host: "127.0.0.1", port: %d, %s}`, c.Port, server)
	add(`admin: {host: "127.0.0.1", port: %d, token: %q}`, c.AdminPort, c.Token)
	add(`jwt: {%s}`, cmp.Or(c.JWT, fmt.Sprintf("secret: %q", cmp.Or(c.Secret, Secret))))

	if c.Redis != "" {
		add(`redis: {addrs: [%q], timeout_ms: %d, %s}`, c.Redis, cmp.Or(c.RedisTimeout, 1000), c.RedisMore)
	}

	key := `secret_key: "one-key-for-all-nodes"`
	if c.NoClusterKey {
		key = ""
	}
	add(`cluster: {bind: %q, advertise: %q, join: ["%s"], %s}`,
		c.Bind, c.Advertise, strings.ReplaceAll(c.Join, ",", `", "`), key)

	if c.Otel != "" {
		add(`otel: {endpoint: %q, sample_ratio: 1}`, c.Otel)
	}

	sections := strings.TrimSpace(c.Sections)
	if c.Upstream != "" {
		sections = strings.ReplaceAll(sections, "${UPSTREAM}", c.Upstream)
	}
	add(`%s`, sections)
	return QuotasAtNoon(b.String())
}

var (
	zoneAtNoon = fmt.Sprintf("Etc/GMT%+d", time.Now().UTC().Hour()-12)
	quotaKey   = regexp.MustCompile(`\bquota: (\d+|unlimited), [^}]*`)
)

// QuotasAtNoon gives each quota without a time zone one in which the tests have begun at about noon. So no day, week or
// month ends during a test.
func QuotasAtNoon(config string) string {
	return quotaKey.ReplaceAllStringFunc(config, func(keys string) string {
		if strings.Contains(keys, "time_zone:") {
			return keys
		}
		return strings.Replace(keys, ",", ", time_zone: "+zoneAtNoon+",", 1)
	})
}

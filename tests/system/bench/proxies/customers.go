//go:build linux

package main

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

const (
	sellingGuide  = "docs/guides/sell-an-api.md"
	nameSelling   = "gateway, selling an API"
	nameNotStrict = "gateway, selling an API with `strict: false`"
	adminToken    = "an-admin-token-that-only-benchmarks-use"
)

// customerScenarios returns the scenario that compares the file of sellingGuide with plain proxying. Each customer has
// a stored API key, and sends about one request per second.
func customerScenarios(tb testing.TB, env *benchenv.Env) []scenario {
	config := sellingConfig(tb)
	notStrict := strings.ReplaceAll(config, "{name: ", "{strict: false, name: ")
	apis := map[string]*paidAPI{
		nameSelling:   startPaidAPI(tb, env, "default", config),
		nameNotStrict: startPaidAPI(tb, env, "not-strict", notStrict),
	}

	customers := manyUsers
	if *quick {
		customers = 100
	}
	for _, api := range apis {
		for i := range customers {
			api.addCustomer(fmt.Sprint("customer-", i))
		}
	}

	measure := func(p proxy) []float64 {
		path := "/route/0/orders"
		keys := apis[nameSelling].keys // the plain proxy only forwards them

		api, isSelling := apis[p.name]
		if isSelling {
			path = "/api/orders"
			keys = api.keys
		}

		var request []byte
		load := benchenv.Load{
			Addrs:    []string{p.Addr},
			Rate:     constantRate(),
			Duration: 5 * duration(),
			Request: func(int) []byte {
				key := keys[rand.N(len(keys))]
				request = fmt.Appendf(request[:0], "GET %s HTTP/1.1\r\nHost: a\r\nX-API-Key: %s\r\n\r\n", path, key)
				return request
			},
		}

		// With write-behind, only a load that is already running causes all the work of its requests.
		warmUp := load.Run(tb)
		values, requests := measureWithRedis(tb, env, p.Proxy, load)

		if isSelling {
			api.checkBilled(warmUp.Requests + requests)
		}
		return values
	}

	return []scenario{{
		name:    "5,000 customers",
		metrics: metricsWithRedis,
		proxies: slices.Concat(
			startBareGateway(env, nil, "http://"+env.Upstream),
			[]proxy{
				{name: nameSelling, Proxy: apis[nameSelling].gateway},
				{name: nameNotStrict, Proxy: apis[nameNotStrict].gateway},
			},
		),
		rounds:  3,
		measure: measure,
	}}
}

// paidAPI is a gateway that runs the file of sellingGuide.
type paidAPI struct {
	tb        testing.TB
	gateway   *benchenv.Proxy
	adminAddr string
	keys      []string // one for each customer
	served    int      // requests so far
}

// sellingConfig returns the file of sellingGuide.
func sellingConfig(tb testing.TB) string {
	guide, err := os.ReadFile(sellingGuide)
	if err != nil {
		tb.Fatal(err)
	}
	block := regexp.MustCompile("(?s)```yaml.*?\n(.*?)```").FindSubmatch(guide)
	if block == nil {
		tb.Fatalf("%s has no YAML block", sellingGuide)
	}
	config := strings.Replace(string(block[1]), " history_days: 400,", "", 1) // make bench-history measures that
	return harness.QuotasAtNoon(config)
}

// startPaidAPI starts a gateway whose keys in Redis begin with name.
func startPaidAPI(tb testing.TB, env *benchenv.Env, name, config string) *paidAPI {
	config = strings.Replace(config, "redis: {", "redis: {key_prefix: "+name+", ", 1)
	file := env.File("sell-an-api-"+name+".yaml", config)

	ports := testutil.Ports(tb, 2)
	api := &paidAPI{tb: tb, adminAddr: testutil.Loopback(ports[1])}
	api.gateway = env.StartProxy(testutil.Loopback(ports[0]),
		"env",
		"GATEWAY_HOST=127.0.0.1",
		fmt.Sprint("PORT=", ports[0]),
		fmt.Sprint("ADMIN_PORT=", ports[1]),
		"ADMIN_TOKEN="+adminToken,
		"CLUSTER_SECRET_KEY="+harness.Secret,
		"REDIS_ADDR="+env.Redis.Addr,
		"PUBLIC_UPSTREAM=http://"+env.Upstream,
		env.Build("./cmd/gateway"), "-config", file,
	)

	harness.WaitForServer(tb, api.adminAddr)
	testutil.Eventually(tb, "the gateway has loaded the API keys", func() bool {
		return api.admin(http.MethodGet, "/keys", "").Status == http.StatusOK
	})
	return api
}

func (a *paidAPI) admin(method, path, body string) harness.Response {
	return harness.Request(a.tb, method, "http://"+a.adminAddr+path, body, "Authorization", "Bearer "+adminToken)
}

// addCustomer adds an API key with the plan pro.
func (a *paidAPI) addCustomer(name string) {
	claims := fmt.Sprintf(`{"org": %q, "plan": "pro"}`, name)
	a.keys = append(a.keys, benchenv.AddAPIKey(a.tb, a.adminAddr, adminToken, name, claims))
}

// checkBilled fails unless the bills grow by this number of requests. A gateway that does not count would be cheaper.
func (a *paidAPI) checkBilled(requests int) {
	a.served += requests

	testutil.Eventually(a.tb, fmt.Sprintf("the bills add up to %d requests", a.served), func() bool {
		var usage struct{ Callers []struct{ Used int } }
		a.admin(http.MethodGet, "/limits/calls/usage?top=all", "").JSON(a.tb, &usage)

		billed := 0
		for _, caller := range usage.Callers {
			billed += caller.Used
		}
		return billed == a.served
	})
}

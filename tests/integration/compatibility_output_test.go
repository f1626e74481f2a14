package integration

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/admin"
	"github.com/go-api-gateway-pro/gateway/node/admin/explain"
	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/server/acme"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// sampleConfig has a route for each feature that adds response headers. It has no Redis, and its limit takes a day to
// refill, so the responses do not depend on the speed of the machine.
const sampleConfig = `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0, token: "` + sampleSecret + `-admin"}
jwt: {secret: "` + sampleSecret + `"}
cors: {allow_origins: ["https://app.example.com"], allow_credentials: true}
routes:
  - {path: /limited, respond: {}, rate_limit: {name: daily, key_by: ip, rate: 1, per: day}}
  - {path: /grpc, upstream: "h2c://127.0.0.1:2", rate_limit: {name: daily, key_by: ip, rate: 1, per: day}}
  - {path: /private, respond: {}, methods: [GET], auth_required: true}
  - {path: /moved, redirect: {to: /limited}}
  - {path: /cached, upstream: %[1]q, cache: true}
  - {path: /compressed, upstream: %[1]q, compress: true}
`

const sampleSecret = "5f0c9a7e31d84b62a0e7c4f19b3d6e28"

// addResponseHeaders adds the headers in the responses of a running node, in Go's canonical spelling.
func (n names) addResponseHeaders(t *testing.T) {
	t.Helper()
	// The upstream sends only headers that the gateway also sets on its own errors, so it contributes no names.
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain")
		w.Header().Set("Cache-Control", "max-age=3600")
		fmt.Fprint(w, strings.Repeat("compressible ", 200))
	})
	node := harness.Start(t, fmt.Sprintf(sampleConfig, upstream.URL))

	// Only a response from the cache has Age and Content-Range.
	testutil.Eventually(t, "the response is stored", func() bool {
		before := upstream.Count()
		node.Get("/cached")
		return upstream.Count() == before
	})

	const origin = "https://app.example.com"
	framing := []string{"Connection", "Content-Length", "Date", "Transfer-Encoding"} // every HTTP server sends these
	for _, request := range []struct {
		method, path string
		headers      []string
		status       int
	}{
		{method: "GET", path: "/limited", headers: []string{"Origin", origin}, status: 200},
		{method: "GET", path: "/limited", status: 429},
		// a 429, in gRPC's headers
		{method: "POST", path: "/grpc", headers: []string{"Content-Type", "application/grpc-web"}, status: 200},
		{
			method:  "OPTIONS",
			path:    "/limited",
			headers: []string{"Origin", origin, "Access-Control-Request-Method", "PUT"},
			status:  204,
		},
		{method: "GET", path: "/private", headers: []string{"Accept", "text/html"}, status: 401},
		{method: "PUT", path: "/private", status: 405},
		{method: "GET", path: "/moved", status: 308},
		{method: "GET", path: "/cached", headers: []string{"Range", "bytes=0-9"}, status: 206},
		{method: "GET", path: "/compressed", headers: []string{"Accept-Encoding", "gzip"}, status: 200},
		{method: "GET", path: "/health", status: 200},
	} {
		resp := harness.Request(t, request.method, node.URL(request.path), "", request.headers...)
		if resp.Status != request.status {
			t.Fatalf("%v: got status %d and %s", request, resp.Status, resp.Body)
		}

		for name := range resp.Header {
			if !slices.Contains(framing, name) {
				n.addf("header %s", name)
			}
		}
	}
}

// jsonSample is one run of a command with --json.
type jsonSample struct {
	command string
	args    []string
	node    *harness.Node // the node that the command calls; nil: the node without Redis

	// goType is a value of the type that the command prints. It is needed if the output omits empty fields, because one
	// run would not show them all. If only one field of the output has that type, typedField names the field.
	goType     any
	typedField string
}

// addJSONOutput runs every command that has --json, and adds the fields of its output. If a command prints a response
// of the admin API unchanged, it adds the endpoint instead, whose fields are in the list already. It must run after
// [names.addCommand].
func (n names) addJSONOutput(t *testing.T) {
	t.Helper()
	const backend = "127.0.0.1:1" // it gets no requests
	text := fmt.Sprintf(sampleConfig, "http://"+backend)
	standalone := harness.Start(t, text)
	standalone.Get("/limited") // so that there is something to reset

	withRedis := harness.Start(t, text+fmt.Sprintf(`
  - {path: /metered, respond: {}, rate_limit: {name: calls, key_by: ip, quota: 10, per: month}}
  - path: /billed
    respond: {}
    auth_required: true
    rate_limit: {name: billed, key_by: user, quota: 10, per: month, history_days: 7}
redis: {addrs: [%q], timeout_ms: 1000}
`, harness.StartRedis(t).Addr))

	ca := startTrustingCA(t)
	withACME := harness.Start(t, strings.Replace(text, "server: {", fmt.Sprintf(
		"server: {tls: {acme: {domains: [%s], directory_url: %q, ca_file: %q}}, ",
		recordedDomain, ca.directoryURL, ca.caFile), 1))
	nodetest.WaitForLog(t, withACME, "certificate loaded")

	writeSample := func(content string) string {
		path := filepath.Join(t.TempDir(), "sample.yaml")
		writeFile(t, path, content)
		return path
	}
	valid := writeSample(text)
	invalid := writeSample("server: {port: none}") // its error has all the optional fields
	tests := writeSample(`[{request: "GET /private", status: 401}]`)

	// The order matters: the changes come before the commands that list them.
	samples := []jsonSample{
		{command: "version"},
		{command: "schema"},
		{command: "check", args: []string{invalid}},
		{command: "diff", args: []string{valid, invalid}},
		{command: "diff", args: []string{valid, withRedis.File}, goType: config.Difference{}},
		{command: "route", args: []string{"GET", "/limited", "-c", valid}, goType: explain.Result{}},
		{command: "test", args: []string{tests, "-c", valid}, goType: []explain.Outcome{}, typedField: "tests"},
		{command: "token", args: []string{"ann", "-c", valid}},
		{command: "admins generate", args: []string{"ann"}},
		{command: "keys generate", args: []string{"shop"}},
		{command: "keys add", args: []string{"shop"}},
		{command: "keys update", args: []string{"shop", "--scope", "read"}},
		{command: "keys rotate", args: []string{"shop"}},
		{command: "keys list", goType: admin.KeyPage{}},
		{command: "keys delete", args: []string{"shop"}},
		{command: "limits list", goType: []status.Limit{}},
		{command: "limits show", args: []string{"daily", "127.0.0.1"}},
		{command: "limits reset", args: []string{"daily", "127.0.0.1"}},
		{command: "limits usage", args: []string{"calls"}, node: withRedis},
		{command: "limits history", args: []string{"billed"}, node: withRedis},
		{command: "limits set", args: []string{"daily", "127.0.0.1", "5", "--for", "1h"}},
		{command: "limits overrides"},
		{command: "limits unset", args: []string{"daily", "127.0.0.1"}},
		{command: "blocks add", args: []string{"--user", "ann", "--for", "1h"}},
		{command: "blocks list"},
		{command: "blocks delete", args: []string{"--user", "ann"}},
		{command: "breakers open", args: []string{backend}},
		{command: "breakers close", args: []string{backend}},
		{command: "breakers auto", args: []string{backend}},
		{command: "breakers list", goType: status.View{}.Breakers},
		{command: "cache purge", args: []string{"--all"}},
		{command: "certificates list", node: withACME, goType: []acme.Status{}},
		{command: "certificates renew", args: []string{recordedDomain}, node: withACME, goType: acme.Status{}},
		{command: "revoke", args: []string{"--user", "ann"}},
		{command: "revocations list"},
		{command: "revocations delete", args: []string{"--user", "ann"}},
		{command: "status"},
		{command: "refusals"},
		{command: "events", goType: status.View{}.Events},
		{command: "audit", goType: status.View{}.Changes},
		{command: "config"},
		{command: "whoami"},
	}

	for _, command := range captures(`(?m)^command gateway (.+) --json$`, strings.Join(n.sorted(), "\n")) {
		if !slices.ContainsFunc(samples, func(sample jsonSample) bool { return sample.command == command }) {
			t.Errorf("gateway %s has --json, so it needs a sample in addJSONOutput", command)
		}
	}

	for _, sample := range samples {
		sample.node = cmp.Or(sample.node, standalone)
		n.addSample(t, sample)
	}
}

// addSample runs one command and adds what it prints.
func (n names) addSample(t *testing.T, sample jsonSample) {
	t.Helper()
	recorder := startAdminRecorder(t, sample.node)
	env := []string{"GATEWAY_ADMIN=" + recorder.url, "ADMIN_TOKEN=" + sampleSecret + "-admin"}
	args := slices.Concat(strings.Fields(sample.command), sample.args, []string{"--json"})

	// The exit code does not matter, because some commands print their result and fail. A command prints nothing while
	// Redis is too slow, and an empty list would match any Go type, so it is repeated in both cases.
	var output string
	testutil.Eventually(t, "gateway "+sample.command+" prints a result", func() bool {
		result := harness.Run(t, env, args...)
		if result.Stdout == "" {
			t.Logf("gateway %s: %s", sample.command, result.Stderr)
			return false
		}
		output = compactJSON(result.Stdout)
		return sample.goType == nil || (output != "[]" && output != "null")
	})

	prefix := "json gateway " + sample.command + ": "
	endpoint, response := recorder.last()
	switch {
	case sample.typedField != "":
		fields := parseObject(t, output)
		typed, _ := json.Marshal(fields[sample.typedField]) // cannot fail, because it was decoded from JSON
		n.addGoType(t, prefix+sample.typedField+".", sample.goType, string(typed))
		fields[sample.typedField] = nil
		n.addFields(prefix, fields)
	case sample.goType != nil:
		n.addGoType(t, prefix, sample.goType, output)
	case endpoint != "":
		if output != compactJSON(response) {
			t.Errorf("gateway %s printed %s, want the response of %s: %s", sample.command, output, endpoint, response)
		}
		n.addf("%sthe response of %s", prefix, endpoint)
	case output == compactJSON(config.Schema):
		n.addf("%sthe JSON Schema of the configuration", prefix)
	default:
		n.addFields(prefix, parseObject(t, output))
	}
}

// addFields adds the paths of all fields in a JSON object. A list adds nothing to the path.
func (n names) addFields(prefix string, fields object) {
	for name := range fields {
		n.addf("%s%s", prefix, name)
		n.addFields(prefix+name+".", fields.child(name))
		for _, element := range fields.list(name) {
			n.addFields(prefix+name+".", element)
		}
	}
}

// addGoType adds the JSON fields of the type of value, after checking that output has no other fields.
func (n names) addGoType(t *testing.T, prefix string, value any, output string) {
	t.Helper()
	goType := reflect.TypeOf(value)
	decoder := json.NewDecoder(strings.NewReader(output))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(reflect.New(goType).Interface()); err != nil {
		t.Errorf("%q is not a %s: %v", prefix, goType, err)
	}
	n.addStructFields(prefix, goType)
}

// addStructFields adds the paths of all fields that encoding/json can write for a type. A list adds nothing to the
// path, and a map adds a star.
func (n names) addStructFields(prefix string, goType reflect.Type) {
	switch goType.Kind() {
	case reflect.Pointer, reflect.Slice:
		n.addStructFields(prefix, goType.Elem())
	case reflect.Map:
		n.addStructFields(prefix+"*.", goType.Elem())
	case reflect.Struct:
		for field := range goType.Fields() {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			switch {
			case field.Anonymous && name == "":
				n.addStructFields(prefix, field.Type)
			case field.IsExported() && name != "-":
				path := prefix + cmp.Or(name, field.Name)
				n.addf("%s", path)
				n.addStructFields(path+".", field.Type)
			}
		}
	}
}

// compactJSON removes the indentation. It returns "" if text is not JSON.
func compactJSON(text string) string {
	var compact bytes.Buffer
	if err := json.Compact(&compact, []byte(text)); err != nil {
		return ""
	}
	return compact.String()
}

// adminRecorder is a proxy in front of an admin port that remembers the last response.
type adminRecorder struct {
	url string

	mu       sync.Mutex
	endpoint string // as in the OpenAPI document, such as "GET /limits/{name}"
	response string
}

// startAdminRecorder starts a recorder in front of the admin port of a node.
func startAdminRecorder(t *testing.T, node *harness.Node) *adminRecorder {
	t.Helper()
	recorder := &adminRecorder{}
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: node.Admin})
	proxy.Transport = &http.Transport{DisableKeepAlives: true}
	proxy.ModifyResponse = func(resp *http.Response) error {
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		resp.Body = io.NopCloser(bytes.NewReader(body))

		recorder.mu.Lock()
		defer recorder.mu.Unlock()
		recorder.endpoint = resp.Request.Method + " " + resp.Request.Pattern
		recorder.response = string(body)
		return err
	}

	// The paths of an OpenAPI document are valid patterns, so the mux finds the one that a request belongs to.
	mux := http.NewServeMux()
	for path := range parseObject(t, readFile(t, "../../node/admin/openapi.json")).child("paths") {
		mux.Handle(path, proxy)
	}
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)

	recorder.url = server.URL
	return recorder
}

// last returns the last call. endpoint is empty if there was none.
func (r *adminRecorder) last() (endpoint, response string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.endpoint, r.response
}

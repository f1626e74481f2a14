//go:build linux

package chaos

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

const adminToken = "a-secret-for-the-chaos-tests-0123456789"

// workload is what the client has created. Each key, token and page is used for one change, and a key or an
// exception also for its deletion, so the expected state never depends on the order of two changes. Only a [race]
// changes a key twice.
type workload struct {
	client   harness.Client
	upstream string
	edited   sync.Map // the paths of the pages that have version 1 instead of 0

	serial     int     // the last number in a subject
	probes     []probe // what is observed
	keys       []string
	exceptions []exception

	callers []*caller // of the limits
}

// probe is the request that observes a subject.
type probe struct {
	subject, path, credential string
	address                   string // of the client; random if it is empty
}

// startUpstream serves cacheable pages whose body is their version, and endless streams at /permits.
func (c *cluster) startUpstream() {
	upstream := harness.StartUpstream(c.t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/permits" {
			streamForever(w, r)
			return
		}
		w.Header().Set("Cache-Control", "public, max-age=86400")
		_, isEdited := c.edited.Load(r.URL.Path)
		fmt.Fprint(w, map[bool]int{true: 1}[isEdited])
	})
	c.upstream = upstream.URL
	c.client = harness.Client{Timeout: patience, Transport: &http.Transport{}}
}

// sections is the configuration that all nodes share. No token of /quota or /rate is refilled during a test.
var sections = fmt.Sprintf(`
log: {access: "off"}
routes:
  - path: /private
    auth_required: true
    respond: {body: "0"}

  # No probe uses up this rate. The responses show the caller's number.
  - path: /override
    auth_required: true
    respond: {}
    rate_limit: {name: override, key_by: user, rps: 1000}

  - path: /pages/*
    upstream: ${UPSTREAM}
    cache: {stale_if_error_s: 1}

  # For races. Each of these routes needs one field of a new key.
  - path: /scope
    auth_required: true
    require: {scope: write}
    respond: {body: "0"}
  - path: /team
    auth_required: true
    require: {claims: {team: a}}
    respond: {body: "0"}
  - path: /role
    auth_required: true
    require: {claims: {role: a}}
    respond: {body: "0"}

  # A route for each kind of limit. The rate has leases. The quota is strict; package accuracy tests write-behind
  # under faults.
  - path: /quota
    respond: {body: "0"}
    rate_limit: {name: quota, key_by: "header:X-Caller", quota: %[1]d, per: day}
  - path: /rate
    respond: {body: "0"}
    rate_limit: {name: rate, key_by: "header:X-Caller", rate: 1, per: day, strict: false, burst: %[1]d}
  - path: /permits
    upstream: ${UPSTREAM}
    rate_limit: {name: permits, key_by: "header:X-Caller", concurrency: %[2]d}
`, tokens, permits)

// send returns the status and the body of the response, or 0 if there is none.
func (c *cluster) send(method, url, credential, body string) (int, string) {
	response := c.sendFrom("", method, url, credential, body)
	return response.Status, response.Body
}

// sendFrom sends a request for a client with this address or, if it is empty, with a random one.
func (c *cluster) sendFrom(address, method, url, credential, body string) harness.Response {
	// Many failed attempts from one address would get a 429, which hides whether a key is valid.
	random := fmt.Sprintf("10.0.%d.%d", rand.IntN(256), rand.IntN(256))
	headers := []string{"X-Forwarded-For", cmp.Or(address, random)}
	if credential != "" {
		headers = append(headers, "Authorization", "Bearer "+credential)
	}
	response, _ := c.client.Send(c.t.Context(), method, "http://"+url, body, headers...)
	return response
}

// administer sends a request such as "POST /keys" to the admin port, and records the change with the status.
func (c *cluster) administer(m *machine, change event, request, body string) (isAcknowledged bool, response string) {
	method, path, _ := strings.Cut(request, " ")
	change.actor = m.name
	change.status, response = c.send(method, m.admin+path, adminToken, body)
	c.record(change)
	isAcknowledged = change.status == 200 || change.status == 201
	if !isAcknowledged && response != "" {
		fmt.Fprintln(c.history, "  #", strings.Join(strings.Fields(response), " "))
	}
	if change.status == 400 || change.status == 401 {
		c.t.Fatalf("the gateway does not understand %s: %s", request, response)
	}
	return isAcknowledged, response
}

// newSubject returns a name that no change has used yet, such as "key-3".
func (c *cluster) newSubject(kind string) string {
	c.serial++
	return fmt.Sprint(kind, "-", c.serial)
}

// The following changes report whether they were acknowledged as durable.

// addKey adds a new API key, and observes it from now on.
func (c *cluster) addKey(m *machine) bool {
	name := c.newSubject("key")
	body := fmt.Sprintf(`{"name": %q}`, name)
	ok, response := c.administer(m, event{action: "add", subject: name}, "POST /keys", body)
	if ok {
		var created struct{ Key string }
		c.must(json.Unmarshal([]byte(response), &created))
		c.probes = append(c.probes, probe{subject: name, path: "/private", credential: created.Key})
		c.keys = append(c.keys, name)
	}
	return ok
}

// deleteKey deletes the oldest key. The newest key stays, so that there is always a valid one to observe.
func (c *cluster) deleteKey(m *machine) bool {
	if len(c.keys) < 2 {
		return false
	}
	name := c.keys[0]
	c.keys = c.keys[1:]
	ok, _ := c.administer(m, event{action: "delete", subject: name}, "DELETE /keys/"+name, "")
	return ok
}

// revoke signs a new JWT, revokes it, and observes it from now on.
func (c *cluster) revoke(m *machine) bool {
	id := c.newSubject("token")
	expiry := time.Now().Add(12 * time.Hour).Unix()
	claims := map[string]any{"iss": "api-gateway", "sub": "ann", "jti": id, "iat": time.Now().Unix(), "exp": expiry}
	p := probe{subject: id, path: "/private", credential: harness.SignToken(c.t, "HS256", harness.Secret, claims)}
	if status, response := c.send("GET", m.addr+p.path, p.credential, ""); status == 401 {
		c.t.Fatalf("%s refuses a token that was never revoked: %s", m.name, response)
	}
	c.probes = append(c.probes, p)

	body := fmt.Sprintf(`{"jti": %q, "exp": %d}`, id, expiry)
	ok, _ := c.administer(m, event{action: "revoke", subject: id}, "POST /auth/revocations", body)
	return ok
}

// purge lets the nodes store a new page, edits it at the upstream, and purges it.
func (c *cluster) purge(m *machine) bool {
	name := c.newSubject("page")
	path := "/pages/" + name
	c.probes = append(c.probes, probe{subject: name, path: path})
	c.observe()
	c.edited.Store(path, true)

	body := fmt.Sprintf(`{"path": %q}`, path)
	ok, _ := c.administer(m, event{action: "purge", subject: name, version: 1}, "POST /cache/purge", body)
	return ok
}

// accessChanges returns the changes to keys, tokens, blocks and overrides. One that is listed twice is drawn twice as
// often.
func (c *cluster) accessChanges() []func(*machine) bool {
	return []func(*machine) bool{
		c.addKey, c.addKey, c.deleteKey, c.deleteKey, c.revoke, c.revoke,
		c.blockUser, c.blockAddress, c.override, c.deleteException, c.deleteException,
	}
}

// insist makes the changes on a node, and repeats each one until it is acknowledged.
func (c *cluster) insist(m *machine, changes ...func(*machine) bool) {
	c.t.Helper()
	for _, change := range changes {
		c.await(m.name+" acknowledges a change", func() bool { return change(m) })
	}
}

// observe records what the running nodes answer for all subjects.
func (c *cluster) observe() {
	for _, m := range c.nodes {
		if m.process == nil || m.paused {
			continue
		}
		if m.process.HasExited() {
			c.t.FailNow() // the cleanup names the process
		}
		see := func(p probe) {
			response := c.sendFrom(p.address, "GET", m.addr+p.path, p.credential, "")
			// The version of an error is 0.
			version, _ := strconv.Atoi(cmp.Or(response.Header.Get("X-RateLimit-Limit"), response.Body))
			c.record(event{
				actor:   m.name,
				action:  "sees",
				subject: p.subject,
				status:  response.Status,
				version: version,
			})
		}
		see(probe{subject: "ready", path: "/ready"})
		for _, p := range c.probes {
			see(p)
		}
	}
}

// observeUntilReady observes the first answers of a node that starts.
func (c *cluster) observeUntilReady(m *machine) {
	c.t.Helper()
	c.await(m.name+" is ready", func() bool {
		status, _ := c.send("GET", m.addr+"/ready", "", "")
		c.observe()
		return status == 200
	})
}

// settle waits for the running nodes to converge, and ends the test if a rule is broken. No link may be cut.
func (c *cluster) settle() {
	harness.Poll(patience, pollInterval, func() bool {
		c.observe()
		return len(c.checker.differences()) == 0 || len(c.checker.violations) > 0
	})
	if len(c.checker.violations) == 0 {
		c.record(event{actor: "test", action: "settled"})
	}
	if len(c.checker.violations) > 0 {
		c.t.FailNow()
	}
}

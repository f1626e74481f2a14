//go:build linux

package chaos

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"time"
)

// secret signs the tokens, and is the admin token.
const secret = "a-secret-for-the-chaos-tests-0123456789"

// workload is what the client has created. Each key, token and page is used for one change, and a key also for its
// deletion, so the expected state never depends on the order of two changes.
type workload struct {
	client   *http.Client
	upstream string
	edited   sync.Map // the paths of the pages that have version 1 instead of 0

	serial int     // the last number in a subject or of a push
	probes []probe // what is observed
	keys   []string
}

// probe is the request that observes a subject.
type probe struct{ subject, path, credential string }

func (c *cluster) startUpstream() {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "public, max-age=86400")
		_, isEdited := c.edited.Load(r.URL.Path)
		fmt.Fprint(w, map[bool]int{true: 1}[isEdited])
	}))
	c.t.Cleanup(server.Close)
	c.upstream, c.client = server.URL, server.Client()
	c.client.Timeout = patience
}

// sharedConfig returns the sections that a push replaces. The image has version 0.
func (c *cluster) sharedConfig(version int) string {
	return fmt.Sprintf(`jwt: {secret: %q, issuer: chaos}
routes:
  - {path: /version, respond: {body: "%d"}}
  - {path: /private, auth_required: true, respond: {body: "0"}}
  - {path: "/pages/*", upstream: %q, cache: {stale_if_error_s: 1}}
`, secret, version, c.upstream)
}

// send returns the status and the body of the response, or 0 if there is none.
func (c *cluster) send(method, url, credential, body string) (int, string) {
	request, err := http.NewRequest(method, "http://"+url, strings.NewReader(body))
	c.must(err)
	// Many failed attempts from one address would get a 429, which hides whether a key is valid.
	request.Header.Set("X-Forwarded-For", fmt.Sprintf("10.0.%d.%d", rand.IntN(256), rand.IntN(256)))
	if credential != "" {
		request.Header.Set("Authorization", "Bearer "+credential)
	}
	response, err := c.client.Do(request)
	if err != nil {
		return 0, ""
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, ""
	}
	return response.StatusCode, string(text)
}

// administer sends a request such as "POST /keys" to the admin port, and records the change with the status.
func (c *cluster) administer(m *machine, change event, request, body string) (isAcknowledged bool, response string) {
	method, path, _ := strings.Cut(request, " ")
	change.actor = m.name
	change.status, response = c.send(method, m.admin+path, secret, body)
	c.record(change)
	if isAcknowledged = change.status == 200 || change.status == 201; !isAcknowledged && response != "" {
		fmt.Fprintln(c.history, "  #", strings.Join(strings.Fields(response), " "))
	}
	if change.status == 400 || change.status == 401 {
		c.t.Fatalf("the gateway does not understand %s: %s", request, response)
	}
	return isAcknowledged, response
}

func (c *cluster) newSubject(kind string) string {
	c.serial++
	return fmt.Sprint(kind, "-", c.serial)
}

// The following changes report whether they were acknowledged as durable.

func (c *cluster) addKey(m *machine) bool {
	name := c.newSubject("key")
	ok, response := c.administer(m, event{action: "add", subject: name}, "POST /keys", fmt.Sprintf(`{"name": %q}`, name))
	if ok {
		var created struct{ Key string }
		c.must(json.Unmarshal([]byte(response), &created))
		c.probes, c.keys = append(c.probes, probe{name, "/private", created.Key}), append(c.keys, name)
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

func (c *cluster) revoke(m *machine) bool {
	id, expiry := c.newSubject("token"), time.Now().Add(12*time.Hour).Unix()
	encode := base64.RawURLEncoding.EncodeToString
	token := encode([]byte(`{"alg":"HS256","typ":"JWT"}`)) + "." +
		encode(fmt.Appendf(nil, `{"iss":"chaos","sub":"ann","jti":%q,"iat":%d,"exp":%d}`, id, time.Now().Unix(), expiry))
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(token))
	p := probe{id, "/private", token + "." + encode(mac.Sum(nil))}
	if status, response := c.send("GET", m.addr+p.path, p.credential, ""); status == 401 {
		c.t.Fatalf("%s refuses a token that was never revoked: %s", m.name, response)
	}
	c.probes = append(c.probes, p)
	ok, _ := c.administer(m, event{action: "revoke", subject: id}, "POST /auth/revocations", fmt.Sprintf(`{"jti": %q, "exp": %d}`, id, expiry))
	return ok
}

// purge lets the nodes store a new page, edits it at the upstream, and purges it.
func (c *cluster) purge(m *machine) bool {
	name := c.newSubject("page")
	path := "/pages/" + name
	c.probes = append(c.probes, probe{name, path, ""})
	c.observe()
	c.edited.Store(path, true)
	ok, _ := c.administer(m, event{action: "purge", subject: name, version: 1}, "POST /cache/purge", fmt.Sprintf(`{"path": %q}`, path))
	return ok
}

func (c *cluster) push(m *machine) bool { return c.pushWith(m, "") }

func (c *cluster) pushInMinority(m *machine) bool { return c.pushWith(m, "?allow_minority") }

func (c *cluster) pushWith(m *machine, query string) bool {
	c.serial++
	change := event{action: "push", subject: "config", version: c.serial}
	ok, _ := c.administer(m, change, "POST /cluster/config"+query, c.sharedConfig(c.serial))
	return ok
}

// insist repeats each change until it is acknowledged.
func (c *cluster) insist(m *machine, changes ...func(*machine) bool) {
	c.t.Helper()
	for _, change := range changes {
		c.await(m.name+" acknowledges a change", func() bool { return change(m) })
	}
}

// observe records what the running nodes answer for all subjects. The configuration counts once a node is ready.
func (c *cluster) observe() {
	for _, m := range c.nodes {
		if m.process == nil || m.paused {
			continue
		}
		if m.hasExited() {
			c.t.FailNow() // the cleanup names the process
		}
		see := func(p probe) {
			status, body := c.send("GET", m.addr+p.path, p.credential, "")
			version, _ := strconv.Atoi(body) // 0 for an error
			c.record(event{m.name, "sees", p.subject, status, version})
		}
		if status, _ := c.send("GET", m.addr+"/ready", "", ""); status == 200 {
			see(probe{"config", "/version", ""})
		} else {
			c.record(event{m.name, "sees", "config", status, 0})
		}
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
	poll(func() bool {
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

package integration

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// These tests give the current build what each release has sent to its peers and left in Redis. If one fails, the
// build cannot share a cluster with that release. See "Formats" in CONTRIBUTING.md.

// recordingFile is named after the next release. The files of earlier releases never change.
const recordingFile = "testdata/formats/1.0.json"

var record = flag.Bool("record", false, "let TestRecordFormats write "+recordingFile)

// recordedAt replaces the present in these tests, so that no recorded entry expires.
var recordedAt = time.Date(2027, 1, 15, 12, 0, 0, 0, time.UTC)

// Nothing listens on these backends. One fails, and an administrator has stopped the other.
const failedBackend, stoppedBackend = "127.0.0.1:1", "127.0.0.1:2"

// recording is what one node has sent and stored during makeChanges.
type recording struct {
	Secrets map[string]string `json:"secrets"` // of API keys that exist nowhere else

	Name     string   `json:"name"`
	Meta     string   `json:"meta"`
	Messages [][]byte `json:"messages"` // the changes, as they were made
	Sync     [][]byte `json:"sync"`     // anti-entropy: the full state, a pull and pages

	Strings    map[string]string            `json:"strings"`
	Hashes     map[string]map[string][]byte `json:"hashes"`
	SortedSets map[string][]redis.Z         `json:"sorted_sets"`
}

// startFormatsNode starts a node whose clock shows a time after recordedAt.
func startFormatsNode(t *testing.T, redisAddr, upstream string, after time.Duration) *harness.Node {
	t.Helper()
	config := harness.Config{
		Redis: redisAddr,
		Token: "a-token-for-the-admin-port",
		Bind:  "127.0.0.1:0",
		Routes: []string{
			`path: /private, auth_required: true, respond: {}`,
			`path: /limited, rate_limit: {name: calls, concurrency: 1}, upstream: "` + upstream + `"`,
			`path: /failed, upstream: "http://` + failedBackend + `"`,
			`path: /stopped, upstream: "http://` + stoppedBackend + `"`,
			`path: "/items/*", cache: {ttl_s: 600}, upstream: "` + upstream + `"`,
		},
	}

	clock := testutil.NewRunningClock()
	clock.Set(recordedAt.Add(-time.Hour)) // a node ignores purges from before its start
	n := harness.StartWithClock(t, config.YAML(), clock.Now)
	n.Token = config.Token

	testutil.Eventually(t, "the node is ready", func() bool { return n.Get("/ready").Status == 200 })
	clock.Set(recordedAt.Add(after))
	return n
}

// makeChanges changes each kind of shared state, and returns the secrets of the API keys.
func makeChanges(t *testing.T, n *harness.Node) map[string]string {
	t.Helper()
	admin := func(method, path, body string) string {
		t.Helper()
		var result struct{ Key string }
		resp := n.AdminRequest(method, path, body)
		resp.JSON(t, &result)
		if resp.Status != 200 && resp.Status != 201 {
			t.Fatalf("%s %s: got %d %s", method, path, resp.Status, resp.Body)
		}
		return result.Key
	}

	secrets := map[string]string{
		"patched": admin("POST", "/keys", `{"name": "patched", "scope": "read write", "claims": {"plan": "gold"}}`),
		"expired": admin("POST", "/keys", `{"name": "expired", "expires_at": "2027-01-15T13:00:00Z"}`),
		"deleted": admin("POST", "/keys", `{"name": "deleted"}`),
		"leaked":  admin("POST", "/keys", `{"name": "rotated"}`),
	}
	admin("PATCH", "/keys/patched", `{"scope": "read"}`)
	admin("DELETE", "/keys/deleted", "")
	secrets["overlapping"] = admin("POST", "/keys/rotated/rotate", `{"overlap_s": 0}`)
	secrets["current"] = admin("POST", "/keys/rotated/rotate", `{"overlap_s": 86400}`)

	admin("POST", "/auth/revocations", `{"jti": "stolen"}`)
	admin("POST", "/auth/revocations", `{"user": "mallory"}`)
	admin("POST", "/blocks", `{"user": "trudy", "for_s": 86400}`)
	admin("POST", "/blocks", `{"address": "203.0.113.0/24", "for_s": 86400}`)
	admin("POST", "/overrides", `{"limit": "calls", "key": "127.0.0.1", "number": 500, "for_s": 86400}`)
	admin("POST", "/cluster/breakers", `{"backend": "`+stoppedBackend+`", "state": "open", "for_s": 86400}`)
	admin("POST", "/cache/purge", `{"path": "/items/purged"}`)

	awaitKey(t, secrets["patched"], 200, n) // a use is stored too
	return secrets
}

// expectChanges checks that the changes of makeChanges are in effect, two hours later.
func expectChanges(t *testing.T, n *harness.Node, secrets map[string]string) {
	t.Helper()
	if got := n.Metrics().Sum("gateway_cache_purges_total"); got != 1 {
		t.Errorf("the node has applied %v purges, want 1", got)
	}
	if got := strings.Count(n.AdminRequest("GET", "/cluster", "").Body, `"action"`); got != 14 {
		t.Errorf("the audit log has %d events, want 14", got)
	}

	for name, want := range map[string]int{
		"patched":     200,
		"expired":     401,
		"deleted":     401,
		"leaked":      401,
		"overlapping": 200,
		"current":     200,
	} {
		if got := n.Get("/private", "X-API-Key", secrets[name]).Status; got != want {
			t.Errorf("the %s secret: got %d, want %d", name, got, want)
		}
	}

	keys := n.AdminRequest("GET", "/keys", "").Body
	if !strings.Contains(keys, `"scope": "read"`) || !strings.Contains(keys, `"plan": "gold"`) {
		t.Errorf("the patched key lacks its scope or its claim: %s", keys)
	}

	for _, c := range []struct {
		user, jti string
		want      int
	}{
		{user: "alice", jti: "valid", want: 200},
		{user: "alice", jti: "stolen", want: 401},
		{user: "mallory", jti: "valid", want: 401},
		{user: "trudy", jti: "valid", want: 403},
	} {
		token := harness.SignToken(t, "HS256", harness.Secret, map[string]any{
			"iss": "api-gateway",
			"sub": c.user,
			"jti": c.jti,
			"iat": recordedAt.Add(-time.Hour).Unix(),
			"exp": recordedAt.Add(3 * time.Hour).Unix(),
		})
		if got := n.Get("/private", "Authorization", "Bearer "+token).Status; got != c.want {
			t.Errorf("the token %s of %s: got %d, want %d", c.jti, c.user, got, c.want)
		}
	}

	if blocks := n.AdminRequest("GET", "/blocks", "").Body; !strings.Contains(blocks, "203.0.113.0/24") {
		t.Errorf("the network is not blocked: %s", blocks)
	}
	if got := n.Get("/limited").Header.Get("RateLimit-Policy"); got != `"calls";q=500` {
		t.Errorf("the limit is %s, want the override of 500", got)
	}

	if got := n.Cluster().Breaker(stoppedBackend); got.Override == nil || got.State != "open" {
		t.Errorf("the stopped backend: got %+v, want an override", got)
	}
	if got := n.Metrics().Sum("gateway_cluster_rejected_total"); got != 0 {
		t.Errorf("the node has rejected %v messages", got)
	}
}

// forEachRecording runs a test with the recording of each release.
func forEachRecording(t *testing.T, test func(*testing.T, recording)) {
	t.Parallel()
	files, _ := filepath.Glob("testdata/formats/*.json") // the pattern is valid
	if !slices.Contains(files, filepath.FromSlash(recordingFile)) {
		t.Fatalf("%s is missing; run TestRecordFormats with -record", recordingFile)
	}

	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			var r recording
			text, err := os.ReadFile(file)
			if err == nil {
				err = json.Unmarshal(text, &r)
			}
			if err != nil {
				t.Fatal(err)
			}

			test(t, r)
		})
	}
}

func TestRecordedRedisEntries(t *testing.T) {
	forEachRecording(t, func(t *testing.T, r recording) {
		server := harness.StartRedis(t)
		ctx := t.Context()
		_, err := server.Client.Pipelined(ctx, func(p redis.Pipeliner) error {
			for key, value := range r.Strings {
				p.Set(ctx, key, value, 0)
			}
			for key, fields := range r.Hashes {
				for name, value := range fields {
					p.HSet(ctx, key, name, value)
				}
			}
			for key, members := range r.SortedSets {
				p.ZAdd(ctx, key, members...)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}

		n := startFormatsNode(t, server.Addr, harness.StartUpstream(t).URL, 2*time.Hour)
		expectChanges(t, n, r.Secrets)
	})
}

func TestRecordedMessages(t *testing.T) {
	forEachRecording(t, func(t *testing.T, r recording) {
		n, _ := replay(t, r, r.Meta, r.Messages)
		if got := n.Cluster().Breaker(failedBackend); !slices.Contains(got.By, r.Name) {
			t.Errorf("the failed backend: got %+v, want a report of %s", got, r.Name)
		}
	})
}

func TestRecordedAntiEntropy(t *testing.T) {
	forEachRecording(t, func(t *testing.T, r recording) {
		_, peer := replay(t, r, r.Meta, r.Sync)
		peer.await(t, "the node has answered the recorded pull", kindPage, "")
	})
}

// A peer from the future sends the recorded messages with a higher version, more fields, and kinds, maps and topics
// that this release does not have. The node applies what it knows, and passes the fields on.
func TestPeerFromTheFuture(t *testing.T) {
	forEachRecording(t, func(t *testing.T, r recording) {
		const unknownCommit = 1001
		entry := encode("key", "value", 0, 1, 1, 0)
		messages := [][]byte{
			encode(2, "a later topic", "anything"),
			encode(2, "maps", encode(2, 99, r.Name, "a later kind")),
			encode(2, "cache", encode(2, 99, "a later kind")),
			encode(2, "breakers", encode(2, encode(99, "a later kind"))),
			encode(2, "maps", encode(2, kindChanges, r.Name, unknownCommit, "a later map", entry)),
		}

		for _, message := range slices.Concat(r.Messages, r.Sync) {
			messages = append(messages, fromTheFuture(message))
		}

		meta := strings.Replace(r.Meta, `"protocol":`, `"zone":{"a":1},"protocol":2`, 1)
		_, peer := replay(t, r, meta, messages)

		if peer.find(kindConfirm, string(encode(unknownCommit))) != nil {
			t.Error("the node has confirmed a change of a map that it does not have")
		}

		peer.pull("revocations")
		peer.await(t, "the node has passed on the later field", kindPage, laterField)

		peer.pull("a later map")
		peer.await(t, "the node has answered that it has no such entries", kindPage, "a later map")
	})
}

// replay sends messages to a new node without Redis, in the name of the recorded node, and checks the result.
func replay(t *testing.T, r recording, meta string, messages [][]byte) (*harness.Node, *rawPeer) {
	t.Helper()
	n := startFormatsNode(t, "", harness.StartUpstream(t).URL, 2*time.Hour)
	peer := startRawPeer(t, n, r.Name, meta)

	members := n.Cluster().Members
	if !slices.ContainsFunc(members, func(m harness.Member) bool { return m.Name == r.Name && m.Version == "test" }) {
		t.Errorf("the node has not understood the metadata %s: got %+v", meta, members)
	}

	for i, message := range messages {
		// Messages can overtake each other. But the node handles them one at a time, so it has handled this message
		// when it confirms an empty commit that is attached to it.
		commit := 1<<20 + i
		peer.send(slices.Concat(message, encode("maps", encode(1, kindChanges, r.Name, commit))))
		peer.await(t, "the node has handled a message", kindConfirm, string(encode(commit)))
	}

	expectChanges(t, n, r.Secrets)
	return n, peer
}

func TestNodeMetadataHasAProtocolLevel(t *testing.T) {
	t.Parallel()
	n := startFormatsNode(t, "", harness.StartUpstream(t).URL, 0)
	peer := startRawPeer(t, n, "peer", "{}")

	var meta struct{ Protocol int }
	if err := json.Unmarshal(peer.node.Meta, &meta); err != nil || meta.Protocol != 1 {
		t.Errorf("got %s and %v, want protocol level 1", peer.node.Meta, err)
	}
}

// A release that renames a key starts without the data of the others. Package limiter pins its own keys, and
// packages acme and redisclient pin the keys of certificates.
func TestNamesOfRedisKeys(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	provider := harness.StartUpstream(t)
	n := startFormatsNode(t, server.Addr, provider.URL, 0)
	makeChanges(t, n)
	n.Stop()

	provider.Handle(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"keys": [{"kty": "OKP", "crv": "Ed25519",
			"x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}`)
	})
	config := strings.Replace(revocationConfig(t, server).YAML(), `jwt: {secret: "`+harness.Secret+`"}`,
		fmt.Sprintf(`jwt: {issuer: partner, audience: api, algorithms: [EdDSA], jwks_url: %q}`, provider.URL), 1)
	n = harness.Start(t, config)
	testutil.Eventually(t, "the node has the issuer's keys", func() bool { return n.Get("/ready").Status == 200 })
	n.Stop()

	const fingerprint = "4edeb3bc" // of the cluster key of package harness
	want := []string{
		"gateway:map:api_keys:" + fingerprint,
		"gateway:map:audit:" + fingerprint,
		"gateway:map:exceptions:" + fingerprint,
		"gateway:map:jwks:" + fingerprint,
		"gateway:map:overrides:" + fingerprint,
		"gateway:map:purges:" + fingerprint,
		"gateway:map:revocations:" + fingerprint,
		"gateway:times:api_keys",
		"gateway:value:owner",
	}
	if got := sharedKeys(t, server); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// sharedKeys returns the sorted keys of Redis, without the probes, which only their own node reads.
func sharedKeys(t *testing.T, server *harness.Redis) []string {
	t.Helper()
	keys, err := server.Client.Keys(t.Context(), "*").Result()
	if err != nil {
		t.Fatal(err)
	}
	slices.Sort(keys)
	return slices.DeleteFunc(keys, func(key string) bool { return strings.HasPrefix(key, "gateway:probes:") })
}

// TestRecordFormats always records, so that it keeps working. It writes the file only with -record.
func TestRecordFormats(t *testing.T) {
	if !*record { // otherwise, it must end before the other tests read the file
		t.Parallel()
	}

	server := harness.StartRedis(t)
	n := startFormatsNode(t, server.Addr, harness.StartUpstream(t).URL, 0)
	peer := startRawPeer(t, n, "recorder", "{}")
	r := recording{
		Name:       peer.node.Name,
		Meta:       string(peer.node.Meta),
		Secrets:    makeChanges(t, n),
		Strings:    map[string]string{},
		Hashes:     map[string]map[string][]byte{},
		SortedSets: map[string][]redis.Z{},
	}

	testutil.Eventually(t, "the breaker is open", func() bool { return n.Get("/failed").Status == 503 })
	harness.Request(t, "POST", n.URL("/items/changed"), "") // an invalidation
	peer.send(encode(1, "node_status", `{"from":"recorder"}`))
	for _, topic := range []string{"breakers", "cache", "node_status"} {
		hasTopic := func(m []byte) bool { return bytes.HasPrefix(m, encode(1, topic)) }
		testutil.Eventually(t, "a message about "+topic, func() bool {
			return slices.ContainsFunc(peer.received(), hasTopic)
		})
	}
	r.Messages = peer.received()

	r.Sync = [][]byte{peer.join(t)}
	for _, name := range []string{"api_keys", "revocations", "exceptions", "overrides", "purges", "audit"} {
		peer.pull(name)
		r.Sync = append(r.Sync, peer.await(t, "a page of "+name, kindPage, string(encode(name))))
	}

	peer.send(encode(1, "maps", encode(1, kindDigests, "recorder", "audit", encode(0, 1))))
	peer.send(encode(1, "maps", encode(1, kindChanges, "recorder", 1)))
	r.Sync = append(r.Sync, peer.await(t, "a pull", kindPull, ""), peer.await(t, "a confirmation", kindConfirm, ""))

	n.Stop()
	for _, key := range sharedKeys(t, server) {
		switch ctx := t.Context(); server.Client.Type(ctx, key).Val() {
		case "string":
			r.Strings[key] = server.Client.Get(ctx, key).Val()
		case "zset":
			r.SortedSets[key] = server.Client.ZRangeWithScores(ctx, key, 0, -1).Val()
		case "hash":
			r.Hashes[key] = map[string][]byte{}
			for name, value := range server.Client.HGetAll(ctx, key).Val() {
				r.Hashes[key][name] = []byte(value)
			}
		default:
			t.Errorf("cannot record the type of %s", key)
		}
	}

	if *record && !t.Failed() {
		text, _ := json.MarshalIndent(r, "", "  ") // cannot fail
		if err := os.WriteFile(recordingFile, append(text, '\n'), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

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
	"unicode/utf8"

	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// These tests give the current build what each release has sent to its peers and left in Redis. If one fails, the
// build cannot share a cluster with that release. See "Formats" in CONTRIBUTING.md.

// recordings has a file for each format. None is ever changed or deleted.
const recordings = "testdata/formats"

var record = flag.String("record", "", "let TestRecordFormats write NAME.json to "+recordings)

// recordedAt replaces the present in these tests, so that no recorded entry expires.
var recordedAt = time.Date(2027, 1, 15, 12, 0, 0, 0, time.UTC)

// These are the times at which nodes run, relative to recordedAt.
const (
	whileRecording time.Duration = 0
	twoHoursLater                = 2 * time.Hour
)

// Nothing listens on these backends. One fails, and an administrator has stopped the other.
const failedBackend, stoppedBackend = "127.0.0.1:1", "127.0.0.1:2"

// recording is what one node has sent and stored during makeChanges.
type recording struct {
	Secrets map[string]string `json:"secrets"` // of API keys that exist nowhere else

	// Sessions are the admin cookies of [recordSessions]. Recordings before format 4 lack them.
	Sessions *recordedSessions `json:"sessions"`

	Name     string   `json:"name"`
	Meta     string   `json:"meta"`
	Messages [][]byte `json:"messages"` // the changes, as they were made
	Sync     [][]byte `json:"sync"`     // anti-entropy: the full state, a pull and pages

	redisData

	// The first recording lacks these.
	Usage        *recordedUsage        `json:"usage"`
	Certificates []recordedCertificate `json:"certificates"`

	// Recordings before format 5 lack it.
	State *recordedState `json:"state"`

	// Recordings before format 8 lack it.
	Credits *recordedCredits `json:"credits"`
}

// redisData is the content of a Redis, without the times at which its keys expire.
type redisData struct {
	Strings    map[string]string            `json:"strings,omitempty"`
	Binary     map[string][]byte            `json:"binary,omitempty"` // the strings that are not UTF-8
	Hashes     map[string]map[string][]byte `json:"hashes,omitempty"`
	SortedSets map[string][]redis.Z         `json:"sorted_sets,omitempty"`
}

// dumpRedis returns the shared keys of a Redis with their values.
func dumpRedis(t *testing.T, server *harness.Redis) redisData {
	t.Helper()
	data := redisData{
		Strings:    map[string]string{},
		Binary:     map[string][]byte{},
		Hashes:     map[string]map[string][]byte{},
		SortedSets: map[string][]redis.Z{},
	}

	ctx := t.Context()
	for _, key := range sharedKeys(t, server) {
		switch server.Client.Type(ctx, key).Val() {
		case "none": // it has just expired
		case "string":
			if value := server.Client.Get(ctx, key).Val(); utf8.ValidString(value) {
				data.Strings[key] = value
			} else {
				data.Binary[key] = []byte(value)
			}
		case "zset":
			data.SortedSets[key] = server.Client.ZRangeWithScores(ctx, key, 0, -1).Val()
		case "hash":
			data.Hashes[key] = map[string][]byte{}
			for name, value := range server.Client.HGetAll(ctx, key).Val() {
				data.Hashes[key][name] = []byte(value)
			}
		default:
			t.Errorf("cannot record the type of %s", key)
		}
	}
	return data
}

// restore writes the data to a Redis.
func (d redisData) restore(t *testing.T, client *redis.Client) {
	t.Helper()
	ctx := t.Context()
	_, err := client.Pipelined(ctx, func(pipe redis.Pipeliner) error {
		for key, value := range d.Strings {
			pipe.Set(ctx, key, value, 0)
		}
		for key, value := range d.Binary {
			pipe.Set(ctx, key, value, 0)
		}
		for key, fields := range d.Hashes {
			for name, value := range fields {
				pipe.HSet(ctx, key, name, value)
			}
		}
		for key, members := range d.SortedSets {
			pipe.ZAdd(ctx, key, members...)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// startFormatsNode starts a node with [formatsConfig]. Its clock shows recordedAt plus after.
func startFormatsNode(t *testing.T, redisAddr string, after time.Duration) *harness.Node {
	t.Helper()
	return startFormatsNodeWith(t, formatsConfig(t, redisAddr), after)
}

// formatsConfig has a route for each kind of shared state.
func formatsConfig(t *testing.T, redisAddr string) harness.Config {
	t.Helper()
	config := nodeConfig(redisAddr, `
routes:
  - {path: /private, auth_required: true, respond: {}}
  - {path: /limited, upstream: "${UPSTREAM}", rate_limit: {name: calls, concurrency: 1}}
  - {path: /failed, upstream: "http://`+failedBackend+`"}
  - {path: /stopped, upstream: "http://`+stoppedBackend+`"}
  - {path: "/items/*", upstream: "${UPSTREAM}", cache: {ttl_s: 600}}
`)
	config.Upstream = harness.StartUpstream(t).URL
	return config
}

func startFormatsNodeWith(t *testing.T, config harness.Config, after time.Duration) *harness.Node {
	t.Helper()
	clock := testutil.NewRunningClock()
	clock.Set(recordedAt.Add(-time.Hour)) // a node ignores purges from before its start
	node := startNodeWithClock(t, config, clock)

	testutil.Eventually(t, "the node is ready", func() bool { return node.Get("/ready").Status == 200 })
	clock.Set(recordedAt.Add(after))
	return node
}

// makeChanges changes each kind of shared state, and returns the secrets of the API keys.
func makeChanges(t *testing.T, node *harness.Node) map[string]string {
	t.Helper()
	admin := func(method, path, body string) string {
		t.Helper()
		var result struct{ Key string }
		resp := node.AdminRequest(method, path, body)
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

	waitForKeyStatus(t, secrets["patched"], 200, node) // a use is stored too
	return secrets
}

// expectChanges checks that the changes of makeChanges are in effect, two hours later: the purge, the audit log, the
// API keys, the revocations, the blocks, and the overrides of a limit and a breaker. No message may have been rejected.
func expectChanges(t *testing.T, node *harness.Node, secrets map[string]string) {
	t.Helper()
	if got := node.Metrics().Sum("gateway_cache_purges_total"); got != 1 {
		t.Errorf("the node has applied %v purges, want 1", got)
	}

	const wantEvents = 15 - 1 // makeChanges makes 15, but only its own node logs the block of a network
	if got := strings.Count(node.AdminRequest("GET", "/cluster", "").Body, `"action"`); got != wantEvents {
		t.Errorf("the audit log has %d events, want %d", got, wantEvents)
	}

	for name, want := range map[string]int{
		"patched":     200,
		"expired":     401, // an hour ago
		"deleted":     401,
		"leaked":      401, // replaced without an overlap
		"overlapping": 200, // replaced with an overlap of a day
		"current":     200,
	} {
		node.Get("/private", "X-API-Key", secrets[name]).CheckStatus(t, "the "+name+" secret", want)
	}
	keys := node.AdminRequest("GET", "/keys", "").Body
	expectContains(t, "the patched key", keys, `"scope": "read"`, `"plan": "gold"`)

	tokens := []struct {
		user, jti string
		want      int
	}{
		{user: "alice", jti: "valid", want: 200},
		{user: "alice", jti: "stolen", want: 401},  // the token is revoked
		{user: "mallory", jti: "valid", want: 401}, // the user is revoked
		{user: "trudy", jti: "valid", want: 403},   // the user is blocked
	}
	for _, token := range tokens {
		header := nodetest.TokenWith(t, map[string]any{
			"sub": token.user,
			"jti": token.jti,
			"iat": recordedAt.Add(-time.Hour).Unix(),
			"exp": recordedAt.Add(3 * time.Hour).Unix(),
		})
		resp := node.Get("/private", "Authorization", header)
		resp.CheckStatus(t, "the token "+token.jti+" of "+token.user, token.want)
	}

	expectContains(t, "the blocks", node.AdminRequest("GET", "/blocks", "").Body, "203.0.113.0/24")
	const wantPolicy = `"calls";q=500;qu="concurrent-requests"`
	if got := node.Get("/limited").Header.Get("RateLimit-Policy"); got != wantPolicy {
		t.Errorf("the limit is %s, want the override of 500", got)
	}

	if got := node.Cluster().Breaker(stoppedBackend); got.Override == nil || got.State != "open" {
		t.Errorf("the stopped backend: got %+v, want an override", got)
	}

	// The node of another test can still call a former peer whose port this node has now. It has another key or label.
	rejected := node.Metrics().SumBy("gateway_cluster_rejected_total", "reason")
	if rejected["state"]+rejected["size"] != 0 {
		t.Errorf("the node has rejected messages of the recording: %v", rejected)
	}
}

// forEachRecording makes t parallel, and runs a test with the recording of each release.
func forEachRecording(t *testing.T, test func(*testing.T, recording)) {
	t.Parallel()
	files, _ := filepath.Glob(recordings + "/*.json") // the pattern is valid
	if len(files) == 0 {
		t.Fatalf("%s has no recordings", recordings)
	}

	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			var recorded recording
			if err := json.Unmarshal([]byte(readFile(t, file)), &recorded); err != nil {
				t.Fatal(err)
			}

			test(t, recorded)
		})
	}
}

// A node that starts with the Redis of an earlier release has all changes that were made there.
func TestRecordedRedisEntries(t *testing.T) {
	forEachRecording(t, func(t *testing.T, recorded recording) {
		server := harness.StartRedis(t)
		recorded.restore(t, server.Client)

		node := startFormatsNode(t, server.Addr, twoHoursLater)
		expectChanges(t, node, recorded.Secrets)
		expectSessions(t, node, recorded.Sessions)
	})
}

// A node applies the gossip messages of an earlier release. [replay] checks the changes of administrators.
func TestRecordedMessages(t *testing.T) {
	forEachRecording(t, func(t *testing.T, recorded recording) {
		node, _ := replay(t, recorded, recorded.Meta, recorded.Messages)

		// The recorded node also reported that it had opened this breaker.
		if got := node.Cluster().Breaker(failedBackend); !slices.Contains(got.By, recorded.Name) {
			t.Errorf("the failed backend: got %+v, want a report of %s", got, recorded.Name)
		}
	})
}

// A node learns all changes from the anti-entropy of an earlier release too, and answers its pull.
func TestRecordedAntiEntropy(t *testing.T) {
	forEachRecording(t, func(t *testing.T, recorded recording) {
		_, peer := replay(t, recorded, recorded.Meta, recorded.Sync)

		peer.await(t, "the node has answered the recorded pull", kindPage, "")
	})
}

// A peer from the future sends the recorded messages with a higher version, more fields, and kinds, maps and topics
// that this release does not have. The node applies what it knows, and passes the fields on.
func TestPeerFromTheFuture(t *testing.T) {
	forEachRecording(t, func(t *testing.T, recorded recording) {
		// Each message is a version, a topic and its data. The data begins with a version too.
		const version, unknownKind, unknownCommit = 2, 99, 1001 // this release has version 1; the others are arbitrary
		entry := encode("key", "value", 0, 1, 1, 0)             // any valid entry of a map
		messages := [][]byte{
			encode(version, "a later topic", "anything"),
			encode(version, "maps", encode(version, unknownKind, recorded.Name, "a later kind")),
			encode(version, "cache", encode(version, unknownKind, "a later kind")),
			encode(version, "breakers", encode(version, encode(unknownKind, "a later kind"))),
			encode(version, "maps", encode(version, kindChanges, recorded.Name, unknownCommit, "a later map", entry)),
		}

		for _, message := range slices.Concat(recorded.Messages, recorded.Sync) {
			messages = append(messages, fromTheFuture(message))
		}

		// The metadata gets an unknown field, and the protocol level 21 instead of 1.
		meta := strings.Replace(recorded.Meta, `"protocol":`, `"zone":{"a":1},"protocol":2`, 1)
		_, peer := replay(t, recorded, meta, messages)

		if peer.find(kindConfirm, string(encode(unknownCommit))) != nil {
			t.Error("the node has confirmed a change of a map that it does not have")
		}

		// fromTheFuture has added laterField to each entry. The node must keep it for other peers.
		peer.pull("revocations")
		peer.await(t, "the node has passed on the later field", kindPage, laterField)

		// A pull of an unknown map gets a response too.
		peer.pull("a later map")
		peer.await(t, "the node has answered that it has no such entries", kindPage, "a later map")
	})
}

// replay sends messages to a new node without Redis, in the name of the recorded node. It checks that the node
// understands the metadata, and that all changes of [makeChanges] are then in effect.
func replay(t *testing.T, recorded recording, meta string, messages [][]byte) (*harness.Node, *rawPeer) {
	t.Helper()
	node := startFormatsNode(t, noRedis, twoHoursLater)
	peer := startRawPeer(t, node, recorded.Name, meta)

	members := node.Cluster().Members
	isRecordedNode := func(m harness.Member) bool { return m.Name == recorded.Name && m.Version == "test" }
	if !slices.ContainsFunc(members, isRecordedNode) {
		t.Errorf("the node has not understood the metadata %s: got %+v", meta, members)
	}

	for i, message := range messages {
		// Messages can overtake each other. But the node handles them one at a time, so it has handled this message
		// when it confirms an empty commit that is attached to it.
		commit := 1<<20 + i // far above the IDs in the recorded messages
		peer.send(slices.Concat(message, encode("maps", encode(1, kindChanges, recorded.Name, commit))))
		peer.await(t, "the node has handled a message", kindConfirm, string(encode(commit)))
	}

	expectChanges(t, node, recorded.Secrets)
	expectSessions(t, node, recorded.Sessions)
	return node, peer
}

// A later release needs the level to know what its peers understand.
func TestNodeMetadataHasAProtocolLevel(t *testing.T) {
	t.Parallel()
	node := startFormatsNode(t, noRedis, whileRecording)
	peer := startRawPeer(t, node, "peer", "{}")

	var meta struct{ Protocol int }
	if err := json.Unmarshal(peer.node.Meta, &meta); err != nil || meta.Protocol != 1 {
		t.Errorf("got %s and %v, want protocol level 1", peer.node.Meta, err)
	}
}

// A release that renames a key starts without the data of the others. Package limiter pins its own keys, and
// packages acme and redisclient pin the keys of certificates.
func TestNamesOfRedisKeysStayTheSame(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	node := startFormatsNode(t, server.Addr, whileRecording)
	makeChanges(t, node)
	recordSessions(t, node)
	node.Stop() // a node that stops writes its state to Redis

	// A node with an identity provider also stores that provider's public keys.
	provider := harness.StartUpstream(t)
	provider.Handle(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"keys": [{"kty": "OKP", "crv": "Ed25519",
			"x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}`)
	})
	config := nodeConfig(server.Addr, privateRoute)
	config.JWT = fmt.Sprintf(`issuer: partner, audience: api, algorithms: [EdDSA], jwks_url: %q`, provider.URL)
	node = startNode(t, config)
	testutil.Eventually(t, "the node has the issuer's keys", func() bool { return node.Get("/ready").Status == 200 })
	node.Stop()

	const fingerprint = "4edeb3bc" // of the cluster key of package harness
	want := []string{
		"gateway:map:api_keys:" + fingerprint,
		"gateway:map:audit:" + fingerprint,
		"gateway:map:exceptions:" + fingerprint,
		"gateway:map:jwks:" + fingerprint,
		"gateway:map:logouts:" + fingerprint,
		"gateway:map:overrides:" + fingerprint,
		"gateway:map:purges:" + fingerprint,
		"gateway:map:revocations:" + fingerprint,
		"gateway:times:api_keys", // when each key was last used
		"gateway:value:owner",    // which cluster key the data belongs to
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

// TestRecordFormats makes the recording that the other tests of this file replay. It always records, so that it keeps
// working, but it writes the file only with -record.
func TestRecordFormats(t *testing.T) {
	if *record == "" { // otherwise, it must end before the other tests read the file
		t.Parallel()
	}

	server := harness.StartRedis(t)
	node := startFormatsNode(t, server.Addr, whileRecording)
	peer := startRawPeer(t, node, "recorder", "{}")
	recorded := recording{
		Name:     peer.node.Name,
		Meta:     string(peer.node.Meta),
		Secrets:  makeChanges(t, node),
		Sessions: recordSessions(t, node),
	}

	// Provoke a message for each topic that the changes have not used. The 1 that begins a message is its version.
	testutil.Eventually(t, "the breaker is open", func() bool { return node.Get("/failed").Status == 503 })
	harness.Request(t, "POST", node.URL("/items/changed"), "") // an invalidation
	peer.send(encode(1, "node_status", `{"from":"recorder"}`)) // asks for the node's status
	for _, topic := range []string{"breakers", "cache", "node_status"} {
		hasTopic := func(m []byte) bool { return bytes.HasPrefix(m, encode(1, topic)) }
		testutil.Eventually(t, "a message about "+topic, func() bool {
			return slices.ContainsFunc(peer.received(), hasTopic)
		})
	}
	recorded.Messages = peer.received()

	// Record the anti-entropy: the full state, and the first page of each map.
	recorded.Sync = [][]byte{peer.join(t)}
	for _, name := range []string{"api_keys", "revocations", "exceptions", "overrides", "purges", "audit", "logouts"} {
		peer.pull(name)
		recorded.Sync = append(recorded.Sync, peer.await(t, "a page of "+name, kindPage, string(encode(name))))
	}

	// A digest that differs makes the node pull, and an empty commit makes it confirm.
	peer.send(encode(1, "maps", encode(1, kindDigests, "recorder", "audit", encode(0, 1))))
	peer.send(encode(1, "maps", encode(1, kindChanges, "recorder", 1)))
	recorded.Sync = append(recorded.Sync, peer.await(t, "a pull", kindPull, ""))
	recorded.Sync = append(recorded.Sync, peer.await(t, "a confirmation", kindConfirm, ""))

	// Record what the node leaves in Redis and on its disk.
	node.Stop()
	recorded.redisData = dumpRedis(t, server)
	recorded.State = recordState(t, node)

	recorded.Usage = recordUsage(t)
	recorded.Credits = recordCredits(t)
	recorded.Certificates = []recordedCertificate{
		recordCertificate(t, certificateStores{HasRedis: true}),
		recordCertificate(t, certificateStores{HasDirectory: true}),
		recordCertificate(t, certificateStores{HasRedis: true, HasDirectory: true}),
	}

	if *record == "" || t.Failed() {
		return
	}
	file := filepath.Join(recordings, *record+".json")
	if _, err := os.Stat(file); err == nil {
		t.Fatalf("%s exists, and a recording is never changed; choose another name", file)
	}
	text, _ := json.MarshalIndent(recorded, "", "  ") // cannot fail
	if err := os.WriteFile(file, append(text, '\n'), 0o600); err != nil {
		t.Fatal(err)
	}
}

package jsonfields

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const requiresSmall = `routes: [{path: /a, upstream: "${UPSTREAM}", require: {json: {model: small}}}]`

// respondWithDigest responds with the Content-Length of the request, and the SHA-256 of its body.
func respondWithDigest(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	fmt.Fprintf(w, "%d %x", r.ContentLength, sha256.Sum256(body))
}

// digestOf returns the response of [respondWithDigest] to a body.
func digestOf(body string) string {
	return fmt.Sprintf("%d %x", len(body), sha256.Sum256([]byte(body)))
}

func TestBodyIsForwardedByteForByte(t *testing.T) {
	t.Parallel()
	bodies := []string{" {\"n\":1.50e+1,\t\"mod\\u0065l\" : \"sm\\u0061ll\", \"a\": \"\xff\\/\", \"a\": -0}\r\n"}
	for _, size := range []int{100, 8 << 10, 8<<10 + 1, 64 << 10, 64<<10 + 1, 1_000_000, 4 << 20} {
		bodies = append(bodies, promptOfSize(size))
	}
	node, upstream := nodetest.Start(t, requiresSmall)
	upstream.Handle(respondWithDigest)

	for _, via := range transports() {
		for _, body := range bodies {
			t.Run(fmt.Sprint(via.name, "/", len(body)), func(t *testing.T) {
				resp := via.post(t, node, "/a", body, asJSON)

				if want := digestOf(body); resp.Body != want {
					t.Errorf("got status %d and %s, want %s", resp.Status, resp.Body, want)
				}
			})
		}
	}
}

func TestRetrySendsTheSameBody(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    require: {json: {model: small}}
    retry: {attempts: 1, backoff_ms: 1, methods: [POST]}
`)
	body := promptOfSize(50_000)

	got := nodetest.Received(t, post(t, node, "/a?fail=1", body)).Body

	if got != body {
		t.Errorf("the second attempt has %s, want %s", digestOf(got), digestOf(body))
	}
	expectReceived(t, upstream, 2)
}

func TestBodyThatIsTooLargeIsRefused(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name         string
		maxBodyBytes int
		size         int
	}{
		{"above a small max_body_bytes", 100, 101},
		{"above a large max_body_bytes", 100_000, 100_001},
		{"above the share of a client", 4 << 20, 300_000}, // which is a quarter of max_buffered_bytes
	}
	for _, test := range tests {
		for _, via := range transports() {
			t.Run(test.name+"/"+via.name, func(t *testing.T) {
				t.Parallel()
				sections := nodetest.BodyLimit(test.maxBodyBytes) + requiresSmall
				node, upstream := nodetest.Start(t, sections, "max_buffered_bytes: 1048576")

				via.post(t, node, "/a", promptOfSize(test.size), asJSON).CheckProblem(t, 413, "body-too-large")

				expectReceived(t, upstream, 0)
			})
		}
	}
}

// Each client announces a large body, and never sends its end. It gets a response only if the node does not wait.
func TestRejectionDoesNotWaitForTheBody(t *testing.T) {
	t.Parallel()
	ann := "Authorization: Bearer " + harness.Token(t, "ann")
	tests := []struct {
		name    string
		headers []string
		want    int
	}{
		{"no token", []string{asJSON}, 401},
		{"a wrong token", []string{asJSON, "Authorization: Bearer wrong"}, 401},
		{"an address above its limit", []string{asJSON, ann, "X-Forwarded-For: 10.0.0.1"}, 429},
		{"another type", []string{"Content-Type: audio/wav", ann}, 415},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node, _ := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_required: true
    require: {json: {model: small}}
    rate_limit: {key_by: ip, rate: 1, per: day}
`, behindProxy)
			expectSteps(t, node, "/a", []step{{forSmall, 200}}, append(as(t, "ann"), from("10.0.0.1")...)...)

			head := postHead("/a", "Content-Length: 1000000", test.headers)
			_, conn := nodetest.Dial(t, node, head+promptOfSize(1_000_000)[:20_000])

			expectResponse(t, conn, test.want)
		})
	}
}

func TestRouteWithoutFieldsAcceptsAnything(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", require: {json: {model: small}}}
  - {path: /plain, upstream: "${UPSTREAM}"}
`)
	const body = `[{"model": "small", "model": "large"}`

	for _, via := range transports() {
		t.Run(via.name, func(t *testing.T) {
			resp := via.post(t, node, "/plain?model=large", body, "Content-Type: text/plain", "Content-Encoding: br")

			if got := nodetest.Received(t, resp).Body; got != body {
				t.Errorf("the upstream got %q, want %q", got, body)
			}
		})
	}
}

func TestRouteWithoutFieldsStreamsTheBody(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", require: {json: {model: small}}}
  - {path: /plain, upstream: "${UPSTREAM}"}
`)
	body := promptOfSize(200_000)

	conn, responses := nodetest.Dial(t, node, postHead("/plain", "Content-Length: 200000", []string{asJSON}))
	testutil.Must(io.Copy(conn, strings.NewReader(body[:100_000])))
	testutil.Eventually(t, "the upstream has the request before its end", func() bool { return upstream.Count() == 1 })

	testutil.Must(io.Copy(conn, strings.NewReader(body[100_000:])))
	expectResponse(t, responses, 200)
}

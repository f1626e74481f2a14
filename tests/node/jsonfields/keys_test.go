package jsonfields

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestSpellingsOfAValueShareABucket(t *testing.T) {
	t.Parallel()
	for _, number := range []string{"rate: 7, per: day", "quota: 7, per: month"} {
		t.Run(number, func(t *testing.T) {
			t.Parallel()
			node, upstream := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", max_body_bytes: 8192, rate_limit: {key_by: "json:name", `+number+`}}
`)

			expectSteps(t, node, "/a", []step{
				{`{"name": "ann"}`, 200},
				{`{"name": "ANN"}`, 200},
				{`{"name": " ann "}`, 200},
				{`{"name": "ánn"}`, 200},
				{`{"name": "ａnn"}`, 200},
				{`{"name": "a\u200bnn"}`, 200},
				{`{"n\u0061me": "\u0061nn"}`, 200},
				{`{"name": "Ann"}`, 429},
				{`{"name": "bob"}`, 200},
			})

			expectReceived(t, upstream, 7+1)
		})
	}
}

func TestIntegerSharesABucketWithItsText(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", max_body_bytes: 8192, rate_limit: {key_by: "json:id", rate: 1, per: day}}
`)

	expectSteps(t, node, "/a", []step{{`{"id": 42}`, 200}, {`{"id": "42"}`, 429}, {`{"id": 43}`, 200}})
}

func TestEachUserHasABucketForEachTool(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /mcp
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {key_by: [user, "json:params.name"], rate: 1, per: day}
`)

	for _, user := range []string{"ann", "bob"} {
		expectSteps(t, node, "/mcp", []step{
			{`{"params": {"name": "search"}}`, 200},
			{`{"name": "other", "params": {"arguments": {"name": "other"}, "name": "Search"}}`, 429},
			{`{"params": {"name": "fetch"}}`, 200},
		}, as(t, user)...)
	}
}

func TestConcurrencyIsLimitedForEachValue(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", max_body_bytes: 8192, rate_limit: {key_by: "json:model", concurrency: 1}}
`)
	release := holdPost(t, node, upstream, `{"model": "large"}`)

	post(t, node, "/a", `{"model": "LARGE"}`).CheckProblem(t, 429, "concurrency-exceeded")
	post(t, node, "/a", `{"model": "small"}`).CheckStatus(t, "another model", 200)

	release()
	post(t, node, "/a", `{"model": "large"}`).CheckStatus(t, "after the first request has ended", 200)
}

// holdPost posts a body to /a, and returns when the upstream has it. The request ends in release.
func holdPost(t *testing.T, node *harness.Node, upstream *harness.Upstream, body string) (release func()) {
	t.Helper()
	received := make(chan struct{})
	released := make(chan struct{})
	upstream.Handle(func(http.ResponseWriter, *http.Request) {
		upstream.Handle(nil)
		close(received)
		select {
		case <-released:
		case <-t.Context().Done():
		}
	})

	_, conn := nodetest.Dial(t, node, postHead("/a", fmt.Sprint("Content-Length: ", len(body)), []string{asJSON})+body)
	testutil.Receive(t, "the upstream receives the request", received)
	return func() {
		close(released)
		expectResponse(t, conn, 200)
	}
}

func TestMissingFieldFallsBackToTheAddress(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", max_body_bytes: 8192, rate_limit: {key_by: "json:name", rate: 5, per: day}}
`, behindProxy)

	expectSteps(t, node, "/a", []step{
		{`{"name": "ann"}`, 200}, // must not be left over for the next request
		{`{}`, 200},
		{`{"name": null}`, 200},
		{`{"name": ""}`, 200},
		{`{"name": " \u200b"}`, 200},
		{``, 200},
		{`{"other": "ann"}`, 429},
		{`{"name": "10.0.0.1"}`, 200}, // a value is never taken for the address
	}, from("10.0.0.1")...)

	node.Get("/a", from("10.0.0.1")...).CheckStatus(t, "a GET from that address", 429)
	post(t, node, "/a", `{}`, from("10.0.0.2")...).CheckStatus(t, "another address", 200)
}

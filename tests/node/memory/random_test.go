//go:build !race

package memory

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
)

var (
	seeds     = flag.Int("seeds", 0, "how many random histories to draw; needs -container")
	firstSeed = flag.Int("first-seed", 1, "the seed of the first one")
)

// The table of rows has only what its author has thought of. Here, each seed draws a protocol, earlier requests, and a
// last request in which all clients of an address stall. Together, they may hold 60 % of the container's memory, and an
// honest client must be served. Without -seeds, which `make test-memory` sets, nothing runs.
func TestRandomHistories(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			t.Parallel()
			random := rand.New(rand.NewPCG(uint64(seed), 0))
			protocol := oneOf(random, allProtocols...)
			stalled := randomRow(random)
			t.Logf("%s: %s", protocol.name, stalled.name)

			node := startNode(t, protocol, "")
			eventStreams := oneOf(random, 0, 230, 450) // none, half, or almost all that an address may have
			checkWithStreams(node, eventStreams, stalled)
		})
	}
}

// These clients combine the largest of everything that needs no budget. Each completes one such request, and stalls in
// the body of another. Even with all its event streams in addition, the address must hold at most 60 % of the memory.
func TestAddressWithFullBuffersStaysWithinItsShare(t *testing.T) {
	if !*inContainer {
		t.Skip("NOT RUN: an address that uses all its connections (make test-memory runs it)")
	}

	const eventStreams = 455 // about as many as an address may have
	for _, protocol := range []protocol{h1TLS, h2TLS} {
		// A header may have 400 cookies. For a middleware, each counts as 100 buffered bytes, unless all fit into 20
		// KiB. So 190 cookies are about the most that are not counted, and 390 about the most that are allowed.
		for _, cookies := range []int{190, 390} {
			t.Run(fmt.Sprint(cookies, "-cookies/", protocol.name), func(t *testing.T) {
				t.Parallel()
				node := startNode(t, protocol, "")

				checkWithStreams(node, eventStreams, row{
					history: []request{{
						method: "PUT",
						target: "/plain/",
						fields: fieldAt(5),
						body:   filler[:200_000],
						reply:  reply{Body: 60_000, Short: 5, Long: longField},
					}},
					last: request{
						method: "PUT",
						target: "/form/",
						fields: []string{"cookie", pairAt(cookies, "; ") + long(4000)},
						body:   filler[:8000],
						reply:  reply{Body: 700_000, Long: 30_000},
					},
					stalls: inBody,
				})
			})
		}
	}
}

// checkWithStreams is [checkMemory] for a row whose first clients stall in an event stream. Those do not count as
// connections, so an address can have them in addition. All together may hold withEventStreams bytes.
func checkWithStreams(n *node, streams int, stalled row) {
	streaming := stalled
	streaming.last.reply.Events = true
	streaming.stalls = inResponse

	var begun atomic.Int64
	checkMemory(n, withEventStreams, func(n *node) error {
		if begun.Add(1) <= int64(streams) {
			return streaming.run(n)
		}
		return stalled.run(n)
	})
}

func oneOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// randomRow draws up to eleven complete requests, a last one, and the stage at which it stalls.
func randomRow(random *rand.Rand) row {
	r := row{last: randomRequest(random), stalls: oneOf(random, inHeader, inBody, inResponse, inResponse, withFullTCP)}
	for range random.IntN(12) {
		r.history = append(r.history, randomRequest(random))
	}

	r.last.reply.Hangs = random.IntN(4) == 0
	if r.stalls == inBody && len(r.last.body) == 0 {
		r.stalls = inResponse
	}

	r.name = fmt.Sprintf("after %d requests, %.20s with %d bytes and the reply %+v stalls %s",
		len(r.history), r.last.target, len(r.last.body), r.last.reply, r.stalls)
	return r
}

// randomRequest draws a request for any route, and its response. The sizes are near the node's limits.
func randomRequest(random *rand.Rand) request {
	route := oneOf(random, "/nowhere/", "/plain/", "/h2c/", "/retry/", "/buffer/", "/compress/", "/cache/",
		"/cache-form/", "/auth/", "/etag/", "/echo/", "/form/")
	sizes := []int{0, 8000, 60_000, 700_000}
	want := reply{
		Body:  oneOf(random, sizes...),
		Short: oneOf(random, 0, random.IntN(200)),
		Long:  oneOf(random, 0, 0, longField, 30_000, 200_000),
		In:    oneOf(random, inFields, inCookies, inTrailers, inRemovedFields),
	}
	if want.In == inTrailers {
		want.Long = min(want.Long, longField) // more would break off the response
	}

	r := oneOf(random,
		request{target: route, reply: want},
		request{target: route, reply: want},
		request{method: "PUT", target: route, body: filler[:oneOf(random, sizes...)], reply: want},
		post(route, urlEncoded, strings.Repeat("a&", oneOf(random, 150, 4000, 30_000)), want),
		multipartForm(route, oneOf(random, 1, 20, 900), random.IntN(10), want),
	)
	r.fields = append(r.fields, "accept-encoding", oneOf(random, "identity", "gzip", "zstd"))

	// One part of the header takes most of its room.
	position := random.IntN(185)
	switch random.IntN(6) {
	case 0:
		r.fields = append(r.fields, fieldAt(position)...)
	case 1:
		r.fields = append(r.fields, "cookie", pairAt(2*position, "; "))
	case 2:
		r.fields = append(r.fields, oneOf(random, "user-agent", "origin", "accept", "authorization"), long(15_000))
	case 3:
		r.target += long(15_000)
	case 4:
		r.target += "?" + pairAt(position, "&")
	case 5:
		r.target += "?" + strings.Repeat("a&", 7500)
	}
	return r
}

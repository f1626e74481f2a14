package virtual

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestLinesOfAnIncompleteHeaderAreLimited(t *testing.T) {
	t.Parallel()
	lines := func(n int) string { return get + strings.Repeat("a:\r\n", n-1) }
	text := func(n int) string {
		return fmt.Sprintf("%sContent-Length: %d\r\n\r\n%s", post, n, strings.Repeat("\n", n))
	}

	for name, c := range map[string]struct {
		parts    []string // each arrives in reads of its own
		statuses []int
	}{
		"too many":                   {[]string{lines(201)}, []int{431}},
		"too many in a pipeline":     {[]string{get + "\r\n" + lines(3000)}, []int{200, 431}},
		"as many as allowed":         {[]string{lines(200), "\r\n"}, []int{200}},
		"a body has any number":      {[]string{text(5000) + get, "\r\n"}, []int{200, 200}},
		"a large body has them, too": {[]string{text(500_000) + get, "\r\n"}, []int{200, 200}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, discardBody, func(b *bubble) {
				g := b.start(`routes: [{path: /x, upstream: "${UPSTREAM}", buffer_requests: true}]`)
				conn, r := g.dial("")
				go func() {
					for _, part := range c.parts {
						fmt.Fprint(conn, part)
					}
				}()

				for _, status := range c.statuses {
					_, _ = io.Copy(io.Discard, g.readResponse(r, status).Body)
				}
			})
		})
	}
}

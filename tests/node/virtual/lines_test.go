package virtual

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

// A header may have 200 lines. The server counts them in its read buffer, where it must not count those of a body.
func TestLinesOfAnIncompleteHeaderAreLimited(t *testing.T) {
	t.Parallel()
	incompleteHeader := func(lines int) string { return getStart + strings.Repeat("a:\r\n", lines-1) } // and Host
	postLines := func(lines int) string {
		return fmt.Sprintf("%sContent-Length: %d\r\n\r\n%s", postStart, lines, strings.Repeat("\n", lines))
	}

	tests := []struct {
		name         string
		writes       []string // each arrives in reads of its own
		wantStatuses []int
	}{
		// These headers never get their empty line, so the 431 must come without it.
		{"too many", []string{incompleteHeader(201)}, []int{431}},
		{"too many in a pipeline", []string{getRequest + incompleteHeader(3000)}, []int{200, 431}},
		// The second write completes the header. Until then, the server waits and counts the lines in its buffer.
		{"as many as allowed", []string{incompleteHeader(200), "\r\n"}, []int{200}},
		// A body of line feeds, and then a GET. Large parts of a body bypass the read buffer.
		{"a body has any number", []string{postLines(5000) + getStart, "\r\n"}, []int{200, 200}},
		{"a large body has them, too", []string{postLines(500_000) + getStart, "\r\n"}, []int{200, 200}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inBubble(t, discardBody, func(b *bubble) {
				// With buffer_requests, the gateway has read the whole body before the upstream can respond.
				node := b.start(`routes: [{path: /x, upstream: "${UPSTREAM}", buffer_requests: true}]`)
				conn, r := node.dial("")

				go func() {
					for _, text := range test.writes {
						fmt.Fprint(conn, text)
					}
				}()

				for _, status := range test.wantStatuses {
					resp := node.expectResponse(r, status)
					_, _ = io.Copy(io.Discard, resp.Body)
				}
			})
		})
	}
}

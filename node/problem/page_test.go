package problem

import (
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestOnlyClientsThatRankHTMLFirstGetAPage(t *testing.T) {
	t.Parallel()
	f := func(accept string, want bool) {
		t.Helper()
		t.Run(testutil.CaseName(accept), func(t *testing.T) {
			t.Helper()
			if got := PrefersHTML(accept); got != want {
				t.Errorf("%q: got %v, want %v", accept, got, want)
			}
		})
	}

	f("text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,*/*;q=0.8", true) // Firefox, Chrome
	f("TEXT/HTML", true)
	f("", false)
	f("*/*", false)
	f("application/json, text/plain, */*", false) // axios
	f("text/html;q=0.5, application/json", false)
	f("application/json;q=0.5, text/html; q=0.9", true)
	f("application/problem+json", false)
}

func TestPageHasStatusTitleAdviceAndEscapedRequestID(t *testing.T) {
	t.Parallel()
	const (
		requestID = "<script>"
		noWait    = 0
	)

	page := string(UpstreamTimeout.Page(requestID, noWait))
	for _, want := range []string{
		"<h1>504</h1>",
		UpstreamTimeout.Title,
		"try again in a minute", // the advice for any 5xx
		"Request &lt;script&gt;",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page does not contain %q:\n%s", want, page)
		}
	}
}

// A wait of more than a minute is rounded up, so that a user who obeys is not rejected again. It is given in minutes up
// to two hours, in hours up to two days, and then in days.
func TestPageSaysHowLongToWait(t *testing.T) {
	t.Parallel()
	for wait, want := range map[time.Duration]string{
		time.Second:                    "wait a moment",
		time.Minute:                    "wait a moment",
		time.Minute + time.Millisecond: "in 2 minutes.",
		15 * time.Minute:               "in 15 minutes.",
		5*time.Hour + time.Second:      "in 6 hours.",
		20 * 24 * time.Hour:            "in 20 days.",
	} {
		t.Run(wait.String(), func(t *testing.T) {
			if page := string(RateLimited.Page("1", wait)); !strings.Contains(page, want) {
				t.Errorf("%v: the page does not contain %q:\n%s", wait, want, page)
			}
		})
	}
}

package problem

import (
	"fmt"
	"html"
	"strconv"
	"strings"
	"time"
)

// PageType is the media type of [Problem.Page].
const PageType = "text/html; charset=utf-8"

// Page returns the response body for a person in a browser. With a 429, wait is the time until the next
// request can be admitted. [CreditUsedUp] ignores it.
func (p *Problem) Page(requestID string, wait time.Duration) []byte {
	return fmt.Appendf(nil, `<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>%d</title>
<style>
:root { color-scheme: light dark }
body { font: 1rem/1.5 system-ui, sans-serif; max-width: 30rem; margin: 15vh auto; padding: 0 1rem }
small { opacity: .7; overflow-wrap: anywhere }
</style>
<h1>%[1]d</h1>
<p>%s</p>
<small>%s Request %s</small>
</html>
`, p.Status, p.advice(wait), html.EscapeString(p.Title), html.EscapeString(requestID))
}

// advice returns a sentence that tells a visitor of the site what to do next. The page needs it because the problem's
// title is written for operators.
func (p *Problem) advice(wait time.Duration) string {
	switch {
	case p.Status == 401:
		return "Please sign in, then open this page again."
	case p.Status == 403:
		return "You do not have access to this page. The operator of this site can help you."
	case p.Status == 404:
		return "There is no page at this address."
	case p == CreditUsedUp:
		return "Your credit is used up. The operator of this site can help you get more."
	case p.Status == 429 && wait > time.Minute:
		return "Please try again in " + roundUp(wait) + "."
	case p.Status == 429:
		return "Please wait a moment, then try again."
	case p.Status == 413:
		return "The data you sent is too large."
	case p.Status >= 500:
		return "This page is not available. Please try again in a minute."
	}
	return "Something went wrong. Please try again, or contact the operator of this site."
}

// roundUp returns a duration of more than a minute as text, such as "15 minutes". It rounds up to whole units.
func roundUp(wait time.Duration) string {
	const day = 24 * time.Hour
	count := func(unit time.Duration) int64 { return int64((wait + unit - 1) / unit) }

	switch {
	case wait <= 2*time.Hour:
		return fmt.Sprintf("%d minutes", count(time.Minute))
	case wait <= 2*day:
		return fmt.Sprintf("%d hours", count(time.Hour))
	}
	return fmt.Sprintf("%d days", count(day))
}

// PrefersHTML reports whether an Accept header asks for HTML rather than JSON. Browsers do so when they open a page.
// Programs accept anything, or JSON.
func PrefersHTML(accept string) bool {
	htmlQuality := quality(accept, "text/html", "text/*")
	if htmlQuality == 0 {
		return false
	}

	jsonQuality := quality(accept, "application/json", "application/problem+json", "application/*", "*/*")
	return htmlQuality > jsonQuality
}

// quality returns the q-value that an Accept header gives to a media type. It tries mediaTypes in order, and uses the
// first one that the header lists. If the header lists none, it returns 0.
func quality(accept string, mediaTypes ...string) float64 {
	for _, wanted := range mediaTypes {
		for part := range strings.SplitSeq(accept, ",") {
			name, parameters, _ := strings.Cut(part, ";")
			if !strings.EqualFold(strings.TrimSpace(name), wanted) {
				continue
			}

			_, text, _ := strings.Cut(parameters, "q=")
			if q, err := strconv.ParseFloat(strings.TrimSpace(text), 64); err == nil {
				return q
			}
			return 1 // the default
		}
	}
	return 0
}

package problem

import (
	"encoding/json"
	"html"
	"strconv"
	"strings"
)

// Templates replace [Problem.Page] and [Problem.Body]. They can contain {status}, {code}, {title} and {request_id}.
// Other braces are literal. An empty template replaces nothing.
type Templates struct{ HTML, JSON string }

// FillHTML returns a template with the values of the problem, escaped for HTML.
func (p *Problem) FillHTML(template, requestID string) []byte {
	return p.fill(template, requestID, html.EscapeString)
}

// FillJSON returns a template with the values of the problem, escaped for the inside of a JSON string.
func (p *Problem) FillJSON(template, requestID string) []byte {
	return p.fill(template, requestID, func(value string) string {
		quoted, _ := json.Marshal(value) // never fails for a string
		return string(quoted[1 : len(quoted)-1])
	})
}

// fill makes one pass, so a request ID that a client has chosen is never expanded.
func (p *Problem) fill(template, requestID string, escape func(string) string) []byte {
	return []byte(strings.NewReplacer(
		"{status}", strconv.Itoa(p.Status), "{code}", escape(p.Code),
		"{title}", escape(p.Title), "{request_id}", escape(requestID),
	).Replace(template))
}

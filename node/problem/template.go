package problem

import (
	"encoding/json"
	"html"
	"strconv"
	"strings"
)

// Templates replace [Problem.Page] and [Problem.Body]. They can contain {status}, {code}, {title} and {request_id}.
// Other braces are literal. If a template is empty, the built-in body is used.
type Templates struct{ HTML, JSON string }

// FillHTML fills in the placeholders of a template, with values that are escaped for HTML.
func (p *Problem) FillHTML(template, requestID string) []byte {
	return p.fill(template, requestID, html.EscapeString)
}

// FillJSON fills in the placeholders of a template, with values that are escaped for use inside a JSON string.
func (p *Problem) FillJSON(template, requestID string) []byte {
	return p.fill(template, requestID, func(value string) string {
		quoted, _ := json.Marshal(value) // never fails for a string
		return string(quoted[1 : len(quoted)-1])
	})
}

// fill replaces all placeholders in one pass, so a placeholder in a request ID that a client has chosen is never
// expanded.
func (p *Problem) fill(template, requestID string, escape func(string) string) []byte {
	replacer := strings.NewReplacer(
		"{status}", strconv.Itoa(p.Status),
		"{code}", escape(p.Code),
		"{title}", escape(p.Title),
		"{request_id}", escape(requestID),
	)
	return []byte(replacer.Replace(template))
}

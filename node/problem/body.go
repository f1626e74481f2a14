package problem

import (
	"encoding/json"
	"strings"
)

// ContentType is the media type of [Problem.Body].
const ContentType = "application/problem+json"

// bodyEnd follows the request ID in a body.
const bodyEnd = `"}`

// idEscaper escapes visible ASCII characters as package json does.
//
//nolint:gochecknoglobals // a constant
var idEscaper = strings.NewReplacer(`"`, `\"`, `\`, `\\`, "<", `\u003c`, ">", `\u003e`, "&", `\u0026`)

// Body returns the response body in JSON. It reveals nothing about the cause. requestID must come from package
// requestid, which allows only visible ASCII characters.
func (p *Problem) Body(requestID string) []byte { return p.AppendBody(nil, requestID) }

// AppendBody appends [Problem.Body] to b.
func (p *Problem) AppendBody(b []byte, requestID string) []byte {
	b = append(b, p.bodyStart...)
	b = append(b, idEscaper.Replace(requestID)...)
	return append(b, bodyEnd...)
}

// encodeStart returns the part of the body before the request ID.
func (p *Problem) encodeStart() string {
	type details struct {
		Type      string `json:"type"`
		Title     string `json:"title"`
		Status    int    `json:"status"`
		Code      string `json:"code"`
		RequestID string `json:"request_id"`
	}

	body, err := json.Marshal(details{
		Type:   "about:blank",
		Title:  p.Title,
		Status: p.Status,
		Code:   p.Code,
	})
	if err != nil {
		panic("BUG: a problem cannot be encoded: " + err.Error())
	}
	return strings.TrimSuffix(string(body), bodyEnd)
}

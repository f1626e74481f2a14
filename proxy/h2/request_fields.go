package h2

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
)

// requestFields validates the decoded fields of a header block, and copies them to a request. The validation prevents
// request smuggling: an HTTP/1.1 upstream could read a malformed field differently (RFC 9113 sections 8.2 and 10.3).
type requestFields struct {
	maxSize int
	header  *fasthttp.RequestHeader // nil if the block has trailers, which are only validated

	size      int // total of all fields
	malformed bool
	isRegular bool // a regular field has been seen, so no pseudo-header field may follow

	// These are the pseudo-header fields.
	method    string
	path      string
	scheme    string
	authority string

	host    string
	length  int64  // the Content-Length, or -1 if it is unknown
	cookies []byte // all cookie fields, joined

	expectsContinue bool
}

// reset prepares for the next header block. header is nil for trailers.
func (r *requestFields) reset(header *fasthttp.RequestHeader) {
	*r = requestFields{maxSize: r.maxSize, header: header, length: -1, cookies: r.cookies[:0]}
}

// isTooLarge reports whether the request must be rejected with a 431.
func (r *requestFields) isTooLarge() bool { return r.size > r.maxSize }

// add is the HPACK decoder's callback. It validates one field and stores it.
func (r *requestFields) add(f hpack.HeaderField) {
	r.size += int(f.Size())
	if r.malformed || r.isTooLarge() {
		return
	}

	r.malformed = !isFieldValue(f.Value)
	if f.IsPseudo() {
		part := r.pseudoHeader(f.Name)
		if part == nil || *part != "" || r.isRegular || r.header == nil {
			r.malformed = true
			return
		}
		*part = f.Value
		return
	}

	r.isRegular = true
	if !isFieldName(f.Name) || isConnectionField(f.Name) {
		r.malformed = true
		return
	}

	switch f.Name {
	case "te":
		r.malformed = r.malformed || f.Value != "trailers"
	case "host":
		r.malformed = r.malformed || r.host != ""
		r.host = f.Value
		return
	case "content-length":
		length, err := strconv.ParseInt(f.Value, 10, 62)
		isInvalid := err != nil || length < 0 || f.Value[0] == '+'
		isConflicting := r.length >= 0 && r.length != length
		r.malformed = r.malformed || isInvalid || isConflicting
		r.length = length
		return
	case "cookie": // clients may split it into several fields
		if len(r.cookies) > 0 {
			r.cookies = append(r.cookies, "; "...)
		}
		r.cookies = append(r.cookies, f.Value...)
		return
	case "expect":
		r.expectsContinue = strings.EqualFold(f.Value, "100-continue")
		return
	case "trailer": // trailers are not forwarded
		return
	}

	if r.header != nil && !r.malformed {
		r.header.Add(f.Name, f.Value)
	}
}

// pseudoHeader returns where a pseudo-header field is stored (RFC 9113 section 8.3.1), or nil if it is unknown.
func (r *requestFields) pseudoHeader(name string) *string {
	switch name {
	case ":method":
		return &r.method
	case ":path":
		return &r.path
	case ":scheme":
		return &r.scheme
	case ":authority":
		return &r.authority
	}
	return nil
}

// finish copies the pseudo-header fields and the cookies to the request. It returns false if the request is malformed.
func (r *requestFields) finish() bool {
	if r.malformed {
		return false
	}
	if r.header == nil {
		return true
	}

	authority := cmp.Or(r.authority, r.host)
	switch {
	case !httptoken.IsValid(r.method), !isTarget(authority) && authority != "":
		return false
	case r.host != "" && !strings.EqualFold(r.host, authority):
		return false
	case r.method == fasthttp.MethodConnect:
		r.path = authority // CONNECT has no :path; the handler rejects this method later
	case !isTarget(r.path), r.scheme != "http" && r.scheme != "https":
		return false
	}

	r.header.SetMethod(r.method)
	r.header.SetRequestURI(r.path)
	r.header.SetHost(authority)
	r.header.SetProtocol("HTTP/1.1")
	if len(r.cookies) > 0 {
		header.Add(r.header, []byte(fasthttp.HeaderCookie), r.cookies)
	}
	return true
}

// isConnectionField reports whether a field is connection-specific (RFC 9113 section 8.2.2).
func isConnectionField(name string) bool {
	return header.ClassOf(name).Has(header.NotInHTTP2) && !header.MayBeAlias(name)
}

// isFieldName reports whether name is a valid HTTP/2 field name, which must be in lower case.
func isFieldName(name string) bool {
	for i := range len(name) {
		if 'A' <= name[i] && name[i] <= 'Z' {
			return false
		}
	}
	return httptoken.IsValid(name)
}

// isFieldValue reports whether value can be forwarded unchanged over HTTP/1.1: it has no control characters other than
// tabs, and no white space at either end.
func isFieldValue(value string) bool {
	for i := range len(value) {
		if b := value[i]; (b < ' ' && b != '\t') || b == 0x7f {
			return false
		}
	}

	isSpace := func(b byte) bool { return b == ' ' || b == '\t' }
	return value == "" || (!isSpace(value[0]) && !isSpace(value[len(value)-1]))
}

// isTarget reports whether text can be a path or host. It must not be empty, and must have neither control characters
// nor spaces, which would cut it short in HTTP/1.1.
func isTarget(text string) bool {
	for i := range len(text) {
		if text[i] <= ' ' || text[i] == 0x7f {
			return false
		}
	}
	return text != ""
}

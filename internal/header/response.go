package header

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/valyala/fasthttp"
)

// These limit the fields and list elements in the header of an upstream's response, as package server does for
// requests. A size limit alone is not enough: a field of four bytes takes about 70 once it is parsed, and removing or
// copying fields by name takes quadratic time.
const (
	// MaxResponseFields leaves room for a response that deletes all cookies of a browser, which keeps 180 for a domain.
	MaxResponseFields = 1000
	// maxListedNames is for Connection, Trailer and Vary together. Real responses list up to ten.
	maxListedNames = 256
)

var (
	// ErrResponseTooLarge means that the header of a response exceeds a limit.
	ErrResponseTooLarge = errors.New("response header is too large")
	// ErrTooManyFields means that it exceeds [MaxResponseFields]. It wraps ErrResponseTooLarge.
	ErrTooManyFields = fmt.Errorf("%w: more than %d fields", ErrResponseTooLarge, MaxResponseFields)

	errTooManyNames = fmt.Errorf("%w: more than %d names in Connection, Trailer and Vary",
		ErrResponseTooLarge, maxListedNames)
)

// CheckResponse returns an error that wraps [ErrResponseTooLarge] if a header has too many fields, or lists too many
// field names. Trailers that were received count as listed in Trailer.
func CheckResponse(h *fasthttp.ResponseHeader) error {
	fields, names := 0, 0
	for name, value := range h.All() {
		fields++

		switch string(name) {
		case fasthttp.HeaderConnection, fasthttp.HeaderTrailer, fasthttp.HeaderVary:
			names += bytes.Count(value, []byte(",")) + 1
		}
	}
	return CheckCounts(fields, names)
}

// CheckCounts is like [CheckResponse] for a header that is still being read.
func CheckCounts(fields, names int) error {
	switch {
	case fields > MaxResponseFields:
		return ErrTooManyFields
	case names > maxListedNames:
		return errTooManyNames
	}
	return nil
}

// Package requestid chooses the ID by which logs, upstreams and error pages refer to a request.
package requestid

import (
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
)

// maxLength is the length in bytes of the longest request ID that a client may choose.
const maxLength = 128

// Choose returns the client's own ID if it is valid, and a new one otherwise.
func Choose(inbound []byte) string {
	if isValid(inbound) {
		return string(inbound)
	}
	return New()
}

// isValid reports whether id consists of 1 to 128 visible ASCII characters.
func isValid(id []byte) bool {
	for _, b := range id {
		if b <= ' ' || b > '~' {
			return false
		}
	}
	return len(id) > 0 && len(id) <= maxLength
}

// New returns 128 random bits in hexadecimal. Request IDs need not be secret, so math/rand is good enough.
func New() string {
	var raw [16]byte
	binary.LittleEndian.PutUint64(raw[:8], rand.Uint64())
	binary.LittleEndian.PutUint64(raw[8:], rand.Uint64())
	return hex.EncodeToString(raw[:])
}

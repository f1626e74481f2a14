package pipeline

import (
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
)

// maxRequestID is the length in bytes of the longest request ID that a client may choose.
const maxRequestID = 128

// requestID returns the client's own ID if it is valid, and a new one otherwise.
func requestID(inbound []byte) string {
	if isValidRequestID(inbound) {
		return string(inbound)
	}
	return newRequestID()
}

// isValidRequestID reports whether id consists of 1 to 128 visible ASCII characters.
func isValidRequestID(id []byte) bool {
	for _, b := range id {
		if b <= ' ' || b > '~' {
			return false
		}
	}
	return len(id) > 0 && len(id) <= maxRequestID
}

// newRequestID returns 128 random bits in hexadecimal. Request IDs need not be secret, so math/rand is good enough.
func newRequestID() string {
	var raw [16]byte
	binary.LittleEndian.PutUint64(raw[:8], rand.Uint64())
	binary.LittleEndian.PutUint64(raw[8:], rand.Uint64())
	return hex.EncodeToString(raw[:])
}

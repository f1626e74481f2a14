package grpc

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"testing"
)

// The first oversized message ends the stream, however the stream is split into reads.
func TestMessageLimit(t *testing.T) {
	t.Parallel()
	const limit = 20
	// Each message begins with five bytes: a flag that says whether it is compressed, and its size.
	appendPrefix := func(stream []byte, flags byte, size uint32) []byte {
		return binary.BigEndian.AppendUint32(append(stream, flags), size)
	}

	for range 1000 {
		// A random stream has up to nine messages within the limit, and then the beginning of a larger one.
		var stream []byte
		for range rand.IntN(10) {
			size := rand.IntN(limit + 1)
			stream = appendPrefix(stream, 0, uint32(size))
			// If these bytes were mistaken for a prefix, they would be a huge size.
			stream = append(stream, bytes.Repeat([]byte{0xff}, size)...)
		}
		stream = appendPrefix(stream, 1, limit+1+rand.Uint32N(1<<31)) // the limit holds for compressed ones too
		rejectAt := len(stream)                                       // as soon as the size is known
		stream = append(stream, make([]byte, rand.IntN(100))...)

		// It arrives in parts of 1 to 30 bytes.
		messages := MessageLimit{MaxBytes: limit}
		for read := 0; read < rejectAt; {
			part := stream[read:min(len(stream), read+1+rand.IntN(30))]
			read += len(part)
			if got, want := messages.Accept(part), read < rejectAt; got != want {
				t.Fatalf("after %d bytes of %x, Accept returned %t, want %t", read, stream, got, want)
			}
		}
	}
}

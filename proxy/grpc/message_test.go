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
	for range 1000 {
		var stream []byte
		for range rand.IntN(10) {
			size := rand.IntN(limit + 1)
			stream = binary.BigEndian.AppendUint32(append(stream, 0), uint32(size))
			stream = append(stream, bytes.Repeat([]byte{0xff}, size)...)
		}
		end := len(stream) + PrefixSize // of the prefix of a message that is too large
		stream = binary.BigEndian.AppendUint32(append(stream, 1), limit+1+rand.Uint32N(1<<31))
		stream = append(stream, make([]byte, rand.IntN(100))...)

		messages := MessageLimit{MaxBytes: limit}
		read := 0
		for read < len(stream) {
			part := stream[read:min(len(stream), read+1+rand.IntN(30))]
			read += len(part)
			if isAccepted := messages.Accept(part); isAccepted != (read < end) {
				t.Fatalf("after %d bytes, Accept returned %t; the message that is too large begins at %d: %x",
					read, isAccepted, end-PrefixSize, stream)
			} else if !isAccepted {
				break
			}
		}
	}
}

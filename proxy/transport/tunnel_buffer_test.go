package transport

import (
	"bytes"
	"testing"
)

func TestTunnelBorrowsALargeBufferForTheRestOfAMessage(t *testing.T) {
	buffer := tunnelBuffer{small: make([]byte, tunnelBufferSize)}
	message := bytes.Repeat([]byte("0123456789"), 5000)
	socket := bytes.NewBuffer(bytes.Clone(message))

	start, _ := buffer.read(socket)
	got := bytes.Clone(start)
	rest, _ := buffer.read(socket)
	got = append(got, rest...)
	if !bytes.Equal(got, message) {
		t.Errorf("two reads return %d bytes, want the whole message of %d", len(got), len(message))
	}

	buffer.read(socket) // waits for the next message
	if buffer.large != nil {
		t.Error("an idle tunnel has a large buffer")
	}
}

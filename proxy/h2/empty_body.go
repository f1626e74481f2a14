package h2

import (
	"errors"
	"io"
	"os"
	"time"
)

// awaitEmptyBody delays a request with "content-length: 0" until END_STREAM. It has no byte for
// [stream.holdBackLastByte], so its header alone would be a complete request to an upstream. If END_STREAM does not
// arrive within the read timeout, the stream is reset.
func (s *Stream) awaitEmptyBody() {
	if s.length != 0 {
		return
	}

	_ = s.SetReadDeadline(time.Now().Add(s.serverConn.limits.ReadTimeout))
	_, err := io.Copy(io.Discard, requestBody{s})
	_ = s.SetReadDeadline(time.Time{})

	if errors.Is(err, os.ErrDeadlineExceeded) {
		s.reset(canceled)
	}
}

package server

import (
	"io"

	"github.com/go-api-gateway-pro/gateway/internal/buffers"
	"github.com/go-api-gateway-pro/gateway/internal/splice"
)

// minSplicedBody is the size in bytes from which a body repays the four system calls for its pipe.
const minSplicedBody = 128 << 10

// ReadFrom implements [io.ReaderFrom]. fasthttp calls it to send a streamed response body of known length. Each part
// then goes to the client at once, instead of waiting in the write buffer.
//
// If neither side has TLS, and nothing has to look at a large body, it does not leave the kernel.
func (c *Conn) ReadFrom(r io.Reader) (int64, error) {
	body, isLimited := r.(*io.LimitedReader)
	isPlainSocket := c.socket != nil && c.records == nil
	if !isLimited || !isPlainSocket || body.N < minSplicedBody {
		return buffers.Copy(c, r)
	}

	source, isSource := body.R.(splice.Source)
	if !isSource || !source.CanSplice() {
		return buffers.Copy(c, r)
	}

	pipe := splice.Open()
	if pipe == nil {
		return buffers.Copy(c, r)
	}
	defer pipe.Close()

	sent, err := c.spliceFrom(source, pipe, body.N)
	body.N -= sent
	return sent, err
}

// spliceFrom sends size bytes. As with [Conn.Write], the write timeout and the turnstile apply.
func (c *Conn) spliceFrom(source splice.Source, pipe *splice.Pipe, size int64) (sent int64, err error) {
	var sentAtLastPass int64

	for sent < size {
		// The last part of a body can come together with io.EOF.
		filled, err := source.SpliceTo(pipe, int(min(size-sent, bytesPerPass)))
		if filled == 0 {
			return sent, err
		}

		n, err := pipe.Drain(c.timed.writeRaw)
		sent += int64(n)
		if err != nil {
			return sent, err
		}

		if sent-sentAtLastPass >= bytesPerPass {
			sentAtLastPass = sent
			c.waitForTurn(newWork)
		}
	}
	return sent, nil
}

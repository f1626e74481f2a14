//go:build unix

package proxy

import (
	"bytes"
	"io"
	"strconv"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/rawsock"
)

// maxRelayWait is the longest time until a [chunkRelay] makes an ordinary read. If an upstream dies right after a chunk, the socket reports
// both together, and only the next read finds the error. See TestStreamBreaksOffRightAfterAChunk.
const maxRelayWait = time.Second

// chunkRelay passes on small chunks, such as the events of a stream, with one read each.
//
// An ordinary Read needs two system calls for an event: the first one finds nothing, and only then does it wait. Package net cannot wait
// first, because it forgets at the start of each Read that the socket was ready. So the relay stays inside one [syscall.RawConn.Read] for many
// events. That saves a tenth of their CPU time.
//
// It only handles whole chunks. When it meets anything else, such as a large chunk or the last one, fasthttp reads the rest of the body.
type chunkRelay struct {
	body   *responseBody
	source *http1Body
	client io.Writer

	socket    uintptr
	hasSocket bool  // onReadable is running
	written   int64 // bytes
	err       error // of the client
}

// relayChunks writes as much of the body as a [chunkRelay] can. Unless it fails, the caller must read the rest.
func (r *responseBody) relayChunks(client io.Writer) (written int64, err error) {
	source, ok := r.source.(*http1Body)
	if !ok || source.wasRead || source.parsed.Header.ContentLength() != -1 || source.conn.isTLS || source.conn.raw == nil {
		return 0, nil
	}
	relay, c := &chunkRelay{body: r, source: source, client: client}, source.conn
	onReadable := relay.onReadable
	for {
		if _, err := source.reader.Peek(1); isTimeout(err) { // the ordinary read, with the idle timeout
			return relay.written, r.brokeOff(err)
		}
		_ = c.SetReadDeadline(time.Now().Add(min(maxRelayWait, c.readTimeout/10))) // if the connection is closed, the read fails too
		if err := c.raw.Read(onReadable); !isTimeout(err) {
			return relay.written, relay.err // other errors of the upstream happen again when the rest is read
		}
	}
}

// onReadable is called at once, and again when something has arrived. It returns false to wait for that.
func (r *chunkRelay) onReadable(socket uintptr) (isDone bool) {
	r.socket, r.hasSocket = socket, true
	defer func() { r.hasSocket = false }()
	reader := r.source.reader
	for mayHaveMore := true; r.sendChunks(); mayHaveMore = reader.Buffered() >= bufferSize {
		if !mayHaveMore {
			return false
		}
		reader.Reset(r) // it is empty
		if _, err := reader.Peek(1); err != nil {
			return !isNotReady(err)
		}
	}
	return true
}

// sendChunks sends the whole chunks that were read. It returns false if something else is left, or if the client has failed.
func (r *chunkRelay) sendChunks() bool {
	for reader := r.source.reader; reader.Buffered() > 0 && r.err == nil; {
		buffered, _ := reader.Peek(reader.Buffered()) // does not block
		data, rest := cutChunk(buffered)
		if len(data) == 0 {
			return false
		}
		r.body.count(data)
		var n int
		n, r.err = r.client.Write(data)
		r.written += int64(n)
		_, _ = reader.Discard(len(buffered) - len(rest)) // cannot fail
	}
	return r.err == nil
}

// cutChunk returns the data of the first chunk in b, and what follows it. There is no data if the chunk is incomplete, unusual or the last one.
func cutChunk(b []byte) (data, rest []byte) {
	line, rest, _ := bytes.Cut(b, []byte("\r\n"))
	size, err := strconv.ParseUint(string(line), 16, 16)
	if err != nil || int(size) > len(rest) || !bytes.HasPrefix(rest[size:], []byte("\r\n")) {
		return nil, b
	}
	return rest[:size], rest[size+2:]
}

// Read reads from the upstream. Inside onReadable it uses the socket itself, because the connection is locked.
func (r *chunkRelay) Read(b []byte) (int, error) {
	if !r.hasSocket {
		return r.source.conn.Read(b)
	}
	n, err := rawsock.Read(r.socket, b)
	if n == 0 && err == nil {
		return 0, io.EOF
	}
	return n, err
}

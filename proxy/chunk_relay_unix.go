//go:build unix

package proxy

import (
	"bytes"
	"io"
	"strconv"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/rawsock"
)

const (
	// maxRelayWait is the longest pause after which a [chunkRelay] makes an ordinary read. A chunk and a close that arrive together cause only
	// one wake-up, and only the next read finds the close. See TestStreamBreaksOffRightAfterAChunk.
	maxRelayWait = time.Second
	// readsPerDeadline is after how many reads the relay moves that deadline. Moving it costs CPU time, but reaching it costs more.
	readsPerDeadline = 8
)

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
	hasSocket bool // onReadable is running
	reads     int
	written   int64 // bytes
	writeErr  error
}

// relayChunks writes as much of the body as a [chunkRelay] can. Unless it fails, the caller must read the rest.
func (r *responseBody) relayChunks(client io.Writer) (written int64, err error) {
	source, ok := r.source.(*http1Body)
	if !ok || source.wasRead || source.parsed.Header.ContentLength() != -1 || source.conn.isTLS || source.conn.raw == nil {
		return 0, nil
	}
	relay := &chunkRelay{body: r, source: source, client: client}
	onReadable := relay.onReadable
	for {
		if _, err := source.reader.Peek(1); isTimeout(err) { // the ordinary read, with the idle timeout
			return relay.written, r.brokeOff(err)
		}
		relay.moveDeadline()
		if err := source.conn.raw.Read(onReadable); !isTimeout(err) {
			return relay.written, relay.writeErr // if the upstream has failed, reading the rest fails too
		}
	}
}

// moveDeadline sets the time of the next ordinary read.
func (r *chunkRelay) moveDeadline() {
	c := r.source.conn
	wait := min(maxRelayWait, c.readTimeout/10) // so that the idle timeout is at most a tenth late
	_ = c.SetReadDeadline(time.Now().Add(wait)) // if the connection is closed, the read fails too
}

// onReadable is called at once, and again when something has arrived. It returns false to wait for that.
func (r *chunkRelay) onReadable(socket uintptr) (isDone bool) {
	r.socket, r.hasSocket = socket, true
	defer func() { r.hasSocket = false }()
	if !r.sendChunks() { // from the ordinary read
		return true
	}
	reader := r.source.reader
	reader.Reset(r) // from now on, it reads through the relay. Its buffer is empty, so nothing is lost
	if _, err := reader.Peek(1); err != nil {
		return !isNotReady(err)
	}
	if r.reads++; r.reads%readsPerDeadline == 0 {
		r.moveDeadline()
	}
	// Only a read that does not fill the buffer has emptied the socket. And an upstream that sends so much gains nothing from the relay.
	return reader.Buffered() >= bufferSize || !r.sendChunks()
}

// sendChunks sends the whole chunks that were read. It returns false if something else is left, or if the client has failed.
func (r *chunkRelay) sendChunks() bool {
	for reader := r.source.reader; reader.Buffered() > 0 && r.writeErr == nil; {
		buffered, _ := reader.Peek(reader.Buffered()) // does not block
		data, rest := cutChunk(buffered)
		if len(data) == 0 {
			return false
		}
		r.body.count(data)
		var n int
		n, r.writeErr = r.client.Write(data)
		r.written += int64(n)
		_, _ = reader.Discard(len(buffered) - len(rest)) // cannot fail
	}
	return r.writeErr == nil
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

//go:build !race

package memory

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// protocol is how clients connect to the data port.
type protocol struct {
	name           string
	isHTTP2, isTLS bool
}

var (
	h1    = protocol{name: "h1"}
	h1TLS = protocol{name: "h1-tls", isTLS: true}
	h2    = protocol{name: "h2", isHTTP2: true}
	h2TLS = protocol{name: "h2-tls", isHTTP2: true, isTLS: true}

	allProtocols = []protocol{h1, h1TLS, h2, h2TLS}
)

// request is what a client sends, in any protocol.
type request struct {
	method string // GET by default
	target string
	fields []string // names in lower case, each followed by its value
	body   []byte
	reply  reply

	timeout time.Duration // for the whole exchange; [testutil.Timeout] by default
}

func (r request) deadline() time.Time { return time.Now().Add(cmp.Or(r.timeout, testutil.Timeout)) }

// allFields returns the request's fields with X-Reply and Content-Length.
func (r request) allFields() []string {
	reply := string(testutil.Must(json.Marshal(r.reply)))
	return append([]string{"x-reply", reply, "content-length", strconv.Itoa(len(r.body))}, r.fields...)
}

// stage is the point of a request at which a client stalls.
type stage string

const (
	inHeader    stage = "in the header"
	inBody      stage = "before the last byte of the body"
	inResponse  stage = "in the response"
	withFullTCP stage = "with full socket buffers" // which is the only way to stall a response over HTTP/1.1
)

// client is one connection.
type client interface {
	// exchange sends a request and reads its whole response.
	exchange(r request) (status int, err error)
	// stall sends a request up to a stage. The client cannot be used afterwards.
	stall(r request, at stage) error
}

// connect opens a connection to the data port.
func (n *node) connect() (client, error) {
	conn, err := n.dial(n.addr)
	if err != nil {
		return nil, err
	}

	if n.protocol.isTLS {
		config := &tls.Config{InsecureSkipVerify: true, DynamicRecordSizingDisabled: true}
		if n.protocol.isHTTP2 {
			config.NextProtos = []string{"h2"}
		}
		secure := tls.Client(conn, config)
		if err := secure.Handshake(); err != nil {
			return nil, err
		}
		conn = secure
	}

	if n.protocol.isHTTP2 {
		return newHTTP2Client(conn)
	}
	return newHTTP1Client(conn), nil
}

// connectToAdmin opens a connection to the admin port.
func (n *node) connectToAdmin() (client, error) {
	conn, err := n.dial(n.admin)
	return newHTTP1Client(conn), err
}

// patience is how long a client lets the node work before the next one begins. A node that needs longer, as on a busy
// machine, only holds less.
const patience = 15 * time.Millisecond

// push writes in the background, because the node may stop reading, or close the connection. It returns when it makes
// no more progress.
func push(conn net.Conn, parts ...[]byte) {
	_ = conn.SetDeadline(time.Time{})

	var written atomic.Int64
	go func() {
		for _, part := range parts {
			for chunk := range slices.Chunk(part, 64<<10) {
				n, _ := conn.Write(chunk)
				written.Add(int64(n))
			}
		}
	}()

	for seen := int64(-1); seen < written.Load(); time.Sleep(patience) {
		seen = written.Load()
	}
}

// repetitionsToFillTCP returns how often a client must send r, for the responses to exceed the socket buffers.
func repetitionsToFillTCP(r request) int {
	const socketBuffers = 700_000
	return min(1+socketBuffers/(1+r.reply.Body+r.reply.Long), 50)
}

// http1Client writes raw HTTP/1.1.
type http1Client struct {
	conn   net.Conn
	reader *bufio.Reader
}

func newHTTP1Client(conn net.Conn) *http1Client {
	return &http1Client{conn: conn, reader: bufio.NewReader(conn)}
}

// http1Header returns the text of a request, up to its empty line.
func http1Header(r request) []byte {
	text := fmt.Appendf(nil, "%s %s HTTP/1.1\r\nhost: localhost\r\n", cmp.Or(r.method, "GET"), r.target)
	for field := range slices.Chunk(r.allFields(), 2) {
		text = append(text, field[0]+":"+field[1]+"\r\n"...)
	}
	return append(text, "\r\n"...)
}

// exchange parses the response itself, because net/http refuses large trailers.
func (c *http1Client) exchange(r request) (status int, err error) {
	_ = c.conn.SetDeadline(r.deadline())
	if _, err := c.conn.Write(append(http1Header(r), r.body...)); err != nil {
		return 0, err
	}

	header, err := c.readUntilEmptyLine()
	if err != nil {
		return 0, err
	}
	if _, err := fmt.Sscanf(header, "HTTP/1.1 %d", &status); err != nil {
		return 0, err
	}

	_, rest, hasLength := strings.Cut(header, "Content-Length: ")
	if !hasLength {
		_, err = c.readUntilEmptyLine() // no chunk contains one
		return status, err
	}
	length, _, _ := strings.Cut(rest, "\r")
	_, err = c.reader.Discard(testutil.Must(strconv.Atoi(length)))
	return status, err
}

func (c *http1Client) readUntilEmptyLine() (string, error) {
	var text strings.Builder
	for {
		line, err := c.reader.ReadString('\n')
		if err != nil || line == "\r\n" {
			return text.String(), err
		}
		text.WriteString(line)
	}
}

func (c *http1Client) stall(r request, at stage) error {
	header := http1Header(r)
	switch at {
	case inHeader:
		push(c.conn, header[:len(header)-2])
	case inBody:
		push(c.conn, header, r.body[:len(r.body)-1])
	default:
		// A request that hangs has no response to fill the buffers with. If the node refused it, it would parse each
		// repetition too, and a busy machine would take too long for that.
		repetitions := repetitionsToFillTCP(r)
		if r.reply.Hangs {
			repetitions = 1
		}
		push(c.conn, slices.Repeat([][]byte{header, r.body}, repetitions)...)
	}
	return nil
}

// http2Client announces a window of zero, so it gets the body of a response only if it asks for it.
type http2Client struct {
	conn   net.Conn
	framer *http2.Framer
	nextID uint32

	// These fields describe the latest stream.
	id       uint32
	window   int // for sending
	status   int
	hasEnded bool
}

const (
	maxFrame   = 16 << 10
	wideWindow = 1 << 30
)

func newHTTP2Client(conn net.Conn) (*http2Client, error) {
	c := &http2Client{conn: conn, framer: http2.NewFramer(conn, bufio.NewReader(conn)), nextID: 1}
	c.framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	c.framer.SetMaxReadFrameSize(maxFrame)

	_, err := io.WriteString(conn, http2.ClientPreface)
	return c, errors.Join(err,
		c.framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize}),
		c.framer.WriteWindowUpdate(0, wideWindow))
}

// send opens a stream, and sends the request, but no further than a stage.
func (c *http2Client) send(r request, upTo stage) error {
	_ = c.conn.SetDeadline(r.deadline())
	*c = http2Client{conn: c.conn, framer: c.framer, nextID: c.nextID + 2, id: c.nextID, window: 65535}

	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	pseudo := []string{":method", cmp.Or(r.method, "GET"), ":scheme", "http", ":authority", "a", ":path", r.target}
	for field := range slices.Chunk(append(pseudo, r.allFields()...), 2) {
		_ = encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1], Sensitive: true}) // writes to memory
	}
	err := c.framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      c.id,
		BlockFragment: block.Bytes(),
		EndHeaders:    upTo != inHeader,
		EndStream:     len(r.body) == 0,
	})
	if upTo == inHeader {
		return err
	}

	body := r.body
	if upTo == inBody {
		body = body[:len(body)-1]
	}
	for err == nil && len(body) > 0 && c.status == 0 {
		size := min(len(body), c.window, maxFrame)
		if size == 0 {
			err = c.readFrame()
			continue
		}

		err = c.framer.WriteData(c.id, size == len(body) && upTo != inBody, body[:size])
		body = body[size:]
		c.window -= size
	}
	return err
}

// readFrame reads one frame, and updates the state of the latest stream. A reset of that stream is an error.
func (c *http2Client) readFrame() error {
	frame, err := c.framer.ReadFrame()
	if err != nil || frame.Header().StreamID != c.id {
		return err
	}

	switch f := frame.(type) {
	case *http2.WindowUpdateFrame:
		c.window += int(f.Increment)
	case *http2.MetaHeadersFrame:
		if status, _ := strconv.Atoi(f.PseudoValue("status")); status >= 200 {
			c.status = status
		}
		c.hasEnded = f.StreamEnded()
	case *http2.DataFrame:
		c.hasEnded = f.StreamEnded()
	case *http2.RSTStreamFrame:
		return fmt.Errorf("the stream was reset with %v", f.ErrCode)
	}
	return nil
}

func (c *http2Client) exchange(r request) (status int, err error) {
	err = errors.Join(c.send(r, inResponse), c.framer.WriteWindowUpdate(c.id, wideWindow))
	for err == nil && !c.hasEnded {
		err = c.readFrame()
	}
	return c.status, err
}

func (c *http2Client) stall(r request, at stage) error {
	if at == withFullTCP {
		return c.fillTCP(r)
	}

	err := c.send(r, at)
	for err == nil && at == inResponse && !r.reply.Hangs && c.status == 0 {
		err = c.readFrame()
	}
	return err
}

// fillTCP asks for more responses than the socket buffers hold. It then cancels them, so that only the connection is
// left to hold memory.
func (c *http2Client) fillTCP(r request) error {
	for range repetitionsToFillTCP(r) {
		err := errors.Join(c.send(r, withFullTCP), c.framer.WriteWindowUpdate(c.id, wideWindow))
		if err != nil {
			return err
		}

		time.Sleep(patience / 4)
		if err := c.framer.WriteRSTStream(c.id, http2.ErrCodeCancel); err != nil {
			return err
		}
	}
	return nil
}

// ping sends a PING, and discards all frames up to the answer.
func ping(f *http2.Framer) error {
	err := f.WritePing(false, [8]byte{})
	for isAnswered := false; err == nil && !isAnswered; {
		var frame http2.Frame
		frame, err = f.ReadFrame()
		_, isAnswered = frame.(*http2.PingFrame)
	}
	return err
}

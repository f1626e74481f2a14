package framing

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net"
	"net/http"
	"runtime"
	"sync"
	"syscall"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// response is what a client has received for one request.
type response struct {
	interim  []int  // the statuses of the 1xx responses before it
	status   int    // 0: there was no response
	header   string // as it was received
	id       string // from X-Request-ID
	body     string // without the framing; after a 101, all that has followed
	isLast   bool   // it announces the end of the connection
	isBroken bool   // the connection has ended before the response did
	err      error  // the response is malformed, or has not come in time
}

// transcript is what a client has received on one connection.
type transcript struct {
	responses []response // in the order of the requests, up to the end of the connection
	surplus   string     // what came after them
	err       error      // the connection could not be opened, or has not ended
}

// client sends in the background, so that it can read meanwhile.
type client struct {
	conn     *net.TCPConn
	outgoing chan string // closing it ends the sending side of the connection
	reader   *bufio.Reader
	received bytes.Buffer // all that reader has read from conn
}

// play sends a script on a new connection. It even sends what follows the end of the connection.
func play(addr string, s script) transcript {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return transcript{err: err}
	}
	_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))

	c := &client{conn: conn.(*net.TCPConn), outgoing: make(chan string, 2*len(s.requests))}
	c.reader = bufio.NewReader(io.TeeReader(conn, &c.received))
	stopSending := sync.OnceFunc(func() { close(c.outgoing) })

	var sending sync.WaitGroup
	sending.Go(func() { c.send(s.writeSize) })
	defer sending.Wait()
	defer conn.Close()

	var result transcript
	isOpen := true
	for i, r := range s.requests {
		if !r.isPipelined {
			c.outgoing <- pipelineFrom(s.requests[i:])
		}
		if !isOpen {
			continue
		}

		// For the gateway, a client that stops sending has left. So it does that only after the earlier responses.
		if r.verdict == incomplete {
			stopSending()
		}
		resp := c.receive(r)
		result.responses = append(result.responses, resp)
		isOpen = !resp.isLast && !resp.isBroken && resp.err == nil
	}

	stopSending()
	surplus, err := io.ReadAll(c.reader)
	result.surplus = string(surplus)
	if !isEnd(err) {
		result.err = err
	}
	return result
}

// pipelineFrom returns what the client sends before it waits for the response to the first request.
func pipelineFrom(requests []*request) (text string) {
	for i, r := range requests {
		if i > 0 && !r.isPipelined {
			break
		}
		text += r.header
		if !r.waitsForContinue {
			text += r.framedBody
		}
	}
	return text
}

// send ignores errors, because the gateway may close the connection before it has read everything.
func (c *client) send(writeSize int) {
	for text := range c.outgoing {
		// A long text gets longer writes, which keeps the test quick.
		size := max(writeSize, len(text)/100)
		for text != "" {
			n := min(size, len(text))
			_, _ = io.WriteString(c.conn, text[:n])
			text = text[n:]
			runtime.Gosched() // lets the gateway read this part alone
		}
	}
	_ = c.conn.CloseWrite()
}

// receive reads the response to r.
func (c *client) receive(r *request) (resp response) {
	for {
		if _, err := c.reader.Peek(1); err != nil {
			return resp.failWith(err)
		}
		start := c.offset()
		parsed, err := http.ReadResponse(c.reader, &http.Request{Method: r.method})
		if err != nil {
			return resp.failWith(err)
		}
		if r.waitsForContinue && len(resp.interim) == 0 {
			c.outgoing <- r.framedBody
		}

		isTunnel := parsed.StatusCode == http.StatusSwitchingProtocols
		if parsed.StatusCode < http.StatusOK && !isTunnel {
			resp.interim = append(resp.interim, parsed.StatusCode)
			continue
		}

		resp.status = parsed.StatusCode
		resp.header = string(c.received.Bytes()[start:c.offset()])
		resp.id = parsed.Header.Get("X-Request-ID")
		resp.isLast = parsed.Close || isTunnel

		var source io.Reader = parsed.Body
		if isTunnel {
			source = c.reader
		}
		body, err := io.ReadAll(source)
		resp.body = string(body)
		if err != nil {
			return resp.failWith(err)
		}
		return resp
	}
}

// offset returns how many of the received bytes have been parsed.
func (c *client) offset() int { return c.received.Len() - c.reader.Buffered() }

func (r response) failWith(err error) response {
	if isEnd(err) {
		r.isBroken = true
	} else {
		r.err = err
	}
	return r
}

// isEnd reports whether err says that the peer has closed the connection.
func isEnd(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
}

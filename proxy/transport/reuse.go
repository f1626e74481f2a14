package transport

import (
	"io"
	"net"
	"time"

	"github.com/valyala/fasthttp"
)

// This file decides whether an HTTP/1.1 connection gets another request, and how it is closed if not.

const (
	// timeWait is how long a local port stays in use after the gateway has closed a connection normally (TIME_WAIT).
	timeWait = time.Minute
	// maxTimeWait is how many WebSockets to one address may be in that state. Linux has 28,000 ports for each address.
	maxTimeWait = 4000
	// maxCloseWait is how long a response waits for an upstream that is about to close the connection.
	maxCloseWait = 10 * time.Millisecond
)

// isOrdinary reports whether a request and the header of its response leave a connection as they found it. Only then,
// and only if both messages are complete, is the connection safe for another user.
func isOrdinary(req *Request, hasBody bool, resp *fasthttp.Response) bool {
	// The connection still speaks HTTP with the same server. The status cannot tell, because Apache makes a tunnel as
	// soon as it sees Upgrade, even if the WebSocket is then refused.
	keepsProtocol := !req.Upgrade && !req.Header.IsConnect()

	// It belongs to no user.
	isAnonymous := !hasConnectionAuth(&req.Header)

	// Both sides agree on where the response ends.
	hasClearEnd := !mayHaveLateBody(resp)

	// They also agree on where the request ends. Python does not confirm that it closes the connection when asked to.
	leavesNoBody := !hasBody || (!req.Header.ConnectionClose() && !mayHaveUnreadBody(req, resp))

	return keepsProtocol && isAnonymous && hasClearEnd && leavesNoBody
}

// mayHaveLateBody reports whether a faulty upstream may send a body after a response header that must not have one (RFC
// 9112 section 6.3). For example, Django on gunicorn sends one in response to HEAD. The connection must not be reused
// then, or the next request would read that body as its response.
func mayHaveLateBody(resp *fasthttp.Response) bool {
	if resp.SkipBody {
		return true // the request was a HEAD
	}

	status := resp.StatusCode()
	forbidsBody := status == fasthttp.StatusNoContent || status == fasthttp.StatusNotModified
	size := resp.Header.ContentLength()
	return forbidsBody && (size > 0 || size == chunked)
}

// finish returns the connection to its pool after a round trip, or closes it. isComplete says whether the whole
// response was read.
func (c *conn) finish(isComplete bool) {
	wasAborted := !c.onCancel.Stop()
	isClean := isComplete && c.isOrdinary && !wasAborted
	reuse := isClean && c.staysOpen && c.reader.Buffered() == 0
	if !isClean {
		c.prepareClose(isComplete)
	}

	if c.reader != nil {
		releaseReader(c.reader)
	}
	c.reader = nil
	c.readTimeout = 0
	c.isOrdinary = false

	c.release(reuse)
}

// closeEarly ends a round trip that was canceled. Any goroutine may call it.
func (c *conn) closeEarly() {
	const isComplete = false
	c.prepareClose(isComplete)
	_ = c.socket.Close() // closing the TLS connection could block on its close_notify alert
}

// prepareClose chooses how a connection ends after an exchange that was not ordinary, or not complete. Any client can
// cause that, so it must not use up the local ports.
func (c *conn) prepareClose(isComplete bool) {
	switch {
	case c.isUpgrade:
		// Node.js leaves the errors of such a socket to the application, and exits if that ignores them. So the
		// upstream must read a normal end. If it has not finished, it must also be able to write once more, as it can
		// behind nginx.
		keepsPort := !isComplete && c.mayKeepPort()
		finishOnClose(c.socket, keepsPort)

	case isComplete && (c.mayBeSending || c.body.exists):
		// Users turn reuse off for upstreams that go on working after a response, and so would always cause the wait.
		if !c.staysOpen && !c.isSingleUse {
			c.awaitClose()
		}
		const keepsPort = false
		finishOnClose(c.socket, keepsPort) // a reset would discard what the upstream has not read yet

	default:
		resetOnClose(c.socket)
	}
}

// awaitClose lets the upstream close the connection first. If both ends closed it at the same moment, the local port
// would stay in TIME_WAIT in spite of finishOnClose.
func (c *conn) awaitClose() {
	if c.socket.SetReadDeadline(time.Now().Add(maxCloseWait)) == nil {
		_, _ = io.Copy(io.Discard, c.socket)
	}
}

// reservePort reports whether one more WebSocket may leave its port in TIME_WAIT, and counts it if so.
func (t *http1) reservePort() bool {
	if t.keptPorts.Add(1) > maxTimeWait {
		t.keptPorts.Add(-1)
		return false
	}

	time.AfterFunc(timeWait, func() { t.keptPorts.Add(-1) })
	return true
}

// resetOnClose makes Close send a TCP reset, which leaves no local port in TIME_WAIT.
func resetOnClose(socket net.Conn) {
	if tcp, ok := socket.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
}

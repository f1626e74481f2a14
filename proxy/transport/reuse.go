package transport

import (
	"net"
	"time"

	"github.com/valyala/fasthttp"
)

// This file decides whether an HTTP/1.1 connection gets another request, and how it is closed if not.

// upgradeGrace is how long a WebSocket handshake continues after its client has left. Many Node.js programs exit if
// they check a login, and then find the connection gone when they write their response.
const upgradeGrace = 3 * time.Second

// isOrdinary reports whether a request and the header of its response leave a connection as they found it. Only then,
// and only if both messages are complete, is the connection safe for another user.
func isOrdinary(req *Request, resp *fasthttp.Response) bool {
	// The connection still speaks HTTP with the same server. The status cannot tell, because Apache makes a tunnel as
	// soon as it sees Upgrade, even if the WebSocket is then refused.
	keepsProtocol := !req.Upgrade && !req.Header.IsConnect()

	// It belongs to no user.
	isAnonymous := !hasConnectionAuth(&req.Header)

	// Both sides agree on where the response ends.
	hasClearEnd := !mayHaveLateBody(resp)

	return keepsProtocol && isAnonymous && hasClearEnd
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
	wasAborted := !c.stopWatching()
	isClean := isComplete && c.isOrdinary && !wasAborted
	reuse := isClean && c.staysOpen && c.reader.Buffered() == 0
	if !isClean {
		c.avoidTimeWait()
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
	closeSocket := func() {
		c.avoidTimeWait()
		_ = c.socket.Close() // closing the TLS connection could block on its close_notify alert
	}

	if c.isUpgrade {
		time.AfterFunc(upgradeGrace, closeSocket)
	} else {
		closeSocket()
	}
}

// avoidTimeWait must precede any Close that a client can cause. After a normal close, the local port stays in TIME_WAIT
// for a minute, so that client could use up all local ports for an upstream.
//
// A reset also tells the upstream that an upload is incomplete. But the upstream of a WebSocket must read a normal end:
// Node.js leaves the errors of such a socket to the application, and exits if that ignores them.
func (c *conn) avoidTimeWait() {
	if c.isUpgrade {
		finishOnClose(c.socket)
	} else {
		resetOnClose(c.socket)
	}
}

// resetOnClose makes Close send a TCP reset, which leaves no local port in TIME_WAIT.
func resetOnClose(socket net.Conn) {
	if tcp, ok := socket.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
}

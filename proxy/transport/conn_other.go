//go:build !unix

package transport

import (
	"syscall"

	"github.com/valyala/fasthttp"
)

// poller cannot inspect sockets on this platform.
type poller struct{}

func (c *conn) initPoller() {}

func (c *conn) isIdle() bool { return true }

func (c *conn) writeAndWait(request *fasthttp.Request) error { return c.writeRequest(request) }

func (*conn) plainSocket() syscall.RawConn { return nil }

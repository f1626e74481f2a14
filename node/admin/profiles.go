package admin

import (
	"fmt"
	"net/http"
	"net/http/pprof"
	"strconv"
	"strings"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/adaptor"
)

// maxProfileSeconds bounds profiles and traces, because they slow the node down.
const maxProfileSeconds = 60

// rejectOtherSites is the middleware that keeps other websites from starting a profile (CSRF). A profile starts with a
// GET request, so a link or an image is enough, and a port without an admin token does not even require a login.
func rejectOtherSites(c fiber.Ctx) error {
	if isFromOtherSite(c) {
		return fiber.NewError(fiber.StatusForbidden, "cross-site requests for profiles are not allowed")
	}

	return c.Next()
}

// profile responds to GET /debug/pprof/*. Fiber's pprof middleware does not fit: it keeps a whole trace in memory,
// continues after the client has disconnected, and redirects to absolute paths.
func profile(c fiber.Ctx) error {
	if !strings.HasPrefix(c.Path(), "/debug/pprof/") {
		return redirect(c, "debug/pprof/") // add the trailing slash, which the index page's relative links need
	}

	name, err := pathParam(c, "*")
	if err != nil {
		return err
	}

	conn := connOf(c)
	serve := adaptor.HTTPHandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		profileHandler(name)(&streamingWriter{ResponseWriter: w, conn: conn}, r.WithContext(conn.ctx))
	})
	if err := serve(c); err != nil {
		return err
	}

	// Turn the plain-text errors of package pprof into this port's JSON errors.
	if status := c.Response().StatusCode(); status >= fiber.StatusBadRequest {
		return fiber.NewError(status, strings.TrimSpace(string(c.Response().Body())))
	}

	return nil
}

// profileHandler returns the handler for /debug/pprof/NAME.
func profileHandler(name string) http.HandlerFunc {
	switch name {
	case "cmdline":
		return pprof.Cmdline
	case "profile":
		return limitSeconds(pprof.Profile)
	case "symbol":
		return pprof.Symbol
	case "trace":
		return limitSeconds(pprof.Trace)
	}

	return pprof.Index // also serves heap, goroutine and the other named profiles
}

// limitSeconds rejects requests for more than maxProfileSeconds. It wraps the net/http handler, so that it parses the
// query exactly as package pprof does. A Fiber middleware could read a different value from the same query.
func limitSeconds(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		seconds, _ := strconv.ParseFloat(r.FormValue("seconds"), 64)
		if seconds > maxProfileSeconds {
			text := fmt.Sprintf("seconds must be at most %d, got %g", maxProfileSeconds, seconds)
			http.Error(w, text, http.StatusBadRequest)
			return
		}

		next(w, r)
	}
}

// streamingWriter streams a profile to the client. It flushes each write, because Fiber's net/http adaptor would
// otherwise buffer the whole response. An error response is not flushed, so that [profile] can still replace it with
// JSON.
type streamingWriter struct {
	http.ResponseWriter

	conn      *conn
	hasFailed bool
}

// WriteHeader implements [http.ResponseWriter].
func (w *streamingWriter) WriteHeader(status int) {
	w.hasFailed = status >= http.StatusBadRequest
	w.ResponseWriter.WriteHeader(status)
}

// Write implements [http.ResponseWriter].
func (w *streamingWriter) Write(data []byte) (int, error) {
	w.conn.allowWriteFor(responseTimeout) // renewed for each write, because a whole trace can take longer

	n, err := w.ResponseWriter.Write(data)
	if err != nil || w.hasFailed {
		return n, err
	}

	return n, http.NewResponseController(w.ResponseWriter).Flush()
}

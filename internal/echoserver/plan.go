package echoserver

import (
	"fmt"
	"net/http"
	"net/textproto"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	resetBefore = "1"
	resetMid    = "mid"

	halfCloseBefore = "1"
	halfCloseAfter  = "after"

	maxDelayMS = 600_000
	maxSize    = 256 << 20
	maxEvents  = 1_000_000
	maxFails   = 1_000_000
)

// plan is how the server responds to a request. The zero value is an echo.
type plan struct {
	delay     time.Duration
	status    int // 0: not given
	fail      int
	reset     string
	malformed bool
	halfClose string
	size      int
	sized     bool // size was given, which may be 0
	sse       int
	every     time.Duration
	close     bool
	trailers  bool
}

func (p plan) fails() bool {
	return p.status != 0 || p.reset != "" || p.delay != 0 || p.malformed || p.halfClose != ""
}

func (p plan) responseStatus() int {
	if p.status == 0 {
		return http.StatusOK
	}
	return p.status
}

// parsePlan reads the parameters from the query and the headers. The error contains the parameter, the value
// and what is allowed.
func parsePlan(r *http.Request) (plan, error) {
	in := params{r: r}
	p := plan{
		delay:     time.Duration(in.number("delay_ms", 0, maxDelayMS)) * time.Millisecond,
		status:    in.number("status", 200, 599),
		fail:      in.number("fail", 0, maxFails),
		reset:     in.choice("reset", resetBefore, resetMid),
		malformed: in.choice("malformed", "1") != "",
		halfClose: in.choice("half_close", halfCloseBefore, halfCloseAfter),
		size:      in.number("size", 0, maxSize),
		sized:     in.value("size") != "",
		sse:       in.number("sse", 0, maxEvents),
		every:     time.Duration(in.number("every_ms", 0, maxDelayMS)) * time.Millisecond,
		close:     in.choice("close", "1") != "",
		trailers:  in.choice("trailers", "1") != "",
	}
	return p, in.err
}

// params reads parameters and keeps the first error.
type params struct {
	r   *http.Request
	err error
}

func (in *params) value(name string) string {
	if v := in.r.URL.Query().Get(name); v != "" {
		return v
	}
	header := textproto.CanonicalMIMEHeaderKey("X-Echo-" + strings.ReplaceAll(name, "_", "-"))
	return in.r.Header.Get(header)
}

func (in *params) number(name string, low, high int) int {
	text := in.value(name)
	if text == "" {
		return 0
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < low || n > high {
		in.fail("%s: must be a whole number from %d to %d, got %q", name, low, high, text)
		return 0
	}
	return n
}

func (in *params) choice(name string, allowed ...string) string {
	text := in.value(name)
	if text != "" && !slices.Contains(allowed, text) {
		in.fail("%s: must be one of %s, got %q", name, strings.Join(allowed, ", "), text)
		return ""
	}
	return text
}

func (in *params) fail(format string, args ...any) {
	if in.err == nil {
		in.err = fmt.Errorf(format, args...)
	}
}

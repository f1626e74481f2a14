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

// The values of the parameters reset and half_close.
const (
	resetBefore = "1"
	resetMid    = "mid"

	halfCloseBefore = "1"
	halfCloseAfter  = "after"
)

// The largest values of the numeric parameters.
const (
	maxDelayMS = 600_000
	maxSize    = 256 << 20
	maxEvents  = 1_000_000
	maxFails   = 1_000_000
)

// plan says how the server responds to a request. Its fields hold the parameters that the package comment lists. The
// zero value echoes the request.
type plan struct {
	delay     time.Duration
	status    int // 0 if the parameter is absent
	fail      int
	reset     string
	malformed bool
	halfClose string
	size      int
	hasSize   bool // distinguishes size=0 from an absent parameter
	events    int  // the parameter sse
	every     time.Duration
	close     bool
	trailers  bool
}

// hasFailure reports whether the plan simulates a failure. Any delay or explicit status counts as one.
func (p plan) hasFailure() bool {
	return p.status != 0 || p.reset != "" || p.delay != 0 || p.malformed || p.halfClose != ""
}

func (p plan) responseStatus() int {
	if p.status == 0 {
		return http.StatusOK
	}
	return p.status
}

// parsePlan reads the parameters from the query and the headers. The error names the first invalid parameter, its
// value, and what is allowed.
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
		hasSize:   in.value("size") != "",
		events:    in.number("sse", 0, maxEvents),
		every:     time.Duration(in.number("every_ms", 0, maxDelayMS)) * time.Millisecond,
		close:     in.choice("close", "1") != "",
		trailers:  in.choice("trailers", "1") != "",
	}
	return p, in.err
}

// params reads the parameters of a request. Its methods return the zero value for an absent or invalid parameter, and
// keep the first error in err, so that the caller only has to check once.
type params struct {
	r   *http.Request
	err error
}

// value returns a parameter from the query or, if it is not there, from its X-Echo header.
func (in *params) value(name string) string {
	if v := in.r.URL.Query().Get(name); v != "" {
		return v
	}
	header := textproto.CanonicalMIMEHeaderKey("X-Echo-" + strings.ReplaceAll(name, "_", "-"))
	return in.r.Header.Get(header)
}

// number returns a parameter that must be an integer from low to high, inclusive.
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

// choice returns a parameter that must be one of the allowed values.
func (in *params) choice(name string, allowed ...string) string {
	text := in.value(name)
	if text != "" && !slices.Contains(allowed, text) {
		in.fail("%s: must be one of %s, got %q", name, strings.Join(allowed, ", "), text)
		return ""
	}
	return text
}

// fail records an error, unless there already is one.
func (in *params) fail(format string, args ...any) {
	if in.err == nil {
		in.err = fmt.Errorf(format, args...)
	}
}

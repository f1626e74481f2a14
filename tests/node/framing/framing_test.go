package framing

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
)

// A valid request reaches the upstream whole, once and in order, and gets its own response. Nothing else reaches the
// upstream as a request: no invalid one, nothing after it, and no part of a body.
func TestGeneratedRequestsKeepTheirBoundaries(t *testing.T) {
	scripts := generateAll(dataRoutes)

	got := run(t, "", dataPort, scripts)

	arrivals := map[string][]arrival{} // by seed
	for _, a := range got.arrivals {
		seed, _, _ := strings.Cut(a.id, ".")
		arrivals[seed] = append(arrivals[seed], a)
	}
	for i, s := range scripts {
		seed := fmt.Sprint(s.seed)
		err := errors.Join(checkTranscript(s, got.transcripts[i]), checkArrivals(s, got.transcripts[i], arrivals[seed]))
		if err != nil {
			t.Errorf("-first-seed %s -seeds 1: %v", seed, err)
		}
		delete(arrivals, seed)
	}
	for _, smuggled := range arrivals {
		t.Errorf("the upstream got %s, which no client has sent as a request", smuggled[0].RequestURI)
	}
}

// checkTranscript checks what the client has received.
func checkTranscript(s script, got transcript) error {
	for i, resp := range got.responses {
		r := s.requests[i]
		if err := errors.Join(resp.err, checkResponse(r, resp), checkInterim(r, resp)); err != nil {
			return fmt.Errorf("%w\n%v\ngot %v %q with the body %.200q", err, r, resp.interim, resp.header, resp.body)
		}
	}

	if got.surplus != "" && !mayHaveUnexpectedBody(s.requests[len(got.responses)-1], got.surplus) {
		return fmt.Errorf("got %.200q after the response to the %v", got.surplus, s.requests[len(got.responses)-1])
	}
	return got.err
}

// mayHaveUnexpectedBody reports whether surplus is the body of an error for a HEAD request. A server that cannot parse
// a request does not know its method.
func mayHaveUnexpectedBody(r *request, surplus string) bool {
	return r.method == "HEAD" && r.verdict != valid && strings.HasPrefix(surplus, "{") &&
		!strings.Contains(surplus, "HTTP/1.")
}

// isRefusal reports whether the response says that the request could not be read.
func (r response) isRefusal() bool { return slices.Contains([]int{400, 431, 505}, r.status) }

func checkResponse(r *request, resp response) error {
	isOwnResponse := !r.route.isProxied && resp.status == r.route.status
	isRejected := resp.isRefusal() || (resp.status == http.StatusRequestEntityTooLarge && r.isTooLarge())

	switch {
	case r.verdict == incomplete:
		if resp.status != 0 && !isOwnResponse && !slices.Contains([]int{400, 413, 499}, resp.status) {
			return errors.New("want no response, or an error")
		}
	case r.verdict == invalid, r.verdict == tolerable && resp.isRefusal():
		if !resp.isRefusal() || !resp.isLast || resp.isBroken {
			return errors.New("want a refusal that closes the connection")
		}
	case r.verdict == invalidBody:
		if (!isRejected && !isOwnResponse) || !resp.isLast || resp.isBroken {
			return errors.New("want a response of the gateway that closes the connection")
		}
	case r.breaksOff():
		_, whole := r.answer.content(r.id)
		if resp.status != http.StatusBadGateway && (!resp.isBroken || !strings.HasPrefix(whole, resp.body)) {
			return errors.New("want a 502, or the beginning of a response that breaks off")
		}
	default:
		return errors.Join(checkContent(r, resp), checkFraming(r, resp))
	}
	return nil
}

// checkContent checks that a request that was served has got its own response.
func checkContent(r *request, resp response) error {
	if resp.isBroken || resp.id != r.id {
		return errors.New("want a complete response with the ID of the request")
	}
	if r.isTooLarge() && resp.status == http.StatusRequestEntityTooLarge {
		return nil
	}

	switch {
	case !r.route.isProxied && resp.status != r.route.status:
		return fmt.Errorf("want status %d", r.route.status)
	case !r.route.isProxied:
		return nil
	case r.isTooLarge():
		return errors.New("want status 413")
	}

	status, body := r.answer.content(r.id)
	if r.method == "HEAD" {
		body = ""
	}
	if r.answer == switchProtocols {
		body = r.framedBody
	}
	if resp.status != status || resp.body != body {
		return fmt.Errorf("want status %d and the body %.50q (%d bytes)", status, body, len(body))
	}
	return nil
}

// checkFraming checks what net/http's parser tolerates, and whether the connection is kept.
func checkFraming(r *request, resp response) error {
	header := strings.ToLower(resp.header)
	isChunked := strings.Contains(header, "\ntransfer-encoding:")
	mayBeUnread := r.framedBody != "" && (!r.route.isProxied || r.isTooLarge())

	switch {
	case isChunked && strings.Contains(header, "\ncontent-length:"):
		return errors.New("want only one of Content-Length and Transfer-Encoding")
	case isChunked && r.isHTTP10():
		return errors.New("want no chunks for HTTP/1.0")
	case r.isHTTP10() && !resp.isLast && !strings.Contains(header, "\nconnection: keep-alive\r"):
		return errors.New("want a Connection header for HTTP/1.0")
	case r.asksToClose && !resp.isLast:
		return errors.New("want the connection to be closed")
	case resp.isLast && !r.mayEndConnection() && !mayBeUnread:
		return errors.New("want the connection to be kept")
	}
	return nil
}

// checkInterim checks that the client gets only the 1xx responses that it can expect, each at most once.
func checkInterim(r *request, resp response) error {
	rest := resp.interim
	if r.expects && !r.isHTTP10() && len(rest) > 0 && rest[0] == http.StatusContinue {
		rest = rest[1:]
	}
	if r.isAnswered(earlyHints) && !r.isHTTP10() && len(rest) > 0 && rest[0] == http.StatusEarlyHints {
		rest = rest[1:]
	}

	if len(rest) > 0 {
		return fmt.Errorf("want no interim response with status %d", rest[0])
	}
	return nil
}

// checkArrivals checks what the upstream has received of one script.
func checkArrivals(s script, got transcript, arrivals []arrival) error {
	var want []*request
	for i, resp := range got.responses {
		r := s.requests[i]
		isAccepted := r.verdict == valid || (r.verdict == tolerable && !resp.isRefusal())
		if isAccepted && r.route.isProxied && !r.isTooLarge() {
			want = append(want, r)
		}
	}

	for _, a := range arrivals {
		if !a.isComplete {
			// The gateway streams a body until it finds the fault.
			i := slices.IndexFunc(s.requests[:len(got.responses)], func(r *request) bool { return r.id == a.id })
			if i < 0 || s.requests[i].verdict == invalid || !s.requests[i].route.isProxied {
				return fmt.Errorf("the upstream got the beginning of %s, want nothing of it", a.RequestURI)
			}
			continue
		}

		if len(want) == 0 {
			return fmt.Errorf("the upstream got %s, want no further request", a.RequestURI)
		}
		r := want[0]
		want = want[1:]
		if a.Method != r.method || a.RequestURI != r.target() || a.body != r.body {
			return fmt.Errorf("the upstream got %s %s with %.80q (%d bytes), want the %v",
				a.Method, a.RequestURI, a.body, len(a.body), r)
		}
	}

	if len(want) > 0 {
		return fmt.Errorf("the upstream did not get the %v", want[0])
	}
	return nil
}

package admin

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/audit"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

// Override is the state that an operator sets for a circuit breaker.
type Override struct {
	Backend string        // a name from GET /cluster
	State   string        // open, closed or auto
	Hold    time.Duration // 0 for auto
}

func (o Override) String() string {
	if o.State == breaker.Auto.String() {
		return o.State
	}
	return fmt.Sprintf("%s for %d s", o.State, int(o.Hold.Seconds()))
}

// override responds to POST /cluster/breakers.
func (s *Server) override(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxRequestBytes))
	if _, isTooLarge := errors.AsType[*http.MaxBytesError](err); isTooLarge {
		s.reject(w, http.StatusRequestEntityTooLarge, fieldError{"", fmt.Sprintf("body must be at most %d bytes", maxRequestBytes)})
		return
	}
	if err != nil {
		s.reject(w, http.StatusBadRequest, fieldError{"", "cannot read the body: " + err.Error()})
		return
	}
	o, errs := parseOverride(body)
	if len(errs) > 0 {
		s.reject(w, http.StatusBadRequest, errs...)
		return
	}
	switch was, change, err := s.opts.Override(o); {
	case errors.Is(err, breaker.ErrUnknownBackend):
		s.reject(w, http.StatusNotFound, fieldError{"backend", fmt.Sprintf("must be one that GET /cluster lists, got %q", o.Backend)})
	case err != nil:
		s.reject(w, http.StatusConflict, fieldError{"", err.Error()})
	default:
		event := audit.Event{Action: "override_breaker", Subject: o.Backend, Old: was, New: o.String()}
		answer := map[string]any{"backend": o.Backend, "state": o.State, "for_s": int(o.Hold.Seconds())}
		s.writeReceipt(w, http.StatusOK, answer, s.record(r, event, change))
	}
}

// parseOverride decodes the body of a request and returns all errors in it.
func parseOverride(body []byte) (Override, []fieldError) {
	fields := map[string]json.RawMessage{}
	dec := json.NewDecoder(bytes.NewReader(body))
	if err := dec.Decode(&fields); err != nil || dec.More() {
		return Override{}, []fieldError{{"", `body must be one JSON object such as {"backend": "users:8080", "state": "open", "for_s": 60}`}}
	}
	var o Override
	var seconds int
	var errs []fieldError
	read := func(field string, into any, allowed string) (ok bool) {
		raw, given := fields[field]
		delete(fields, field)
		ok = given && json.Unmarshal(raw, into) == nil && string(raw) != "null"
		if !ok {
			errs = append(errs, fieldError{field, "must be " + allowed + ", got " + cmp.Or(string(raw), "nothing")})
		}
		return ok
	}
	read("backend", &o.Backend, "the name of a backend")
	read("state", &o.State, "one of open, closed, auto")
	mode, err := breaker.ParseMode(o.State)
	if err != nil && o.State != "" {
		errs = append(errs, fieldError{"state", err.Error()})
	}
	maxSeconds := int(breaker.MaxOverride / time.Second)
	if _, given := fields["for_s"]; given || mode != breaker.Auto {
		ok := read("for_s", &seconds, fmt.Sprintf("a whole number of seconds between 1 and %d", maxSeconds))
		if ok && mode != breaker.Auto && (seconds < 1 || seconds > maxSeconds) {
			errs = append(errs, fieldError{"for_s", fmt.Sprintf("must be between 1 and %d, got %d", maxSeconds, seconds)})
		}
	}
	for _, unknown := range slices.Sorted(maps.Keys(fields)) {
		errs = append(errs, fieldError{unknown, "unknown field, allowed: backend, for_s, state"})
	}
	o.Hold = time.Duration(seconds) * time.Second
	return o, errs
}

package admin

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// maxRequestBytes bounds the body of a request.
const maxRequestBytes = 4 << 10

// readJSON decodes the body of a request. If it is not like the example, readJSON responds and returns false.
func (s *Server) readJSON(w http.ResponseWriter, r *http.Request, into any, example string) bool {
	body := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequestBytes))
	body.DisallowUnknownFields()
	err := body.Decode(into)
	if err == nil && body.Decode(&struct{}{}) == io.EOF {
		return true
	}
	problem := fieldError{"", "body must be one JSON object such as " + example}
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		problem.Field = wrong.Field
	} else if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		problem.Text = fmt.Sprintf("body must be at most %d bytes", maxRequestBytes)
	} else if err != nil && err != io.EOF {
		problem.Text += ": " + strings.TrimPrefix(err.Error(), "json: ")
	}
	s.reject(w, http.StatusBadRequest, problem)
	return false
}

const (
	// maxResponses is how many lists one user receives at the same time. Each can keep megabytes in memory
	// until it was read.
	maxResponses = 4
	// responseTimeout is how long a client may take to read one.
	responseTimeout = 45 * time.Second
)

// serveJSON returns a handler that responds with the current value. It waits while the user receives too many others.
func (s *Server) serveJSON(value func() any) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		stored, _ := s.responses.LoadOrStore(userOf(r), make(chan struct{}, maxResponses))
		slots := stored.(chan struct{})
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		case <-r.Context().Done(): // the client has disconnected
			return
		}
		if s.auth.authenticate(r) != userOf(r) {
			// The wait can take minutes, see TestRemovedUserGetsNoResponseThatHasWaited.
			http.Error(w, "the session has ended", http.StatusUnauthorized)
			return
		}
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(responseTimeout)) // net/http supports it
		s.writeJSON(w, http.StatusOK, value())
	}
}

func (s *Server) writeJSON(w http.ResponseWriter, status int, value any) {
	body, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		s.opts.Log.Error().Err(err).Msg("cannot encode an admin response")
		http.Error(w, "internal error", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n')) // fails only if the client has disconnected
}

// fieldError is an error in one field of a request.
type fieldError struct {
	Field string `json:"field"`
	Text  string `json:"error"`
}

// fieldErrors converts joined errors that begin with the name of a field.
func fieldErrors(err error) (errs []fieldError) {
	for _, e := range check.Fields(err) {
		errs = append(errs, fieldError{e.Path, e.Text})
	}
	return errs
}

// reject responds with one or more errors.
func (s *Server) reject(w http.ResponseWriter, status int, errs ...fieldError) {
	body, err := json.Marshal(map[string]any{"status": status, "errors": errs})
	if err != nil {
		s.opts.Log.Error().Err(err).Msg("cannot encode an error response")
	}
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n')) // fails only if the client has disconnected
}

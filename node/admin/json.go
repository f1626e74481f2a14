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
func readJSON(w http.ResponseWriter, r *http.Request, into any, example string) bool {
	body := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequestBytes))
	body.DisallowUnknownFields()
	err := body.Decode(into)
	if err == nil && body.Decode(&struct{}{}) == io.EOF {
		return true
	}
	problem := &check.FieldError{Text: "body must be one JSON object such as " + example}
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		problem.Path = wrong.Field
	} else if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		problem.Text = fmt.Sprintf("body must be at most %d bytes", maxRequestBytes)
	} else if err != nil && err != io.EOF {
		problem.Text += ": " + strings.TrimPrefix(err.Error(), "json: ")
	}
	writeError(w, http.StatusBadRequest, problem)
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
			writeError(w, http.StatusUnauthorized, errSessionEnded)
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
		writeError(w, http.StatusInternalServerError, errors.New("internal error"))
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n')) // fails only if the client has disconnected
}

// writeError writes every error response of the port. It lists each error that is joined in err, with its field if it
// is a [check.FieldError].
func writeError(w http.ResponseWriter, status int, err error) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	// It fails only if the client has disconnected.
	_ = json.NewEncoder(w).Encode(map[string]any{"status": status, "errors": check.Fields(err)})
}

// textErrorWriter passes the plain text errors of handlers from other packages to [writeError]: the 404 and 405 of
// [http.ServeMux], and the errors of profiles and built-in endpoints. Like [http.Error], they write their text at once.
type textErrorWriter struct {
	http.ResponseWriter

	status int // of an error whose text is the next write; 0: none
}

// WriteHeader implements [http.ResponseWriter].
func (w *textErrorWriter) WriteHeader(status int) {
	if status >= http.StatusBadRequest && strings.HasPrefix(w.Header().Get("Content-Type"), "text/plain") {
		w.status = status
	} else {
		w.ResponseWriter.WriteHeader(status)
	}
}

// Write implements [http.ResponseWriter].
func (w *textErrorWriter) Write(text []byte) (int, error) {
	if w.status == 0 {
		return w.ResponseWriter.Write(text)
	}
	writeError(w.ResponseWriter, w.status, errors.New(strings.TrimSpace(string(text))))
	return len(text), nil
}

// Unwrap is for [http.ResponseController].
func (w *textErrorWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

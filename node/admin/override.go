package admin

import (
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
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
	var request struct {
		Backend string `json:"backend"`
		State   string `json:"state"`
		ForS    int    `json:"for_s"`
	}
	if !readJSON(w, r, &request, `{"backend": "users:8080", "state": "open", "for_s": 60}`) {
		return
	}
	mode, err := breaker.ParseMode(request.State)
	err = check.Section("state", err)
	if mode != breaker.Auto {
		err = errors.Join(err, check.Between("for_s", request.ForS, 1, int(breaker.MaxOverride/time.Second)))
	}
	if err != nil {
		writeError(w, http.StatusBadRequest, err)
		return
	}
	o := Override{request.Backend, request.State, time.Duration(request.ForS) * time.Second}
	stale := s.refresh(r)

	switch was, change, err := s.opts.Override(o); {
	case errors.Is(err, breaker.ErrUnknownBackend):
		writeError(w, http.StatusNotFound, fmt.Errorf("no backend %q; see gateway breakers list", o.Backend))
	case err != nil:
		writeError(w, http.StatusConflict, err)
	default:
		event := audit.Event{Action: "override_breaker", Subject: o.Backend, Old: was, New: o.String()}
		answer := map[string]any{"backend": o.Backend, "state": o.State, "for_s": int(o.Hold.Seconds())}
		s.writeReceipt(w, http.StatusOK, answer, doubtReceipt(s.record(r, event, change), stale))
	}
}

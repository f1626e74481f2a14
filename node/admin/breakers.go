package admin

import (
	"errors"
	"fmt"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

// Override is the state that an operator sets for a circuit breaker.
type Override struct {
	Backend string        // a name from GET /cluster
	State   string        // open, closed or auto
	Hold    time.Duration // how long the state is forced; 0 for auto
}

// String describes the override for the audit log, such as "open for 60 s".
func (o Override) String() string {
	if o.State == breaker.Auto.String() {
		return o.State
	}
	return fmt.Sprintf("%s for %d s", o.State, int(o.Hold.Seconds()))
}

// overrideRequest is the body of POST /cluster/breakers.
type overrideRequest struct {
	Backend string `json:"backend"`
	ForS    int    `json:"for_s"`
	State   string `json:"state"`
}

// overrideResponse is the response of POST /cluster/breakers.
type overrideResponse struct {
	overrideRequest
	replicated.Receipt
}

// override responds to POST /cluster/breakers.
func (s *Server) override(c fiber.Ctx) error {
	var request overrideRequest
	if err := readJSON(c, &request, `{"backend": "users:8080", "state": "open", "for_s": 60}`); err != nil {
		return err
	}

	mode, err := breaker.ParseMode(request.State)
	err = check.Section("state", err)
	if mode != breaker.Auto {
		err = errors.Join(err, check.Between("for_s", request.ForS, 1, int(breaker.MaxOverride/time.Second)))
	}
	if err != nil {
		return withStatus(fiber.StatusBadRequest, err)
	}

	stale := s.refresh(c)

	override := Override{
		Backend: request.Backend,
		State:   request.State,
		Hold:    time.Duration(request.ForS) * time.Second,
	}
	was, change, err := s.opts.Override(override)
	if errors.Is(err, breaker.ErrUnknownBackend) {
		return withStatus(fiber.StatusNotFound, fmt.Errorf("no backend %q; see gateway breakers list", request.Backend))
	}
	if err != nil {
		return withStatus(fiber.StatusConflict, err)
	}

	event := audit.Event{Action: audit.OverrideBreaker, Subject: override.Backend, Old: was, New: override.String()}
	receipt := warnIfStale(s.record(c, event, change), stale)

	return sendJSON(c, statusOf(receipt), overrideResponse{overrideRequest: request, Receipt: receipt})
}

package admin

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
	"github.com/go-api-gateway-pro/gateway/node/server/acme"
)

// renewRequest is the body of POST /certificates/renew.
type renewRequest struct {
	Domain string `json:"domain"`
}

// renewCertificate responds to POST /certificates/renew. It does not wait for the order, which can take minutes.
func (s *Server) renewCertificate(c fiber.Ctx) error {
	var request renewRequest
	if err := readJSON(c, &request, `{"domain": "api.example.com"}`); err != nil {
		return err
	}
	domain := strings.ToLower(request.Domain)

	before, err := s.opts.RenewCertificate(c.Context(), domain)
	switch {
	case errors.Is(err, acme.ErrUnknownDomain):
		return withStatus(fiber.StatusNotFound,
			fmt.Errorf("%q is not in server.tls.acme.domains; see gateway certificates list", domain))
	case errors.Is(err, acme.ErrBusy):
		return withStatus(fiber.StatusConflict, err)
	case err != nil:
		return withStatus(fiber.StatusServiceUnavailable, err)
	}

	// The request is in the store of certificates, so it is durable even if the audit log is not.
	s.record(c, audit.Event{
		Action:  audit.RenewCertificate,
		Subject: domain,
		Old:     cmp.Or(before.Serial, "none"),
		New:     "requested",
	})
	return sendJSON(c, fiber.StatusOK, before)
}

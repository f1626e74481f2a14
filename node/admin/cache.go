package admin

import (
	"fmt"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// purgeResponse is the response of POST /cache/purge.
type purgeResponse struct {
	RemovedHere int `json:"removed_here"`
	replicated.Receipt
}

// purge responds to POST /cache/purge.
func (s *Server) purge(c fiber.Ctx) error {
	var purge cache.Purge
	if err := readJSON(c, &purge, `{"path": "/items/*"}`); err != nil {
		return err
	}

	removed, change, err := s.opts.Purge(purge)
	if err != nil {
		return withStatus(fiber.StatusBadRequest, err)
	}

	event := audit.Event{
		Action:  audit.Purge,
		Subject: purge.String(),
		Old:     fmt.Sprintf("%d URLs on this node", removed),
		New:     "none",
	}
	receipt := s.record(c, event, change)

	return sendJSON(c, statusOf(receipt), purgeResponse{RemovedHere: removed, Receipt: receipt})
}

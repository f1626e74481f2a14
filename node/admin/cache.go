package admin

import (
	"fmt"
	"net/http"

	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// purge responds to POST /cache/purge.
func (s *Server) purge(w http.ResponseWriter, r *http.Request) {
	var purge cache.Purge
	if !readJSON(w, r, &purge, `{"path": "/items/*"}`) {
		return
	}
	removed, change, err := s.opts.Purge(purge)
	if err != nil {
		writeError(w, http.StatusBadRequest, err)
		return
	}
	event := audit.Event{Action: "purge", Subject: purge.String(), Old: fmt.Sprintf("%d URLs on this node", removed), New: "none"}
	s.writeReceipt(w, http.StatusOK, map[string]int{"removed_here": removed}, s.record(r, event, change))
}

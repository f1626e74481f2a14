package admin

import (
	"fmt"
	"net/http"

	"github.com/go-api-gateway-pro/gateway/node/audit"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// purge responds to POST /cache/purge.
func (s *Server) purge(w http.ResponseWriter, r *http.Request) {
	var purge cache.Purge
	if !s.readJSON(w, r, &purge, `{"path": "/items/*"}`) {
		return
	}
	removed, err := s.opts.Purge(purge)
	if err != nil {
		s.reject(w, http.StatusBadRequest, fieldError{"", err.Error()})
		return
	}
	s.record(r, audit.Change{Action: "purge", Subject: purge.String(), Old: fmt.Sprintf("%d URLs on this node", removed), New: "none"})
	s.writeJSON(w, http.StatusOK, map[string]int{"removed_here": removed})
}

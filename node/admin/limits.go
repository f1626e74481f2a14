package admin

import (
	"fmt"
	"math"
	"net/http"
	"strings"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/audit"
)

// maxReturn is the largest number of tokens that can be returned at once: that of the highest quota.
const maxReturn = 100_000_000_000

// limit responds to GET /limits/NAME?key=KEY. POST gives tokens back first.
func (s *Server) limit(w http.ResponseWriter, r *http.Request) {
	var request struct {
		Return int `json:"return"`
	}
	if r.Method == http.MethodPost {
		if !s.readJSON(w, r, &request, `{"return": 500}`) {
			return
		}
		if request.Return < 1 || request.Return > maxReturn {
			s.reject(w, http.StatusBadRequest, fieldError{"return", fmt.Sprintf("must be between 1 and %d, got %d", maxReturn, request.Return)})
			return
		}
	}
	name, key := r.PathValue("name"), r.URL.Query().Get("key")
	limit := s.opts.FindLimit(name)
	if limit == nil {
		s.reject(w, http.StatusNotFound, fieldError{"", fmt.Sprintf("the path must end with the name or id of a limit that GET /cluster lists, got %q", name)})
		return
	}
	if key == "" && limit.Scope != limiter.ScopeGlobal {
		s.reject(w, http.StatusBadRequest, fieldError{"key", "must be the user, address or value that is limited, got nothing"})
		return
	}
	bucket := limiter.Bucket{Limit: limit, Key: key}
	state := s.opts.Return(bucket, 0)
	if request.Return > 0 {
		usedBefore := state.Used
		state = s.opts.Return(bucket, request.Return)
		s.record(r, audit.Change{
			Action: "return_tokens", Subject: strings.TrimSpace(name + " " + key),
			Old: fmt.Sprint(usedBefore, " used"), New: fmt.Sprintf("%d used, %d returned", state.Used, request.Return),
		})
	}
	s.writeJSON(w, http.StatusOK, map[string]any{
		"limit": name, "key": key, "capacity": state.Capacity, "used": state.Used, "remaining": state.Remaining,
		"reset_s": int(math.Ceil(state.ResetAfter.Seconds())),
	})
}

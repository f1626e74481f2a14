package admin

import (
	"fmt"
	"math"
	"net/http"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
)

// maxRefund is the largest number of tokens that can be refunded at once. It equals the largest quota.
const maxRefund = 100_000_000_000

// limit responds to GET /limits/NAME?key=KEY. POST refunds tokens first.
func (s *Server) limit(w http.ResponseWriter, r *http.Request) {
	var request struct {
		Return int `json:"return"`
	}
	if r.Method == http.MethodPost {
		if !readJSON(w, r, &request, `{"return": 500}`) {
			return
		}
		if err := check.Between("return", request.Return, 1, maxRefund); err != nil {
			writeError(w, http.StatusBadRequest, err)
			return
		}
	}
	name, key := r.PathValue("name"), r.URL.Query().Get("key")
	limit, variesByCaller := s.opts.FindLimit(name)
	if limit == nil {
		writeError(w, http.StatusNotFound, fmt.Errorf("no limit %q; see gateway limits list", name))
		return
	}
	if key == "" && limit.Scope != limiter.ScopeGlobal {
		writeError(w, http.StatusBadRequest, check.Errorf("key", "must be the user, address or value that is limited, got nothing"))
		return
	}
	bucket := limiter.Bucket{Limit: limit, Key: key}
	state, err := s.opts.Refund(bucket, 0)
	if err != nil {
		writeError(w, http.StatusServiceUnavailable, err)
		return
	}

	if request.Return > 0 {
		usedBefore := state.Used
		state, err = s.opts.Refund(bucket, request.Return)
		if err != nil {
			writeError(w, http.StatusServiceUnavailable, err)
			return
		}

		s.record(r, audit.Event{
			Action: "return_tokens", Subject: strings.TrimSpace(name + " " + key),
			Old: fmt.Sprint(usedBefore, " used"), New: fmt.Sprintf("%d used, %d refunded", state.Used, request.Return),
		})
	}
	usage := map[string]any{
		"limit": name, "key": key, "used": state.Used, "reset_s": int(math.Ceil(state.ResetAfter.Seconds())),
	}
	if !variesByCaller { // only the caller's token has the plan and the claims
		usage["capacity"], usage["remaining"] = state.Capacity, state.Remaining
	}
	s.writeJSON(w, http.StatusOK, usage)
}

package admin

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/node/audit"
)

// KeyRequest is the body of POST /keys.
type KeyRequest struct {
	Name      string            `json:"name"`
	Scope     string            `json:"scope,omitempty"`
	Claims    map[string]string `json:"claims,omitempty"`
	ExpiresAt time.Time         `json:"expires_at,omitzero"`
}

// NewKey is the response of POST /keys.
type NewKey struct {
	Key string `json:"key"`
	auth.KeyInfo
}

// addKey responds to POST /keys.
func (s *Server) addKey(w http.ResponseWriter, r *http.Request) {
	var request KeyRequest
	if !s.readJSON(w, r, &request, `{"name": "shop", "scope": "orders:read", "claims": {"plan": "pro"}, "expires_at": "2030-01-31T00:00:00Z"}`) {
		return
	}
	if !s.opts.CanKeepKeys {
		s.reject(w, http.StatusConflict, fieldError{"", "redis.addrs and cluster.secret_key must be set, or the key would be lost at the next restart"})
		return
	}
	info := auth.KeyInfo{
		Name: request.Name, Scope: request.Scope, Claims: request.Claims, ExpiresAt: request.ExpiresAt.UTC(),
		CreatedAt: s.opts.Now().UTC().Truncate(time.Second), CreatedBy: personOf(r).Name,
	}
	switch key, err := s.opts.Keys.Add(info); {
	case errors.Is(err, auth.ErrKeyExists):
		s.reject(w, http.StatusConflict, fieldError{"name", fmt.Sprintf("must differ from those that GET /keys lists, got %q", info.Name)})
	case errors.Is(err, auth.ErrTooManyKeys):
		s.reject(w, http.StatusConflict, fieldError{"", err.Error()})
	case err != nil:
		s.reject(w, http.StatusBadRequest, fieldErrors(err)...)
	default:
		s.record(r, audit.Change{Action: "add_key", Subject: info.Name, Old: "none", New: describeKey(info)})
		s.writeJSON(w, http.StatusCreated, NewKey{key, info})
	}
}

// deleteKey responds to DELETE /keys/NAME.
func (s *Server) deleteKey(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("name")
	switch was, err := s.opts.Keys.Withdraw(name); {
	case errors.Is(err, auth.ErrNoSuchKey):
		s.reject(w, http.StatusNotFound, fieldError{"name", fmt.Sprintf("must be one that GET /keys lists, got %q", name)})
	case err != nil:
		s.reject(w, http.StatusConflict, fieldError{"", err.Error()})
	default:
		s.record(r, audit.Change{Action: "delete_key", Subject: name, Old: describeKey(was), New: "none"})
		s.writeJSON(w, http.StatusOK, was)
	}
}

func describeKey(k auth.KeyInfo) string {
	text, _ := json.Marshal(KeyRequest{k.Name, k.Scope, k.Claims, k.ExpiresAt}) // it was decoded from JSON
	return string(text)
}

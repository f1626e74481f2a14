package admin

import (
	"context"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
)

// KeyRequest is the body of POST /keys.
type KeyRequest struct {
	Name      string            `json:"name"`
	Scope     string            `json:"scope,omitempty"`
	Claims    map[string]string `json:"claims,omitempty"`
	ExpiresAt time.Time         `json:"expires_at,omitzero"`
}

// NewKey is the response of POST /keys and of POST /keys/NAME/rotate.
type NewKey struct {
	Key string `json:"key"`
	apikeys.Info
}

// newKeyResponse adds the receipt to a [NewKey].
type newKeyResponse struct {
	NewKey
	replicated.Receipt
}

// keyResponse is the response of PATCH and DELETE /keys/NAME.
type keyResponse struct {
	apikeys.Info
	replicated.Receipt
}

// KeyPage is the response of GET /keys.
type KeyPage struct {
	Keys []apikeys.Listed `json:"keys"`
	Next string           `json:"next,omitempty"` // the after parameter for the next page; empty on the last one
}

const (
	// maxKeysPerPage is both the largest and the default page size of GET /keys.
	maxKeysPerPage = 1000
	// maxOverlap is how long the old secret of a rotated key may stay valid.
	maxOverlap = 366 * 24 * time.Hour
)

// listKeys responds to GET /keys?search=WORDS&after=NAME&limit=N.
func (s *Server) listKeys(c fiber.Ctx) error {
	text := c.Query("limit", strconv.Itoa(maxKeysPerPage))
	limit, err := strconv.Atoi(text)
	if err != nil || limit < 1 || limit > maxKeysPerPage {
		return withStatus(fiber.StatusBadRequest,
			check.Errorf("limit", "must be from 1 to %d, got %.20q", maxKeysPerPage, text))
	}

	keys, next := s.opts.Keys.List(c.Context(), c.Query("search"), c.Query("after"), limit)

	return sendJSON(c, fiber.StatusOK, KeyPage{Keys: keys, Next: next})
}

// addKey responds to POST /keys.
func (s *Server) addKey(c fiber.Ctx) error {
	var request KeyRequest

	const example = `{"name": "shop", "scope": "orders:read", "claims": {"plan": "pro"}, ` +
		`"expires_at": "2030-01-31T00:00:00Z"}`
	if err := readJSON(c, &request, example); err != nil {
		return err
	}
	if err := s.opts.Snapshot().Config.CheckClaims(request.Claims); err != nil {
		return rejectKey(request.Name, err)
	}

	info := apikeys.Info{
		Name:      request.Name,
		Scope:     request.Scope,
		Claims:    request.Claims,
		ExpiresAt: request.ExpiresAt.UTC(),
		CreatedAt: s.opts.Now().UTC().Truncate(time.Second),
		CreatedBy: userOf(c).Name,
	}
	added, err := s.opts.Keys.Add(info)
	if errors.Is(err, apikeys.ErrExists) {
		// Another node may have deleted the key, so catch up and try again.
		stale := s.refresh(c)
		added, err = s.opts.Keys.Add(info)
		err = preferStaleError(err, stale)
	}
	if err != nil {
		return rejectKey(info.Name, err)
	}

	if err := s.commitSecret(c, added); err != nil {
		return rejectKey(info.Name, err)
	}

	event := audit.Event{Action: audit.AddKey, Subject: info.Name, Old: "none", New: describeKey(info)}
	receipt := s.record(c, event, added.Changes...)
	receipt.Durable = true // the key is durable, even if its audit event is not

	response := newKeyResponse{Key: added.Key, Info: added.Info, Receipt: receipt}
	return sendJSON(c, fiber.StatusCreated, response)
}

var errNotDurable = errors.New("the key cannot be stored")

// commitSecret commits a new secret to the cluster. If the commit is not durable, the secret could be lost or work
// on some nodes only. So it discards the secret before anybody relies on it, and the error wraps errNotDurable.
func (s *Server) commitSecret(c fiber.Ctx, added apikeys.NewSecret) error {
	receipt := s.opts.Shared.Commit(context.WithoutCancel(c.Context()), added.Changes...)
	if receipt.Durable {
		return nil
	}

	s.opts.Shared.Publish(added.Discard())
	if receipt.Warning != "" {
		return fmt.Errorf("%w: %s", errNotDurable, receipt.Warning)
	}
	return fmt.Errorf("%w in Redis or, without Redis, on another node; the log of this node has the cause",
		errNotDurable)
}

// updateKey responds to PATCH /keys/NAME. The body is a JSON merge patch (RFC 7396): null removes a claim, all claims
// or the expiry.
func (s *Server) updateKey(c fiber.Ctx) error {
	name, err := pathParam(c, "name")
	if err != nil {
		return err
	}

	var request struct {
		Scope     nullable[string]             `json:"scope"`
		Claims    nullable[map[string]*string] `json:"claims"`
		ExpiresAt nullable[time.Time]          `json:"expires_at"`
	}

	const example = `{"scope": "orders:read", "claims": {"plan": "pro", "team": null}, ` +
		`"expires_at": "2030-01-31T00:00:00Z"}`
	if err := readJSON(c, &request, example); err != nil {
		return err
	}

	patch := apikeys.Patch{Scope: request.Scope.value, ExpiresAt: request.ExpiresAt.value}
	if claims := request.Claims.value; claims != nil {
		patch.Claims = *claims
		patch.RemovesClaims = *claims == nil
	}
	if err := s.opts.Snapshot().Config.CheckClaims(patch.NewClaims()); err != nil {
		return rejectKey(name, err)
	}

	patch.ReceivedAt = s.opts.Now()
	stale := s.refresh(c)

	before, after, changes, err := s.opts.Keys.Update(name, patch)
	if err != nil {
		return rejectKey(name, preferStaleError(err, stale))
	}

	event := audit.Event{Action: audit.UpdateKey, Subject: name, Old: describeKey(before), New: describeKey(after)}
	receipt := s.record(c, event, changes...)
	receipt = s.warnIfConfigured(name, warnIfStale(receipt, stale))

	return sendJSON(c, statusOf(receipt), keyResponse{Info: after, Receipt: receipt})
}

// nullable is a JSON field that distinguishes an absent field from an explicit null. value is nil if the field is
// absent, and points to the zero value if the field is null.
type nullable[T any] struct{ value *T }

// UnmarshalJSONFrom implements [json.UnmarshalerFrom].
func (n *nullable[T]) UnmarshalJSONFrom(decoder *jsontext.Decoder) error {
	n.value = new(T)
	return json.UnmarshalDecode(decoder, n.value)
}

// rotateKey responds to POST /keys/NAME/rotate. It first commits a new secret, and only then sets the expiry of the old
// secrets. So if the new secret cannot be stored, the old ones keep working.
func (s *Server) rotateKey(c fiber.Ctx) error {
	name, err := pathParam(c, "name")
	if err != nil {
		return err
	}

	var request struct {
		OverlapS *int64 `json:"overlap_s"`
	}
	if err := readJSON(c, &request, `{"overlap_s": 3600}`); err != nil {
		return err
	}

	maxOverlapS := int64(maxOverlap.Seconds())
	if request.OverlapS == nil || *request.OverlapS < 0 || *request.OverlapS > maxOverlapS {
		got, _ := json.Marshal(request.OverlapS)
		return withStatus(fiber.StatusBadRequest,
			check.Errorf("overlap_s", "must be from 0 to %d, got %s", maxOverlapS, got))
	}
	oldUntil := s.opts.Now().UTC().Add(time.Duration(*request.OverlapS) * time.Second).Truncate(time.Second)

	stale := s.refresh(c)
	// Unlike other changes, a rotation must not use a stale replica. Another node may have deleted the key, and the new
	// secret would then never work.
	if stale != nil {
		return rejectKey(name, stale)
	}

	added, err := s.opts.Keys.Rotate(name)
	if err != nil {
		return rejectKey(name, err)
	}
	if err := s.commitSecret(c, added); err != nil {
		return rejectKey(name, err)
	}

	changes, err := added.EndOthers(oldUntil)
	if err != nil {
		return rejectKey(name, err)
	}

	event := audit.Event{
		Action:  audit.RotateKey,
		Subject: name,
		Old:     "valid until " + oldUntil.Format(time.RFC3339),
		New:     "a new secret",
	}
	receipt := s.warnIfConfigured(name, s.record(c, event, changes...))

	response := newKeyResponse{Key: added.Key, Info: added.Info, Receipt: receipt}
	return sendJSON(c, statusOf(receipt), response)
}

// deleteKey responds to DELETE /keys/NAME.
func (s *Server) deleteKey(c fiber.Ctx) error {
	name, err := pathParam(c, "name")
	if err != nil {
		return err
	}

	stale := s.refresh(c)
	wasLoaded := s.opts.Keys.IsLoaded()

	deleted, changes, err := s.opts.Keys.Delete(name)

	// If an earlier deletion of this key was not durable, the client is told to repeat it. This node no longer has the
	// key by then, so commit the earlier changes again instead of responding with 404.
	earlier, isPending := s.pendingDeletions.LoadAndDelete(name)
	if isPending && (err == nil || errors.Is(err, apikeys.ErrNotFound)) {
		deleted.Name = name
		changes = append(changes, earlier.([]replicated.Change)...)
		err = nil
	}
	if err != nil {
		return rejectKey(name, preferStaleError(err, stale))
	}

	event := audit.Event{Action: audit.DeleteKey, Subject: name, Old: describeKey(deleted), New: "none"}
	receipt := s.record(c, event, changes...)
	receipt = warnIfStale(receipt, stale)

	// If the stored keys were not loaded yet, Delete could only record the name, without checking that it matches a
	// key. Report that as not durable, so that the client repeats the request.
	receipt.Durable = receipt.Durable && wasLoaded
	if !receipt.Durable {
		s.pendingDeletions.Store(name, changes)
	}
	receipt = s.warnIfConfigured(name, receipt)

	return sendJSON(c, statusOf(receipt), keyResponse{Info: deleted, Receipt: receipt})
}

// warnIfConfigured adds a warning to the receipt if the configuration file also has an API key with this name, because
// changing the stored key does not affect that one. Both can exist if the file got its key later, in a reload.
func (s *Server) warnIfConfigured(name string, receipt replicated.Receipt) replicated.Receipt {
	if receipt.Warning == "" && s.opts.Keys.IsConfigured(name) {
		receipt.Warning = fmt.Sprintf("the configuration also has an API key %q, which is unchanged", name)
	}

	return receipt
}

// rejectKey maps an error about the named API key to an error with the right HTTP status.
func rejectKey(name string, err error) error {
	switch {
	case errors.Is(err, apikeys.ErrExists):
		return withStatus(fiber.StatusConflict, fmt.Errorf("API key %q already exists", name))
	case errors.Is(err, apikeys.ErrNotFound):
		return withStatus(fiber.StatusNotFound, fmt.Errorf("no API key %q", name))
	case errors.Is(err, apikeys.ErrTooMany), errors.Is(err, apikeys.ErrInConfig), errors.Is(err, apikeys.ErrExpired):
		return withStatus(fiber.StatusConflict, err)
	case errors.Is(err, apikeys.ErrNotLoaded), errors.Is(err, errNotDurable), errors.Is(err, errNotCurrent):
		return withStatus(fiber.StatusServiceUnavailable, err)
	default:
		return withStatus(fiber.StatusBadRequest, err)
	}
}

// describeKey returns a key's settings for the audit log, such as "scope orders:read; plan=pro; never expires".
func describeKey(k apikeys.Info) string {
	var parts []string
	if k.Scope != "" {
		parts = append(parts, "scope "+quoteIfAmbiguous(k.Scope))
	}
	for _, name := range slices.Sorted(maps.Keys(k.Claims)) {
		parts = append(parts, quoteIfAmbiguous(name)+"="+quoteIfAmbiguous(k.Claims[name]))
	}

	expiry := "never expires"
	if !k.ExpiresAt.IsZero() {
		expiry = "expires " + k.ExpiresAt.Format(time.RFC3339)
	}
	return strings.Join(append(parts, expiry), "; ")
}

// quoteIfAmbiguous quotes a value for [describeKey] if it could be mistaken for several settings.
func quoteIfAmbiguous(value string) string {
	if strings.ContainsAny(value, `;="`) {
		return strconv.Quote(value)
	}
	return value
}

// isAPIKey reports whether text is the secret of a stored or configured API key.
func (s *Server) isAPIKey(text string) bool { return s.opts.Snapshot().Verifier.IsAPIKey([]byte(text)) }

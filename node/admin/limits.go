package admin

import (
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
)

// usageResponse is the response of GET and POST /limits/NAME.
type usageResponse struct {
	Capacity  *int   `json:"capacity,omitempty"` // nil if it depends on the caller
	Key       string `json:"key"`
	Limit     string `json:"limit"`
	Remaining *int   `json:"remaining,omitempty"`
	ResetS    int    `json:"reset_s"`
	Used      int    `json:"used"`
	Warning   string `json:"warning,omitempty"`
}

// limit responds to GET and POST /limits/NAME?key=KEY with the usage of one bucket. POST refunds tokens first.
func (s *Server) limit(c fiber.Ctx) error {
	var request struct {
		Return int `json:"return"`
	}
	if c.Method() == fiber.MethodPost {
		if err := readJSON(c, &request, `{"return": 500}`); err != nil {
			return err
		}
		if err := check.Between("return", request.Return, 1, limiter.MaxQuota); err != nil {
			return withStatus(fiber.StatusBadRequest, err)
		}
	}

	name, err := pathParam(c, "name")
	if err != nil {
		return err
	}

	key := c.Query("key")
	found, err := s.opts.FindLimit(name, key)
	switch {
	case errors.Is(err, limits.ErrUnknownLimit):
		return withStatus(fiber.StatusNotFound, err)
	case err != nil:
		return withStatus(fiber.StatusBadRequest, err)
	case request.Return > 0 && found.Bucket.Limit.Kind == limiter.Concurrency:
		return withStatus(fiber.StatusBadRequest,
			fmt.Errorf("%q counts requests in progress, which cannot be refunded", name))
	}

	// A refund of no tokens only reads the bucket.
	state, err := s.opts.Refund(found.Bucket, 0)
	if err != nil {
		return withStatus(fiber.StatusServiceUnavailable, err)
	}

	usage := usageResponse{Limit: name, Key: key}
	warning := s.wrongBucketHint(found)
	if state.Used == 0 && warning != "" {
		usage.Warning = warning
	} else if len(found.PlanIDs) > 0 {
		usage.Warning = fmt.Sprintf("callers with a plan in by_plan are counted in the limits %q", found.PlanIDs)
	}

	// With number_from, a claim gives each caller its own rate. Redis stores the usage as the time to refill it, and
	// only a node that has served the caller knows the rate. If the bucket has the configured capacity, this node may
	// not know the rate, and may have converted that time to tokens with the configured one.
	mayBeScaled := found.HasOwnRates && state.Capacity == found.Bucket.Limit.Capacity
	if state.Used > 0 && mayBeScaled {
		usage.Warning = fmt.Sprintf("the numbers are shares of the configured burst of %d; "+
			"if number_from gives this caller another one, each stands for more or fewer requests", state.Capacity)
	}

	if request.Return > 0 {
		tokens := min(request.Return, state.Used)
		event := audit.Event{
			Action:  "return_tokens",
			Subject: strings.TrimSpace(name + " " + key),
			Old:     fmt.Sprint(state.Used, " used"),
		}

		state, err = s.opts.Refund(found.Bucket, tokens)
		if errors.Is(err, limiter.ErrRefundUnconfirmed) {
			// The refund may have been applied, so it belongs in the audit log although the request fails.
			event.New = fmt.Sprintf("unknown, a refund of %d was not confirmed", tokens)
			s.record(c, event)
		}
		if err != nil {
			return withStatus(fiber.StatusServiceUnavailable, err)
		}

		event.New = fmt.Sprintf("%d used, %d refunded", state.Used, tokens)
		if mayBeScaled {
			event.New += fmt.Sprintf(", as shares of %d", state.Capacity)
		}
		s.record(c, event)
	}

	usage.Used = state.Used
	usage.ResetS = int(math.Ceil(state.ResetAfter.Seconds()))

	// Omit the capacity if it depends on the caller's plan or claims. They are in the caller's token, which this
	// request does not have.
	if !found.VariesByCaller && !found.Bucket.Limit.IsUnlimited {
		usage.Capacity = &state.Capacity
		usage.Remaining = &state.Remaining
	}

	return sendJSON(c, fiber.StatusOK, usage)
}

// wrongBucketHint returns a hint if the administrator has probably looked up the wrong bucket, such as "shop" instead
// of "key:shop", and otherwise "". The hint is shown if the bucket is unused. It is not an error, because an issuer or
// an authorization service can give a user almost any name.
func (s *Server) wrongBucketHint(found limits.Lookup) string {
	if found.AnonymousID != "" {
		return fmt.Sprintf("anonymous requests from an address are counted in the limit %q", found.AnonymousID)
	}

	issuers := s.opts.Running().JWT
	keyName, isKey := strings.CutPrefix(found.User, revocation.APIKeyUser)
	exists := s.opts.Keys.Has(keyName)

	switch {
	case isKey && !exists:
		return fmt.Sprintf("this node knows no API key %q", keyName)
	case !isKey && exists:
		return fmt.Sprintf("the API key %q is counted as the user %s", keyName, revocation.APIKeyUser+keyName)
	case issuers.VerifiesTokens() && lacksPrefix(found.User, issuers):
		return fmt.Sprintf("users with a JWT begin with one of %q", issuers.UserPrefixes())
	}

	return ""
}

package admin

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
)

// usageResponse is the response of GET and POST /limits/NAME.
type usageResponse struct {
	About     string `json:"about"`
	Capacity  *int   `json:"capacity,omitempty"` // nil if it is unlimited or unknown
	Key       string `json:"key"`
	Limit     string `json:"limit"`
	Plan      string `json:"plan,omitempty"` // of the last request for a quota
	Remaining *int   `json:"remaining,omitempty"`
	ResetS    int    `json:"reset_s"` // 0 if NeverResets
	Shadow    bool   `json:"shadow,omitempty"`
	Strict    *bool  `json:"strict,omitempty"` // for this caller; nil if its allowance is unknown
	Unlimited bool   `json:"unlimited,omitempty"`
	Used      int    `json:"used"`
	Warning   string `json:"warning,omitempty"`

	NeverResets bool `json:"never_resets,omitempty"` // the limit is a lifetime quota

	Allowance *limits.Number        `json:"allowance,omitempty"` // nil if it is unknown
	Override  *exceptions.Terms     `json:"override,omitempty"`
	Block     *exceptions.Exception `json:"block,omitempty"`
}

// showLimit responds to GET /limits/NAME?key=KEY with the usage of one bucket.
func (s *Server) showLimit(c fiber.Ctx) error {
	name, err := pathParam(c, "name")
	if err != nil {
		return err
	}
	found, err := s.findBucketToShow(name, c.Query("key"))
	if err != nil {
		return err
	}

	state, err := s.opts.Limits.State(found)
	if err != nil {
		return withStatus(fiber.StatusServiceUnavailable, err)
	}
	return s.sendUsage(c, found, state, s.usageWarning(found, state))
}

// refundLimit handles POST /limits/NAME?key=KEY. It refunds tokens, and responds with the usage that remains.
func (s *Server) refundLimit(c fiber.Ctx) error {
	var request struct {
		Return int `json:"return"`
	}
	if err := readJSON(c, &request, `{"return": 500}`); err != nil {
		return err
	}
	if err := check.Between("return", request.Return, 1, limiter.MaxQuota); err != nil {
		return withStatus(fiber.StatusBadRequest, err)
	}

	name, err := pathParam(c, "name")
	if err != nil {
		return err
	}
	found, err := s.findBucketToChange(name, c.Query("key"))
	if err != nil {
		return err
	}
	if found.Bucket.Limit.Kind == limiter.Concurrency {
		return withStatus(fiber.StatusBadRequest,
			fmt.Errorf("%q counts requests in progress, which cannot be refunded", name))
	}

	before, err := s.opts.Limits.State(found)
	if err != nil {
		return withStatus(fiber.StatusServiceUnavailable, err)
	}
	warning := s.usageWarning(found, before)
	tokens := min(request.Return, before.Used)
	event := audit.Event{
		Action:  audit.ReturnTokens,
		Subject: strings.TrimSpace(name + " " + found.Bucket.Key),
		Old:     fmt.Sprint(before.Used, " used"),
	}

	after, err := s.opts.Limits.Refund(found, tokens)
	if errors.Is(err, limiter.ErrRefundUnconfirmed) {
		// The refund may have been applied, so it belongs in the audit log although the request fails.
		event.New = fmt.Sprintf("unknown, a refund of %d was not confirmed", tokens)
		s.record(c, event)
	}
	if err != nil {
		return withStatus(fiber.StatusServiceUnavailable, err)
	}

	event.New = fmt.Sprintf("%d used, %d refunded", after.Used, tokens)
	if mayAssumeWrongRate(found, after) {
		event.New += fmt.Sprintf(", as shares of %d", after.Capacity)
	}
	s.record(c, event)

	if tokens > 0 && found.Bucket.Limit.Kind == limiter.Quota {
		warning = fmt.Sprintf("this has lowered the caller's bill by %d; "+
			"to give a caller more and still bill all of it, use gateway limits set", tokens)
	}
	return s.sendUsage(c, found, after, warning)
}

// sendUsage responds with the usage of a bucket.
func (s *Server) sendUsage(c fiber.Ctx, found limits.Lookup, state limits.State, warning string) error {
	usage := describeUsage(found, state)
	usage.Block = s.findBlock(cmp.Or(found.User, c.Query("key")), found)
	usage.Warning = warning

	return sendJSON(c, fiber.StatusOK, usage)
}

// usageWarning returns why the usage of a bucket may not be what the operator has asked for, or "".
func (s *Server) usageWarning(found limits.Lookup, state limits.State) string {
	switch hint := s.wrongBucketHint(found); {
	case state.Used > 0 && mayAssumeWrongRate(found, state):
		return scaledWarning(state)
	case state.Used == 0 && hint != "":
		return hint
	case len(found.PlanIDs) > 0:
		return fmt.Sprintf("callers with a plan in by_plan are counted in the limits %q", found.PlanIDs)
	}
	return ""
}

// findBucket returns the bucket that an operator has named, or an error with a status.
func (s *Server) findBucket(name, key string) (limits.Lookup, error) {
	found, err := s.opts.Snapshot().Limits.LookUp(name, key)
	switch {
	case errors.Is(err, limits.ErrUnknownLimit):
		return limits.Lookup{}, withStatus(fiber.StatusNotFound, err)
	case err != nil:
		return limits.Lookup{}, withStatus(fiber.StatusBadRequest, err)
	}
	return found, nil
}

// findBucketToShow is like findBucket, but in a limit by a claim, key:NAME stands for that claim of the API key.
func (s *Server) findBucketToShow(name, key string) (limits.Lookup, error) {
	found, err := s.findBucket(name, key)
	if err != nil {
		return found, err
	}

	if value := s.claimOfAPIKey(found); value != "" {
		return s.findBucket(name, value)
	}
	return found, nil
}

// findBucketToChange is like findBucket, but refuses an API key in a limit by a claim. If it substituted the claim, a
// customer whose claim is key:NAME could direct a refund at another customer's bill.
func (s *Server) findBucketToChange(name, key string) (limits.Lookup, error) {
	found, err := s.findBucket(name, key)
	if err != nil {
		return found, err
	}

	if value := s.claimOfAPIKey(found); value != "" {
		return found, withStatus(fiber.StatusBadRequest, check.Errorf("key",
			"must be a value of the claim %s, got the API key %q, whose %s is %q",
			found.Claim, key, found.Claim, value))
	}
	return found, nil
}

// claimOfAPIKey returns the value under which a limit by a claim counts the API key that an operator has named as
// key:NAME. It returns "" for any other caller, and if usage or an override shows that a customer has this very name.
func (s *Server) claimOfAPIKey(found limits.Lookup) string {
	keyName, isAPIKey := strings.CutPrefix(found.Bucket.Key, revocation.APIKeyUser)
	apiKey, _ := s.opts.Keys.Describe(keyName)
	value := apiKey.Claims[found.Claim]

	isCountedElsewhere := isAPIKey && value != "" && value != found.Bucket.Key
	if !isCountedElsewhere || found.Override != nil {
		return ""
	}

	for _, inPlan := range found.InAllPlans() {
		// If the usage is unknown, the name counts as the API key's, so that a change is refused.
		if state, err := s.opts.Limits.State(inPlan); err == nil && state.Used > 0 {
			return ""
		}
	}
	return value
}

// describeUsage returns the response for a bucket, without a warning.
func describeUsage(found limits.Lookup, state limits.State) usageResponse {
	usage := usageResponse{
		Limit:  found.Name,
		About:  found.About,
		Key:    found.Bucket.Key,
		Plan:   state.Plan,
		Shadow: found.Bucket.Limit.Shadow,
		Used:   state.Used,

		NeverResets: found.Bucket.Limit.Window == limiter.Lifetime,

		Allowance: state.Number,
		Override:  found.Override,
	}
	if !usage.NeverResets {
		usage.ResetS = int(math.Ceil(state.ResetAfter.Seconds()))
	}

	if state.Number == nil {
		return usage
	}

	usage.Strict = &state.IsStrict
	switch {
	case state.Number.IsUnlimited:
		usage.Unlimited = true
	case state.Number.AllowsNothing():
		usage.Capacity = new(0)
		usage.Remaining = new(0)
	default:
		usage.Capacity = &state.Capacity
		usage.Remaining = &state.Remaining
	}
	return usage
}

// mayAssumeWrongRate reports whether the token counts in state may have been computed with a rate that is not the
// caller's.
//
// With number_from, a claim in the caller's credentials replaces the configured rate and scales the burst. Redis does
// not store tokens, but the time to refill the bucket. A node that has not served the caller has not seen the claim, so
// it converts that time with the configured rate. If the configured burst is 100, a caller who has used 500 of its own
// 1,000 tokens is then shown with 50 of 100.
func mayAssumeWrongRate(found limits.Lookup, state limits.State) bool {
	configured := found.Bucket.Limit
	if !configured.HasOwnRates {
		return false // all callers have the configured rate
	}

	// Any other capacity comes from the claim. This one means that the claim is unknown here, or changes nothing.
	return state.Capacity == configured.Capacity
}

func scaledWarning(state limits.State) string {
	return fmt.Sprintf("the numbers are shares of the configured burst of %d; "+
		"if number_from gives this caller another one, each stands for more or fewer requests", state.Capacity)
}

// callerLimits responds to GET /limits?key=KEY with the usage of each limit that can apply to a caller. The key can
// also be the name of an API key.
func (s *Server) callerLimits(c fiber.Ctx) error {
	caller := limits.Identity{Name: c.Query("key")}
	if caller.Name == "" {
		return withStatus(fiber.StatusBadRequest,
			check.Errorf("key", "must be a user, an API key, an address or another value that is limited, got nothing"))
	}

	if apiKey, exists := s.opts.Keys.Describe(strings.TrimPrefix(caller.Name, revocation.APIKeyUser)); exists {
		caller.KeyUser = revocation.APIKeyUser + apiKey.Name
		caller.KeyClaims = apiKey.Claims
	}

	all := []usageResponse{}
	for _, found := range s.opts.Snapshot().Limits.LookUpAll(caller) {
		if c.Context().Err() != nil {
			return fiber.ErrServiceUnavailable // the client has disconnected
		}

		state, err := s.opts.Limits.State(found)
		if err != nil {
			return withStatus(fiber.StatusServiceUnavailable, err)
		}

		usage := describeUsage(found, state)
		usage.Block = s.findBlock(cmp.Or(found.User, caller.Name), found)
		if state.Used > 0 && mayAssumeWrongRate(found, state) {
			usage.Warning = scaledWarning(state)
		}
		all = append(all, usage)
	}

	return sendJSON(c, fiber.StatusOK, all)
}

// wrongBucketHint returns a hint if the administrator has probably looked up the wrong bucket, such as "shop" instead
// of "key:shop", and otherwise "". The hint is shown if the bucket is unused. It is not an error, because an issuer or
// an authorization service can give a user almost any name.
func (s *Server) wrongBucketHint(found limits.Lookup) string {
	if found.AnonymousID != "" {
		return fmt.Sprintf("anonymous requests from an address are counted in the limit %q", found.AnonymousID)
	}

	if found.MayBeStandIn {
		return "if a list or the log has hashed or quoted this key, use the value that the caller has sent"
	}

	if found.Claim != "" {
		return s.wrongClaimHint(found.Claim, found.Bucket.Key)
	}
	return s.wrongUserHint(found.User)
}

// wrongClaimHint returns a hint if the administrator has probably named an API key instead of the value of a claim.
func (s *Server) wrongClaimHint(claim, value string) string {
	keyName, isKey := strings.CutPrefix(value, revocation.APIKeyUser)
	apiKey, _ := s.opts.Keys.Describe(keyName)

	switch counted := apiKey.Claims[claim]; {
	case isKey && counted == "":
		return fmt.Sprintf("this node knows no API key %q with the claim %s", keyName, claim)
	case counted != "" && counted != value:
		return fmt.Sprintf("the API key %q is counted under its claim %s, which is %q", keyName, claim, counted)
	}

	return ""
}

// wrongUserHint returns a hint if probably no caller has this user name.
func (s *Server) wrongUserHint(user string) string {
	issuers := s.opts.Snapshot().Config.JWT
	keyName, isKey := strings.CutPrefix(user, revocation.APIKeyUser)
	exists := s.opts.Keys.Has(keyName)

	switch {
	case isKey && !exists:
		return fmt.Sprintf("this node knows no API key %q", keyName)
	case !isKey && exists:
		return fmt.Sprintf("the API key %q is counted as the user %s", keyName, revocation.APIKeyUser+keyName)
	case issuers.VerifiesTokens() && lacksPrefix(user, issuers):
		return fmt.Sprintf("users with a JWT begin with one of %q", issuers.UserPrefixes())
	}

	return notANameHint(user)
}

// notANameHint returns a hint if an operator has probably meant a user name as a pattern, or has copied a stand-in from
// the list of the usage. It is not an error, because a user can have such a name.
func notANameHint(user string) string {
	switch {
	case strings.Contains(user, "*"):
		return fmt.Sprintf("there are no wildcards, so this is only about a user whose name is %q", user)
	case strings.HasPrefix(user, `"`), strings.HasPrefix(user, limiter.HashPrefix):
		return "if the list of the usage has hashed or quoted this name, use the user in the access log instead"
	}
	return ""
}

package limits

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/limiter/quota"
)

// ErrUnknownLimit is wrapped by the error of [Set.LookUp] if no limit has the name.
var ErrUnknownLimit = errors.New("no limit")

// standIn matches the keys that a list of the usage shows instead of the real ones.
var standIn = regexp.MustCompile(`^"|(^|,)(` + secret.HashPrefix + `|` + limiter.HashPrefix + `)`)

// Lookup is the bucket that an operator has named.
type Lookup struct {
	Bucket         limiter.Bucket
	Name           string // the name or ID under which [Set.LookUp] finds the bucket's limit
	About          string // what the limit allows, in words
	VariesByCaller bool   // see [Set.Find]
	User           string // the user in the key, or "" if there is none
	// AnonymousID is set if the operator has given an address as the key of a limit that is keyed by a user or another
	// value. Requests without that value are counted by address under a separate limit, and AnonymousID is its ID.
	AnonymousID string
	// MayBeStandIn means that the key looks like one that [Set.showKey] has hashed or quoted.
	MayBeStandIn bool
	// PlanIDs lists the IDs under which the limit counts the callers of some plans, see [Limit.PlanIDs].
	PlanIDs []string
	// Claim is the name of the claim that is the limit's only key, or "".
	Claim string
	// Override is what an operator has set for the bucket, or nil. If it has a number, so does the limit in Bucket.
	Override *exceptions.Terms

	set   *Set
	owner *Limit
}

// LookUp returns the bucket for the name or ID of a limit and a key. A key that no request can have would always show
// an unused bucket, so it is rejected with a [check.FieldError]. Any other error wraps [ErrUnknownLimit].
func (s *Set) LookUp(name, bucketKey string) (Lookup, error) {
	limit, variesByCaller := s.Find(name)
	if limit == nil || name == "" { // the empty name would match a limit that has none
		return Lookup{}, fmt.Errorf("%w %q; see gateway limits list", ErrUnknownLimit, name)
	}

	owner := s.ownerOf(limit)
	found := Lookup{
		Bucket:         limiter.Bucket{Limit: limit},
		Name:           name,
		About:          owner.About(),
		VariesByCaller: variesByCaller,
		PlanIDs:        slices.Sorted(maps.Values(owner.PlanIDs())),
		set:            s,
		owner:          owner,
	}

	isGlobal := limit.Scope == limiter.ScopeGlobal
	switch {
	case isGlobal && bucketKey != "":
		return Lookup{}, check.Errorf("key", "must be empty, because all callers share this limit, got %q", bucketKey)
	case isGlobal:
		return found, nil
	case bucketKey == "":
		return Lookup{}, check.Errorf("key", "must be the user, address or value that is limited, got nothing")
	}

	parts := []string{bucketKey}
	if len(owner.keys) > 1 {
		parts = strings.Split(bucketKey, ",")
	}
	if len(parts) != len(owner.keys) {
		return Lookup{}, check.Errorf("key", "must have %d values, for %s, got %d",
			len(owner.keys), strings.Join(owner.Config.KeyBy, ","), len(parts))
	}

	// Check each part of the key, and normalize addresses to the form that bucket keys use.
	isAnonymous := limit.ID == owner.byIP.ID
	for i, k := range owner.keys {
		address, isAddress := s.parseAddress(parts[i])
		switch {
		case isAddress && (k.Kind == reqvalue.IP || isAnonymous):
			parts[i] = address
		case isAddress && !owner.isAnonymousWithout(&k):
			// The address stands for a header that a customer has omitted.
		case isAddress:
			found.AnonymousID = owner.byIP.ID
		case k.Kind == reqvalue.IP:
			return Lookup{}, check.Errorf("key", "must be an IP address for this limit, got %q", parts[i])
		case k.isSecret && !strings.HasPrefix(parts[i], secret.HashPrefix):
			return Lookup{}, check.Errorf("key", "must be %s and the first 32 digits of the SHA-256 of %s",
				secret.HashPrefix, owner.Config.KeyBy[i])
		case k.scope == limiter.ScopeUser:
			found.User = parts[i]
		default:
			parts[i] = owner.shortenPart(&k, parts[i])
		}
	}

	found.Bucket.Key = strings.Join(parts, ",")
	found.MayBeStandIn = standIn.MatchString(bucketKey)
	if len(owner.keys) == 1 && owner.keys[0].Kind == reqvalue.Claim && !isAnonymous {
		found.Claim = owner.keys[0].Field
	}

	// With an override, the number no longer depends on the caller's plan or claims.
	found.Override = s.findOverride(owner, found.Bucket.Key, isAnonymous)
	if found.Override != nil {
		found.Bucket.Limit = cmp.Or(s.withOverride(owner, limit, found.Override), limit)
		found.VariesByCaller = false
	}

	return found, nil
}

// InAllPlans returns the caller's bucket, followed by its buckets in the plans that have their own.
func (found Lookup) InAllPlans() []Lookup {
	l := found.owner

	all := []Lookup{found}
	for plan := range l.PlanIDs() {
		inPlan := found
		inPlan.Bucket.Limit = l.byPlan[plan].counter(l.isByIP(found.Bucket))
		all = append(all, inPlan)
	}
	return all
}

// currentQuota returns what a quota now allows the plan of a caller's last request. The quota of that request may have
// come from an override that has ended. It is still the result if the plan does not determine the number.
func (s *Set) currentQuota(limit *limiter.Limit, last quota.Terms) int {
	l := s.ownerOf(limit)
	ofPlan, isDeclared := s.Plans[last.Plan]
	if l == nil || !isDeclared {
		return last.Quota
	}

	if i := slices.IndexFunc(ofPlan, func(own *Limit) bool { return own.ID == l.ID }); i >= 0 {
		l = ofPlan[i]
	}

	switch own := cmp.Or(l.byPlan[last.Plan], l); {
	case l.hasNumberFromClaim():
		return last.Quota
	case own.IsUnlimited:
		return quota.Unlimited
	default:
		return own.Capacity
	}
}

// Identity is a caller that an operator has named.
type Identity struct {
	Name string // a user, an address, or any other bucket key

	// If Name belongs to an API key, these are the user and the claims of that key.
	KeyUser   string
	KeyClaims map[string]string
}

// LookUpAll returns each bucket that the caller can have, except for the global limits.
func (s *Set) LookUpAll(caller Identity) (all []Lookup) {
	add := func(name, bucketKey string) {
		// An error means that the limit counts another kind of caller.
		if found, err := s.LookUp(name, bucketKey); err == nil && bucketKey != "" {
			all = append(all, found)
		}
	}

	_, isAddress := s.parseAddress(caller.Name)
	for _, l := range s.All {
		add(l.Label(), caller.Name)

		switch first := l.keys[0]; {
		case isAddress && first.Kind != reqvalue.IP:
			add(l.byIP.ID, caller.Name) // anonymous requests are counted by their address
		case first.Kind == reqvalue.User && caller.KeyUser != caller.Name:
			add(l.Label(), caller.KeyUser)
		case first.Kind == reqvalue.Claim && caller.KeyClaims[first.Field] != caller.Name:
			add(l.Label(), caller.KeyClaims[first.Field])
		}
	}
	return all
}

// ownerOf returns the compiled limit for a result of [Set.Find].
func (s *Set) ownerOf(limit *limiter.Limit) *Limit {
	for _, l := range s.All {
		if l.byIP.ID == limit.ID {
			return l
		}
	}

	return s.byID[limit.ID]
}

// parseAddress returns the bucket key of an address. An IPv6 address is counted with its network, so text can also be
// that network, such as 2001:db8::/64.
func (s *Set) parseAddress(text string) (bucketKey string, ok bool) {
	host, bits, isNetwork := strings.Cut(text, "/")
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return "", false
	}

	bucketKey = s.addresses.LimitKey(ip)

	return bucketKey, !isNetwork || strings.HasSuffix(bucketKey, "/"+bits)
}

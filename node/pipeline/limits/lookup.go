package limits

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota"
)

// ErrUnknownLimit is wrapped by the error of [Set.LookUp] if no limit has the name.
var ErrUnknownLimit = errors.New("no limit")

// standIn matches the keys that a list of the usage shows instead of the real ones.
var standIn = regexp.MustCompile(`^"|(^|,|\.\.\.)(` + secret.HashPrefix + `|` + limiter.HashPrefix + `)`)

// Lookup is the bucket that an operator has named.
type Lookup struct {
	// Allowance lacks what only the caller's last request tells; see [State.Number].
	Allowance

	Name  string // the name or ID under which [Set.LookUp] finds the bucket's limit
	About string // what the limit allows, in words
	User  string // the user in the key, or "" if there is none
	// AnonymousID is set if the operator has given an address as the key of a limit that is keyed by a user or another
	// value. Requests without that value are counted by address under a separate limit, and AnonymousID is its ID.
	AnonymousID string
	// MayBeStandIn means that the key looks like one that [Set.showKey] or the access log has hashed or quoted.
	MayBeStandIn bool
	// PlanIDs lists the IDs under which the limit counts the callers of some plans, see [Limit.PlanIDs].
	PlanIDs []string
	// Claim is the name of the claim that is the limit's only key, or "".
	Claim string

	set    *Set
	named  *Limit // see [Set.find]
	holder holder
}

// LookUp returns the bucket for the name or ID of a limit and a key. A key that no request can have would always show
// an unused bucket, so it is rejected with a [check.FieldError]. Any other error wraps [ErrUnknownLimit].
func (s *Set) LookUp(name, bucketKey string) (Lookup, error) {
	l, isAnonymous := s.find(name)
	if l == nil {
		return Lookup{}, fmt.Errorf("%w %q; see gateway limits list", ErrUnknownLimit, name)
	}

	found := Lookup{
		Name:    name,
		About:   l.About(),
		PlanIDs: slices.Sorted(maps.Values(l.PlanIDs())),
		set:     s,
		holder:  holder{isAnonymous: isAnonymous},
	}

	isGlobal := l.Scope == limiter.ScopeGlobal
	switch {
	case isGlobal && bucketKey != "":
		return Lookup{}, check.Errorf("key", "must be empty, because all callers share this limit, got %q", bucketKey)
	case isGlobal:
		return found.in(l), nil
	case bucketKey == "":
		return Lookup{}, check.Errorf("key", "must be the user, address or value that is limited, got nothing")
	}

	parts := []string{bucketKey}
	if len(l.keys) > 1 {
		parts = strings.Split(bucketKey, ",")
	}
	if len(parts) != len(l.keys) {
		return Lookup{}, check.Errorf("key", "must have %d values, for %s, got %d",
			len(l.keys), strings.Join(l.Config.KeyBy, ","), len(parts))
	}

	// Check each part of the key, and normalize addresses to the form that bucket keys use.
	for i, k := range l.keys {
		address, isAddress := s.parseAddress(parts[i])
		switch {
		case isAddress && (k.Kind == reqvalue.IP || isAnonymous):
			parts[i] = address
		case isAddress && !l.isAnonymousWithout(&k):
			// The address stands for a header that a customer has omitted.
		case isAddress:
			found.AnonymousID = l.byIP.ID
		case k.Kind == reqvalue.IP:
			return Lookup{}, check.Errorf("key", "must be an IP address for this limit, got %q", parts[i])
		case k.isSecret && !strings.HasPrefix(parts[i], secret.HashPrefix):
			return Lookup{}, check.Errorf("key", "must be %s and the first 32 digits of the SHA-256 of %s",
				secret.HashPrefix, l.Config.KeyBy[i])
		case k.scope == limiter.ScopeUser:
			found.User = parts[i]
		case k.Kind == reqvalue.JSON:
			parts[i] = l.foldPart(&k, parts[i])
		default:
			parts[i] = l.shortenPart(&k, parts[i])
		}
	}

	found.holder.key = strings.Join(parts, ",")
	found.MayBeStandIn = standIn.MatchString(bucketKey)
	if len(l.keys) == 1 && l.keys[0].Kind == reqvalue.Claim && !isAnonymous {
		found.Claim = l.keys[0].Field
	}
	return found.in(l), nil
}

// foldPart returns the part of a bucket key for a JSON value that an operator has written in any spelling.
func (l *Limit) foldPart(k *key, part string) string {
	if len(l.keys) > 1 {
		part = strings.NewReplacer("%2C", ",", "%25", "%").Replace(part) // undoes escapePart
	}
	return l.escapePart(l.shortenPart(k, jsonfield.Fold(part)))
}

// in returns the lookup of the same caller in a limit.
func (found Lookup) in(named *Limit) Lookup {
	found.named = named
	found.Allowance, _ = found.set.resolveByName(named, found.holder, quota.Terms{})
	return found
}

// InAllPlans returns the caller's bucket, followed by its buckets in the plans that have their own.
func (found Lookup) InAllPlans() []Lookup {
	all := []Lookup{found}
	for plan := range found.named.PlanIDs() {
		all = append(all, found.in(found.named.byPlan[plan]))
	}
	return all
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

// parseAddress returns the bucket key of an address. An IPv6 address is counted with its network, so text can also be
// that network, such as 2001:db8::/64.
func (c *common) parseAddress(text string) (bucketKey string, ok bool) {
	host, bits, isNetwork := strings.Cut(text, "/")
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return "", false
	}

	bucketKey = c.addresses.LimitKey(ip)

	return bucketKey, !isNetwork || strings.HasSuffix(bucketKey, "/"+bits)
}

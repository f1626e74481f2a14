package admin

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/claimset"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
)

// These are the prefix lengths of the widest networks that can be blocked. A shorter one is probably a typo.
const (
	minIPv4Bits = 8
	minIPv6Bits = 24
)

// blockedCaller is the part of a request to /blocks that names the caller.
type blockedCaller struct {
	Address string `json:"address"`
	User    string `json:"user"`
	Claim   string `json:"claim"`
	Value   string `json:"value"`
}

// addBlock responds to POST /blocks.
func (s *Server) addBlock(c fiber.Ctx) error {
	var request struct {
		blockedCaller
		ForS int `json:"for_s"`
	}
	if err := readJSON(c, &request, `{"address": "203.0.113.0/24", "for_s": 3600}`); err != nil {
		return err
	}

	subject, subjectErr := s.parseBlocked(request.blockedCaller)
	until, expiryErr := s.expiryAfter(request.ForS)
	if err := errors.Join(subjectErr, s.checkBlockable(subject.Network), expiryErr); err != nil {
		return withStatus(fiber.StatusBadRequest, err)
	}

	block := exceptions.Exception{Subject: subject, Until: until}
	response, _, err := s.setException(c, audit.Event{Action: audit.AddBlock}, block)
	if err != nil {
		return err
	}

	if subject.User != "" {
		response.warn(cmp.Or(s.wrongUserHint(subject.User), s.notAUserHint(c, subject.User)))
	}
	if subject.Claim != "" {
		response.warn(s.wrongBlockedClaimHint(subject))
	}
	return response.send(c)
}

// deleteBlock responds to DELETE /blocks.
func (s *Server) deleteBlock(c fiber.Ctx) error {
	const example = `{"address": "203.0.113.0/24"}, {"user": "alice"} or {"claim": "org", "value": "acme"}`

	var request blockedCaller
	if err := readJSON(c, &request, example); err != nil {
		return err
	}

	subject, err := s.parseBlocked(request)
	if err != nil {
		return withStatus(fiber.StatusBadRequest, err)
	}

	response, err := s.deleteException(c, audit.Event{Action: audit.DeleteBlock}, subject)
	hint := cmp.Or(s.widerBlockHint(subject.Network), s.blockedClaimHint(subject.User))
	switch {
	case errors.Is(err, exceptions.ErrNotSet) && hint != "":
		return withStatus(fiber.StatusNotFound, fmt.Errorf("%w; %s", err, hint))
	case err != nil:
		return err
	}

	response.warn(hint)
	return response.send(c)
}

// parseBlocked returns the subject of a block. A single IPv6 address stands for its network, as it does in limits.
func (s *Server) parseBlocked(caller blockedCaller) (exceptions.Subject, error) {
	kinds := slices.DeleteFunc([]string{caller.Address, caller.User, caller.Claim + caller.Value},
		func(field string) bool { return field == "" })

	switch {
	case len(kinds) != 1:
		return exceptions.Subject{}, check.Errorf("address", "exactly one of address, user and claim must be set")
	case caller.User != "":
		return exceptions.Subject{User: caller.User}, s.checkCallerName("user", caller.User)
	case caller.Address == "":
		return exceptions.Subject{Claim: caller.Claim, Value: caller.Value}, s.checkClaim(caller.Claim, caller.Value)
	}

	text := caller.Address
	if ip, err := netip.ParseAddr(text); err == nil {
		text = s.opts.Snapshot().Proxies.LimitKey(ip)
	}

	networks, err := clientip.ParseNetworks("address", []string{text})
	if err != nil {
		return exceptions.Subject{}, check.Errorf("address",
			"must be an address or a CIDR such as 203.0.113.0/24, got %.50q", text)
	}
	return exceptions.Subject{Network: networks[0].Masked()}, nil
}

// checkClaim returns an error if a claim with this value cannot be blocked.
func (s *Server) checkClaim(name, value string) error {
	return cmp.Or(
		s.checkCallerName("claim", name),
		s.checkCallerName("value", value),
		check.If(name == "", "claim", "must be the name of a claim, such as org, got nothing"),
		check.If(value == "", "value",
			`must be the value to block, as in {"claim": "org", "value": "acme"}, got nothing`),
		check.If(claimset.IsTimestamp(name), "claim",
			"must describe a caller, got the timestamp %s; to refuse single tokens, run gateway revoke", name),
	)
}

// checkBlockable returns an error if a block would hit far more clients than intended. network can be the zero value.
func (s *Server) checkBlockable(network netip.Prefix) error {
	if !network.IsValid() {
		return nil
	}

	if network.Bits() < minIPv4Bits || (network.Addr().Is6() && network.Bits() < minIPv6Bits) {
		return check.Errorf("address", "must be no wider than /%d, or /%d for IPv6, got %s",
			minIPv4Bits, minIPv6Bits, network)
	}

	trusted := s.opts.Snapshot().Config.Server.TrustedProxies
	proxies, _ := clientip.ParseNetworks("", trusted) // package config has checked them
	return check.If(slices.ContainsFunc(proxies, network.Overlaps), "address",
		"must not overlap server.trusted_proxies, got %s; block the client's own address", network)
}

// findBlock returns the block of the caller under whose name an operator has found a bucket, or nil.
func (s *Server) findBlock(name string, found limits.Lookup) *exceptions.Exception {
	// A claim is neither a user nor an address.
	if found.Claim == "" || strings.HasPrefix(name, revocation.APIKeyUser) {
		if block := s.findUserOrAddressBlock(name); block != nil {
			return block
		}
	}

	claim := exceptions.Subject{Claim: found.Claim, Value: found.Bucket.Key}
	if terms := s.opts.Exceptions.Find(claim); found.Claim != "" && terms != nil {
		return &exceptions.Exception{Subject: claim, Terms: *terms}
	}
	return s.findClaimBlockOfKey(name)
}

// findClaimBlockOfKey returns a block of any claim of the API key with the user key:NAME, or nil for any other user.
func (s *Server) findClaimBlockOfKey(user string) *exceptions.Exception {
	name, isKey := strings.CutPrefix(user, revocation.APIKeyUser)
	key, exists := s.opts.Keys.Describe(name)
	if !isKey || !exists {
		return nil
	}

	claims := s.opts.Snapshot().Verifier.ClaimSetOfKey(auth.APIKey{Name: name, Scope: key.Scope, Claims: key.Claims})
	if block, isBlocked := s.opts.Exceptions.FindClaim(claims); isBlocked {
		return &block
	}
	return nil
}

// findUserOrAddressBlock returns the block of the user or the address with this name, or nil.
func (s *Server) findUserOrAddressBlock(name string) *exceptions.Exception {
	for _, name := range []string{name, auth.PrintableName(name)} {
		user := exceptions.Subject{User: name}
		if terms := s.opts.Exceptions.Find(user); terms != nil {
			return &exceptions.Exception{Subject: user, Terms: *terms}
		}
	}

	host, _, _ := strings.Cut(name, "/") // limits write an IPv6 client as its network
	ip, _ := netip.ParseAddr(host)       // no block covers an invalid address
	if block, isBlocked := s.opts.Exceptions.FindAddress(ip.Unmap()); isBlocked {
		return &block
	}
	return nil
}

// widerBlockHint names another block that covers a network, or returns "". network can be the zero value.
func (s *Server) widerBlockHint(network netip.Prefix) string {
	wider, isBlocked := s.opts.Exceptions.FindAddress(network.Addr())
	if !isBlocked || wider.Network.Bits() >= network.Bits() {
		return ""
	}
	return fmt.Sprintf("the wider network %s is still %s", wider.Network, wider.Terms)
}

// blockedClaimHint names the block of a claim that keeps out the API key with this user, or returns "".
func (s *Server) blockedClaimHint(user string) string {
	block := s.findClaimBlockOfKey(user)
	if block == nil {
		return ""
	}
	return fmt.Sprintf("the key's %s is still %s", block.Subject, block.Terms)
}

// wrongBlockedClaimHint returns a hint if the block of a claim probably hits nobody, and otherwise "". It cannot be an
// error, because a JWT can have any claim.
func (s *Server) wrongBlockedClaimHint(block exceptions.Subject) string {
	switch {
	case block.Claim != strings.TrimSpace(block.Claim) || block.Value != strings.TrimSpace(block.Value):
		return "the name or the value begins or ends with a space, which a caller's claim must have too"
	case strings.HasPrefix(block.Claim, "claim:"):
		return "this blocks a claim whose name begins with claim:; unlike in key_by, write only the name"
	case strings.Contains(block.Value, "*"):
		return "there are no wildcards, so this blocks only the exact value"
	case strings.Contains(block.Value, ","):
		return "this blocks one value with a comma in it; to block several values, add a block for each"
	}
	return ""
}

// notAUserHint returns a hint if a name is an address, or a customer whom limits count by a claim, and otherwise "".
// Limits accept such names, so an operator may expect that a block of this user has an effect.
func (s *Server) notAUserHint(c fiber.Ctx, name string) string {
	if _, err := netip.ParseAddr(name); err == nil {
		return "this blocks a user with that name, not the address"
	}

	claims := s.opts.Snapshot().Config.LimitClaims()
	keys, _ := s.opts.Keys.List(c.Context(), name, "", maxKeysPerPage)
	for _, key := range keys {
		for _, claim := range claims {
			if key.Claims[claim] == name {
				return fmt.Sprintf("API keys whose claim %s is %q are not blocked; %s",
					claim, name, suggestClaimBlock(claim, name))
			}
		}
	}

	// The claims of JWTs are only known from their usage.
	for _, found := range s.opts.Snapshot().Limits.LookUpAll(limits.Identity{Name: name}) {
		if found.Claim == "" {
			continue
		}

		state, err := s.opts.Limits.State(found)
		if err != nil {
			break
		}
		if state.Used > 0 {
			return fmt.Sprintf("this blocks only a user with that name, not everybody whose claim %s is %q; %s",
				found.Claim, name, suggestClaimBlock(found.Claim, name))
		}
	}
	return ""
}

func suggestClaimBlock(claim, value string) string {
	return "to block them, use --claim " + exceptions.Subject{Claim: claim, Value: value}.ClaimText()
}

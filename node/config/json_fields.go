package config

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

// This file has the checks for the keys that read the JSON body: json:PATH in key_by and split_by, if_json and
// require.json.

// maxPublicJSONBytes is the largest max_body_bytes that a public route with limits by JSON fields can inherit.
const maxPublicJSONBytes = 64 << 10

// JSONPaths returns the paths of the keys that are written as json:PATH.
func (k KeyBy) JSONPaths() (paths []string) {
	for _, key := range k {
		if path, isJSON := strings.CutPrefix(key, reqvalue.JSON+":"); isJSON {
			paths = append(paths, path)
		}
	}
	return paths
}

// IsConditional reports whether the limit has if_json. Clients can avoid such a limit, so it protects nothing.
func (l *RateLimit) IsConditional() bool { return len(l.IfJSON) > 0 }

// ReadsJSON reports whether the limit can only be checked once the body has been read.
func (l *RateLimit) ReadsJSON() bool {
	return l.IsConditional() || len(l.requestValues().JSONPaths()) > 0
}

// jsonKey returns the key because of which a limit reads the body.
func (l *RateLimit) jsonKey() string {
	switch {
	case l.IsConditional():
		return "if_json"
	case len(l.KeyBy.JSONPaths()) > 0:
		return "key_by"
	}
	return "split_by"
}

// JSONReaderOf returns the reader for all fields that route i uses, or nil if the route does not read the body.
func (c *Config) JSONReaderOf(i int) (*jsonfield.Reader, error) {
	r := &c.Routes[i]

	var paths []string
	conditions := []jsonfield.Condition{r.Require.OfBody()}
	for _, upstream := range r.Upstreams {
		conditions = append(conditions, upstream.IfJSON)
	}
	for _, l := range c.commonLimits(i) {
		conditions = append(conditions, l.config.IfJSON)
		paths = append(paths, l.config.requestValues().JSONPaths()...)
	}
	return jsonfield.NewReader(conditions, paths...)
}

// validateJSONFields checks the keys that read the body against the other settings of their routes.
func (c *Config) validateJSONFields() error {
	var errs []error

	shared := c.GlobalRateLimit.at("global_rate_limit")
	for _, name := range slices.Sorted(maps.Keys(c.Plans)) {
		shared = append(shared, c.Plans[name].at("plans."+name)...)
	}
	for _, l := range shared {
		errs = append(errs, check.If(l.config.ReadsJSON(), l.path+"."+l.config.jsonKey(),
			"must only use JSON fields in the rate_limit of a route, because here all routes would refuse other "+
				"bodies; move the limit there, with by_plan for the numbers of plans"))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}

	for i := range c.Routes {
		errs = append(errs, c.validateJSONRoute(i))
	}
	return errors.Join(errs...)
}

func (c *Config) validateJSONRoute(i int) error {
	r := &c.Routes[i]
	path := fmt.Sprintf("routes[%d]", i)

	reader, err := c.JSONReaderOf(i)
	if err != nil || reader == nil {
		return check.Section(path, err)
	}

	errs := []error{check.If(r.StreamRequests, path+".stream_requests",
		"must be false on a route that uses JSON fields, which needs the whole body, got true")}

	hasJSONLimit := false
	for _, l := range c.commonLimits(i) {
		if !l.config.ReadsJSON() {
			continue
		}
		hasJSONLimit = true

		mayCheckPasswordFirst := r.ForwardAuth != nil || len(r.Middleware) > 0
		errs = append(errs, check.If(l.config.FailureCodes() != nil && mayCheckPasswordFirst,
			l.path+"."+l.config.jsonKey(), "must not use JSON fields with cost_from: status:CODES, because %s has "+
				"middleware or forward_auth, which could check a password before the body is read", path))
	}

	// Such a limit cannot reject a request before its body is in memory, and anybody can send one.
	isPublic := !r.AuthRequired && r.ForwardAuth == nil
	hasOwnMaximum := c.source.IsSet(path+".max_body_bytes") || r.MaxBodyBytes <= maxPublicJSONBytes
	errs = append(errs, check.If(hasJSONLimit && isPublic && !hasOwnMaximum, path+".max_body_bytes",
		"must be written on a route without a login whose limits use JSON fields, because strangers could fill "+
			"server.max_buffered_bytes with bodies of %d bytes, got none; for a login form, write 8192",
		r.MaxBodyBytes))

	return errors.Join(errs...)
}

// validateRepeated checks a limit that has the same name, or the same key and period, as an earlier one in its list.
// With if_json, the two can be a price list, of which a request pays the highest cost that applies.
func (l *RateLimit) validateRepeated(earlier limitAt) error {
	other := earlier.config
	switch {
	case !l.IsConditional() && !other.IsConditional():
		return check.Errorf("key_by",
			"must differ from the other limits here, or its per or name must, got %q again", l.KeyBy.String())
	case l.Name == "":
		return check.Errorf("name", "must tell this limit apart from %s, which has the same key_by and per, got none",
			earlier.path)
	case !reflect.DeepEqual(l.Limit(""), other.Limit("")):
		return nil // [Config.validateLimitNames] reports the real mistake
	case l.SplitBy != other.SplitBy:
		return check.Errorf("split_by", "must be %q as in %s, which has the same name, got %q",
			other.SplitBy, earlier.path, l.SplitBy)
	}

	hides := func(a, b *RateLimit) bool {
		exemptsOthers := len(without(a.Except, b.Except)) > 0
		return a.Tokens() >= b.Tokens() && a.IfJSON.Covers(b.IfJSON) && !exemptsOthers
	}
	const rule = "a request pays only the highest cost of the limits with one name"
	switch {
	case hides(other, l):
		return check.Errorf("cost", "must be higher than the %d of %s, which applies to the same requests, got %d; %s",
			other.Tokens(), earlier.path, l.Tokens(), rule)
	case hides(l, other):
		return check.Errorf("cost", "must be lower than the %d of %s, whose requests it includes, got %d; %s",
			other.Tokens(), earlier.path, l.Tokens(), rule)
	}
	return nil
}

// unreachableValueWarnings warns of values in if_json that the route's require.json does not admit. Such a value is
// probably misspelled, so that the requests for which it was meant avoid a limit, or reach another upstream.
func (c *Config) unreachableValueWarnings() (warnings []string) {
	for i := range c.Routes {
		r := &c.Routes[i]

		warnOf := func(key string, condition jsonfield.Condition) {
			if !c.source.IsSet(key) {
				return // a default need not suit each route
			}

			for _, path := range condition.Paths() {
				required := jsonfield.Condition{path: r.Require.OfBody()[path]}
				isUnreachable := func(value string) bool {
					return !strings.Contains(value, "*") && !required.Covers(jsonfield.Condition{path: {value}})
				}

				unreachable := slices.IndexFunc(condition[path], isUnreachable)
				if len(required[path]) > 0 && unreachable >= 0 {
					warnings = append(warnings, fmt.Sprintf("%s.if_json: no request gets here in which %s, because "+
						"require.json says that %s. Check the spelling.",
						key, jsonfield.Condition{path: {condition[path][unreachable]}}, required))
				}
			}
		}

		for _, l := range c.routeLimits(i) {
			warnOf(l.path, l.config.IfJSON)
		}
		for j, upstream := range r.Upstreams {
			warnOf(fmt.Sprintf("routes[%d].upstreams[%d]", i, j), upstream.IfJSON)
		}
	}
	return warnings
}

// jsonKeyWarnings warns of limits by a JSON field on routes where nothing bounds how many values a caller can invent.
func (c *Config) jsonKeyWarnings() (warnings []string) {
	boundsCaller := func(l limitAt) bool {
		isOfCaller := !slices.ContainsFunc(l.config.KeyBy, func(key string) bool {
			return KeyBy{key}.Scope() == limiter.ScopeHeader
		})
		return isOfCaller && isAllowance(*l.config) && l.config.canReject()
	}

	warned := map[string]bool{}
	for i := range c.Routes {
		isInvented := func(path string) bool {
			accepted := c.Routes[i].Require.OfBody()[path]
			return len(accepted) == 0 || strings.Contains(strings.Join(accepted, ""), "*")
		}

		for _, limits := range c.limitsByCaller(i) {
			if slices.ContainsFunc(limits, boundsCaller) {
				continue
			}

			for _, l := range limits {
				path := c.pathAsWritten(l)
				if warned[path] || !slices.ContainsFunc(l.config.KeyBy.JSONPaths(), isInvented) {
					continue
				}

				warned[path] = true
				warnings = append(warnings, path+": a client can invent any number of values for this key, and each "+
					"gets a full bucket. Beside it, add a limit by ip or by user, such as {key_by: ip, rps: 10}.")
			}
		}
	}
	return warnings
}

package config

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // the container image has no time zones

	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
	"github.com/go-api-gateway-pro/gateway/internal/meter"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

const (
	maxWaitMS = 10 * 60 * 1000
	maxBlockS = 24 * 60 * 60
)

// MaxLimits is the largest number of limits of one route, of one plan, and in global_rate_limit.
const MaxLimits = 8

// RateLimit configures a limit of one of three kinds:
//
//   - A token bucket gets RPS tokens per second, or Rate tokens per Per, and holds at most Burst.
//   - A quota allows Quota tokens in each calendar day, week or month, or in all. An unlimited one only counts them.
//   - Concurrency is the number of requests that can be in progress at the same time.
type RateLimit struct {
	KeyBy       KeyBy `yaml:"key_by" is:"single"`
	RPS         int   `yaml:"rps" is:"amount placeholder"`
	Rate        int   `yaml:"rate" is:"amount placeholder"`
	Quota       int   `yaml:"quota" is:"amount unlimited placeholder" zero:"to allow nothing, write 1 with by_plan: {default: 0}; to only count, write unlimited; for no limit, write off instead of the section"`
	Concurrency int   `yaml:"concurrency" is:"amount placeholder"`

	// Per is the period. For a rate, it is second (the default), minute, hour or day. For a quota, it is day, week,
	// month or lifetime.
	Per string `yaml:"per"`
	// TimeZone says where the days of a quota begin, such as Europe/Berlin. The default is UTC.
	TimeZone string `yaml:"time_zone"`
	// HistoryDays is for how many days a quota keeps each caller's usage by day and route.
	HistoryDays int `yaml:"history_days" is:"automatic" zero:"for no history, leave the key out"`
	// SplitBy is a request value or json:PATH by which that history is divided too.
	SplitBy string `yaml:"split_by"`
	// Burst is the capacity of the token bucket. If it is 0, the capacity equals RPS or Rate.
	Burst int `yaml:"burst" is:"automatic placeholder"`

	// Cost is the number of tokens that each request takes. For the default, see [RateLimit.Tokens].
	Cost int `yaml:"cost" is:"automatic"`
	// CostFrom says where to read the real cost of a request from its response: llm_tokens, llm_input_tokens,
	// llm_output_tokens, json:PATH, header:NAME, bytes or ms. Until the response arrives, Cost tokens are reserved as
	// an estimate. With status:401,403, only requests that fail with one of these codes cost something.
	CostFrom string `yaml:"cost_from"`
	// BlockS is how many seconds a client is locked out after Burst failed requests. It needs cost_from: status:CODES.
	BlockS int `yaml:"block_s"`

	// ByPlan has other numbers for the callers of some plans. They replace RPS, Rate, Quota or Concurrency, and 0
	// admits nothing; see [RateLimit.ForPlan].
	ByPlan map[string]int `yaml:"by_plan" is:"unlimited zero grant placeholder"`
	// NumberFrom names a claim, as claim:NAME, that holds the caller's own limit. Its value replaces RPS, Rate, Quota
	// or Concurrency, and takes precedence over ByPlan. A value below 1, or one that is no number, admits nothing.
	NumberFrom string `yaml:"number_from"`
	// Except are the networks or addresses of clients to which the limit does not apply.
	Except []string `yaml:"except" is:"grant"`
	// IfJSON restricts the limit to the requests whose body has these values.
	IfJSON jsonfield.Condition `yaml:"if_json" is:"single pattern grant"`
	// WaitMS is how long a request waits in a queue instead of being rejected.
	WaitMS int `yaml:"wait_ms" is:"runtime"`
	// Name identifies the limit. Limits with the same name share their buckets.
	Name        string `yaml:"name"`
	Strict      *bool  `yaml:"strict"`            // ask Redis for every request; nil: for a quota or a small rate
	Shadow      bool   `yaml:"shadow" is:"grant"` // only count what would be rejected
	OnRedisDown string `yaml:"on_redis_down"`     // share (default), closed or open

	// AllowsNothing means that this is the limit of a plan with 0 in ByPlan; see [RateLimit.ForPlan].
	AllowsNothing bool `yaml:"-"`
}

// RateLimits are the limits of a route, of a plan, or of all routes together.
type RateLimits []RateLimit

// KeyBy selects the bucket key. Each element is "global", json:PATH or a [reqvalue.Name]. With several elements, each
// combination of their values has a bucket. The default is ip in a route, global in global_rate_limit, and user in a
// plan.
type KeyBy []string

// String returns the keys as in "user+header:X-Tool".
func (k KeyBy) String() string { return strings.Join(k, "+") }

func (k KeyBy) validate() error {
	for _, path := range k.JSONPaths() {
		if err := jsonfield.CheckPath(path); err != nil {
			return err
		}
	}

	for _, key := range k {
		if _, ok := reqvalue.ParseKey(key); !ok && k.String() != limiter.ScopeGlobal {
			return fmt.Errorf("must be one of global, %s, json:PATH, or a list without global, got %q",
				reqvalue.Allowed, k.String())
		}
	}
	return nil
}

// isOfCustomers reports whether each key is a user or a claim, so that no client can invent a bucket.
func (k KeyBy) isOfCustomers() bool {
	return !slices.ContainsFunc(k, func(key string) bool { return !limiter.IsCustomerScope(KeyBy{key}.Scope()) })
}

// Scope returns user or claim if such a key is anywhere in the list, so that the order does not decide whether a bucket
// belongs to a customer. Otherwise it returns the kind of the first key: global, ip or header. All other request
// values, such as cookies and JSON fields, count as header, because clients choose them freely too.
func (k KeyBy) Scope() string {
	isClaim := func(key string) bool { return strings.HasPrefix(key, limiter.ScopeClaim+":") }

	switch {
	case len(k) == 0:
		return ""
	case slices.Contains(k, limiter.ScopeUser):
		return limiter.ScopeUser
	case slices.ContainsFunc(k, isClaim):
		return limiter.ScopeClaim
	case k[0] == limiter.ScopeGlobal || k[0] == limiter.ScopeIP:
		return k[0]
	}
	return limiter.ScopeHeader
}

// Limit returns the limit in the form that package limiter uses. owner is the ID of its route or plan. It is ignored if
// the limit has a name.
func (l *RateLimit) Limit(owner string) limiter.Limit {
	limit := limiter.Limit{
		ID:          owner,
		Name:        cmp.Or(l.Name, l.defaultName()),
		Scope:       l.KeyBy.Scope(),
		CostFrom:    l.CostFrom,
		Shadow:      l.Shadow,
		OnRedisDown: l.OnRedisDown,
		Wait:        time.Duration(l.WaitMS) * time.Millisecond,

		Strict:         l.Strict != nil && *l.Strict,
		AutoStrict:     l.Strict == nil,
		IsCostMeasured: l.CostFrom == "bytes" || l.CostFrom == "ms",
	}

	suffix := l.idSuffix()
	if l.Name != "" {
		limit.ID = suffix
	} else if suffix != "" {
		limit.ID += "|" + suffix
	}

	switch {
	case l.Quota != 0:
		limit.Kind = limiter.Quota
		limit.Capacity = l.Quota
		if l.Quota == check.Unlimited("quota") {
			limit.Capacity = limiter.MaxQuota
			limit.IsUnlimited = true
		}
		limit.Window = l.Per
		limit.HistoryDays = l.HistoryDays
		limit.TimeZone, _ = location(l.TimeZone)
	case l.Concurrency != 0:
		limit.Kind = limiter.Concurrency
		limit.Capacity = l.Concurrency
	default:
		limit.Rate = cmp.Or(l.RPS, l.Rate)
		limit.Period = l.period()
		limit.HasOwnRates = l.NumberFrom != ""
		limit.Capacity = cmp.Or(l.Burst, max(limit.Rate, 1))
	}
	return limit
}

// OwnerInPlan returns the argument of [RateLimit.Limit] for a limit under plans. For the quotas and the concurrency of
// a customer, it omits the plan's name, so all plans share these buckets. A customer who changes plans therefore keeps
// the usage so far.
func (l *RateLimit) OwnerInPlan(plan string) string {
	isRate := l.Quota == 0 && l.Concurrency == 0
	if isRate || !limiter.IsCustomerScope(l.KeyBy.Scope()) {
		return "plan:" + plan
	}
	return "plan"
}

// location returns a time zone by its name. The empty name is UTC.
func location(name string) (*time.Location, error) {
	if name == "Local" {
		return nil, errors.New("depends on the machine")
	}
	return time.LoadLocation(name)
}

// isUnlimitedForAll reports whether the limit is an unlimited quota that gives no caller a number.
func (l *RateLimit) isUnlimitedForAll() bool {
	return l.Quota == check.Unlimited("quota") && len(l.ByPlan) == 0 && l.NumberFrom == ""
}

// canReject reports whether the limit can reject the requests of any caller.
func (l *RateLimit) canReject() bool { return !l.Shadow && !l.isUnlimitedForAll() }

// Tokens returns the cost of a request.
func (l *RateLimit) Tokens() int {
	if l.Cost != 0 || !IsLLMCost(l.CostFrom) {
		return max(l.Cost, 1)
	}

	// A response without usage is estimated at up to 100 times the cost, so a cost of 1 would make it almost free. A
	// large one would leave much of a small budget unusable.
	const usualPrompt = 1000
	return min(max(l.Limit("").Capacity/100, 1), usualPrompt)
}

// Counted returns what the limit counts: "requests", "failed requests" or "tokens".
func (l *RateLimit) Counted() string {
	switch {
	case l.FailureCodes() != nil:
		return "failed requests"
	case l.CostFrom != "":
		return "tokens"
	}
	return "requests"
}

// String describes the limit, as in "60 requests per minute for each user".
func (l *RateLimit) String() string {
	limit := l.Limit("")
	what := l.Counted()

	keys := slices.Clone(l.KeyBy)
	if i := slices.Index(keys, limiter.ScopeIP); i >= 0 {
		keys[i] = "IP address"
	}
	forEach := " for each " + strings.Join(keys, " and ")
	if limit.Scope == limiter.ScopeGlobal {
		forEach = ""
	}
	if l.IsConditional() {
		forEach += " if " + l.IfJSON.String()
	}

	switch {
	case l.AllowsNothing:
		return fmt.Sprintf("0 %s%s", what, forEach)
	case limit.IsUnlimited:
		return fmt.Sprintf("unlimited %s %s%s", what, l.window(), forEach)
	case limit.Kind == limiter.Quota:
		return fmt.Sprintf("%d %s %s%s", limit.Capacity, what, l.window(), forEach)
	case limit.Kind == limiter.Concurrency:
		return fmt.Sprintf("%d concurrent requests%s", limit.Capacity, forEach)
	}
	return fmt.Sprintf("%d %s per %s%s, burst %d", limit.Rate, what, l.unit(), forEach, limit.Capacity)
}

// window describes the period of a quota.
func (l *RateLimit) window() string {
	if l.Per == limiter.Lifetime {
		return "in total"
	}
	return "in each calendar " + l.Per
}

// Settings formats the keys that decide when the limit rejects a request, as in "{key_by: user, rps: 100, burst: 150}".
func (l *RateLimit) Settings() string {
	keyBy := strings.Join(l.KeyBy, ", ")
	if len(l.KeyBy) > 1 {
		keyBy = "[" + keyBy + "]"
	}

	var text strings.Builder
	text.WriteString("{key_by: " + keyBy)
	values := strictyaml.FieldsOf(reflect.ValueOf(*l))
	const keys = "rps rate quota concurrency per burst cost cost_from block_s number_from wait_ms"
	for key := range strings.FieldsSeq(keys) {
		switch {
		case key == "quota" && l.Quota == check.Unlimited(key):
			text.WriteString(", quota: unlimited")
		case !values[key].IsZero():
			fmt.Fprintf(&text, ", %s: %v", key, values[key])
		}
	}
	if l.IsConditional() {
		return text.String() + "} if " + l.IfJSON.String()
	}
	return text.String() + "}"
}

// idSuffix returns the part of a limit's ID that distinguishes it from the other limits of its route or plan, such as
// "user", "user/minute" or, for a named limit, "name:search".
func (l *RateLimit) idSuffix() string {
	if l.Name != "" {
		return "name:" + l.Name
	}
	suffix := strings.TrimSuffix(l.KeyBy.String()+"/"+l.kindSuffix(), "/")

	// The condition tells apart limits that are otherwise alike. Quotas need names for that, because their counts must
	// survive an edit of the condition.
	if l.IsConditional() && l.Quota == 0 {
		suffix += "/if-" + l.IfJSON.ID()[:8]
	}
	return suffix
}

// defaultName returns the name that response headers use for an unnamed limit, such as user, user-minute or
// user-quota-day.
func (l *RateLimit) defaultName() string {
	return strings.TrimSuffix(l.KeyBy.Scope()+"-"+l.kindSuffix(), "-")
}

// kindSuffix returns the word that tells apart limits with the same key_by in IDs and names, such as "minute",
// "quota-day" or "concurrency". It is empty for a rate per second.
func (l *RateLimit) kindSuffix() string {
	switch {
	case l.Quota != 0:
		return "quota-" + l.Per
	case l.Concurrency != 0:
		return "concurrency"
	case l.unit() == "second":
		return ""
	}
	return l.Per
}

func (l *RateLimit) unit() string { return cmp.Or(l.Per, "second") }

func (l *RateLimit) period() time.Duration {
	switch l.Per {
	case "minute":
		return time.Minute
	case "hour":
		return time.Hour
	case "day":
		return 24 * time.Hour
	default:
		return time.Second
	}
}

var limitName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

// Validate returns all errors of the limit.
func (l *RateLimit) Validate() error {
	numberFrom, _ := reqvalue.ParseName(l.NumberFrom)
	_, exceptErr := clientip.ParseNetworks("except", l.Except)
	errs := []error{
		l.validateKind(),
		l.validateCost(),
		l.validateHistory(),
		check.If(l.NumberFrom != "" && numberFrom.Kind != reqvalue.Claim,
			"number_from", "must be claim:NAME, got %q", l.NumberFrom),
		exceptErr,
		l.IfJSON.Validate("if_json"),
		check.If(l.WaitMS < 0 || l.WaitMS > maxWaitMS, "wait_ms", "must be from 0 to %d, got %d", maxWaitMS, l.WaitMS),
		check.If(l.WaitMS != 0 && l.Quota != 0, "wait_ms", "must not be used with a quota, got %d", l.WaitMS),
		check.If(l.Name != "" && !limitName.MatchString(l.Name),
			"name", "must be up to 64 letters, digits, dots, dashes or underscores, got %q", l.Name),
	}

	if err := l.KeyBy.validate(); err != nil {
		return errors.Join(append(errs, check.Section("key_by", err))...)
	}

	if len(l.ByPlan) > 0 && cmp.Or(l.RPS, l.Rate, l.Quota, l.Concurrency) == 0 {
		return check.Errorf("by_plan", "needs rps, rate, quota or concurrency beside it, got none; "+
			"that number applies to anonymous callers, and to plans that are not listed")
	}

	limit := l.Limit("limit")
	for _, err := range check.Fields(limit.Validate()) {
		if err.Path == "rps" && l.Rate != 0 {
			err.Path = "rate" // both keys set limit.Rate
		}
		errs = append(errs, err)
	}

	neverRejects := l.isUnlimitedForAll()
	errs = append(errs,
		check.If(limit.Window == limiter.Lifetime && !l.KeyBy.isOfCustomers() && limit.Scope != limiter.ScopeGlobal,
			"key_by", "must be user, claim:NAME, a list of these, or global with per: lifetime, because clients "+
				"could invent any number of other keys, whose counts would never expire, got %q", l.KeyBy.String()),
		check.If(neverRejects && l.OnRedisDown != "", "on_redis_down",
			"must not be used with quota: unlimited, which admits every request, got %q", l.OnRedisDown),
		check.If(neverRejects && l.Shadow, "shadow",
			"must not be used with quota: unlimited, which admits every request, got true"),
	)

	if l.Cost != 0 && limit.Capacity > 0 {
		errs = append(errs, limit.ValidateCost(l.Cost))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return l.validateByPlan()
}

// validateKind rejects keys that belong to another kind of limit.
func (l *RateLimit) validateKind() error {
	kind := "concurrency"
	if l.Quota != 0 {
		kind = "quota"
	}
	isRate := l.Quota == 0 && l.Concurrency == 0
	rejectRate := func(key string, value int) error {
		return check.If(!isRate && value != 0, key, "must not be used together with %s, got %d", kind, value)
	}

	_, zoneErr := location(l.TimeZone)
	return errors.Join(
		rejectRate("rps", l.RPS),
		rejectRate("rate", l.Rate),
		rejectRate("burst", l.Burst),
		check.If(isRate && l.RPS != 0 && l.Rate != 0, "rate", "must not be used together with rps, got both"),
		check.If(isRate && l.Per != "" && l.Rate == 0, "per", "needs rate or quota, got %q without them", l.Per),
		check.If(isRate && !slices.Contains([]string{"", "second", "minute", "hour", "day"}, l.Per),
			"per", "must be one of second, minute, hour, day, got %q", l.Per),
		check.If(l.Concurrency != 0 && l.Quota != 0, "concurrency", "must not be used together with quota, got both"),
		check.If(l.Concurrency != 0 && (l.Per != "" || l.Cost > 1 || l.CostFrom != ""), "concurrency",
			"must not be used together with per, cost or cost_from, "+
				"because each request holds one permit until it ends"),
		check.If(l.TimeZone != "" && l.Quota == 0, "time_zone", "must only be used with quota, got %q", l.TimeZone),
		check.If(zoneErr != nil && l.Quota != 0,
			"time_zone", "must be an IANA time zone, such as Europe/Berlin, got %q", l.TimeZone),
	)
}

// These are the values of cost_from for the usage that language models report: all of it, and its two parts.
const (
	LLMTokens       = "llm_tokens"
	LLMInputTokens  = "llm_input_tokens"
	LLMOutputTokens = "llm_output_tokens"
)

// IsLLMCost reports whether a value of cost_from counts tokens of a language model.
func IsLLMCost(from string) bool {
	return from == LLMTokens || from == LLMInputTokens || from == LLMOutputTokens
}

// validateCost checks cost_from, and the keys that go with a limit that counts failures.
func (l *RateLimit) validateCost() error {
	from, name, _ := strings.Cut(l.CostFrom, ":")
	valid := false
	switch from {
	case "", "bytes", "ms", LLMTokens, LLMInputTokens, LLMOutputTokens:
		valid = l.CostFrom == from
	case "header":
		valid = httptoken.IsValid(name)
	case "json":
		valid = meter.IsValid(name)
	case "status":
		valid = len(l.FailureCodes()) > 0
	}

	isRate := l.Quota == 0 && l.Concurrency == 0
	countsFailures := l.FailureCodes() != nil
	hasOtherNumbers := len(l.ByPlan) > 0 || l.NumberFrom != ""
	return errors.Join(
		check.If(IsLLMCost(l.CostFrom) && l.Cost == 0 && hasOtherNumbers, "cost", "must be set with %s and by_plan "+
			"or number_from, such as 1000, because no default suits all their numbers, got none", l.CostFrom),
		check.If(!valid, "cost_from", "must be one of llm_tokens, llm_input_tokens, llm_output_tokens, "+
			"json:PATH such as json:usage.total_tokens or json:in+out|total, header:NAME, bytes, ms, "+
			"status:CODES such as status:401,403, got %q", l.CostFrom),
		check.If(l.BlockS < 0 || l.BlockS > maxBlockS, "block_s", "must be from 0 to %d, got %d", maxBlockS, l.BlockS),
		check.If(l.BlockS != 0 && (!isRate || !countsFailures || l.WaitMS != 0), "block_s",
			"needs a rate and cost_from: status:CODES, and must not be used together with wait_ms, got %d", l.BlockS),
		check.If(countsFailures && l.BlockS == 0 && (l.Quota != 0 || l.WaitMS != 0), "cost_from", "status:CODES needs "+
			"a rate, such as rate: 10, per: day, and must not be used together with quota or wait_ms, got %q",
			l.CostFrom),
		check.If(countsFailures && l.Cost > 1, "cost",
			"must not be used together with cost_from: status:CODES, because each failure costs 1, got %d", l.Cost),
	)
}

// FailureCodes returns the codes in status:CODES, or nil if CostFrom is something else.
func (l *RateLimit) FailureCodes() (codes []int) {
	list, isStatus := strings.CutPrefix(l.CostFrom, "status:")
	for text := range strings.SplitSeq(list, ",") {
		code, err := strconv.Atoi(strings.TrimSpace(text))
		if !isStatus || err != nil || code < 400 || code > 599 {
			return nil
		}
		codes = append(codes, code)
	}
	return codes
}

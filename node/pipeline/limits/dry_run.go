package limits

import (
	"slices"

	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
)

// Check is a limit that applies to the request of a dry run.
type Check struct {
	Setting   string `json:"setting"` // such as routes[2].rate_limit
	About     string `json:"about"`   // a readable description of what the limit allows
	IsShadow  bool   `json:"shadow,omitempty"`
	IsStrict  bool   `json:"strict"`        // for this caller
	IsReached bool   `json:"reached"`       // the request gets as far as this limit
	Key       string `json:"key,omitempty"` // the key of the bucket, if the limit is reached

	Cost   int    `json:"cost"`              // the setting cost: the tokens that a request takes in advance
	IfJSON string `json:"if_json,omitempty"` // the condition that the body meets, in words

	Override *exceptions.Terms `json:"override,omitempty"` // replaces the number in About
}

// Checks returns the limits of the route and of the caller's plan after a dry run, unless they exempt the caller.
// It omits a limit whose if_json the body does not meet, and has only the entry of a price list that the request pays.
func (r *Reservations) Checks() (checks []Check) {
	if r.route == nil {
		return nil
	}

	for _, plan := range r.appendPlans(nil) {
		for _, check := range r.checksUnder(plan) {
			if !slices.Contains(checks, check) {
				checks = append(checks, check)
			}
		}
	}
	return checks
}

// checksUnder returns the limits of the route and of one plan.
func (r *Reservations) checksUnder(plan Plan) (checks []Check) {
	for _, l := range r.appendApplicable(nil, r.route.All, r.route.planLimits(plan)) {
		allowance := r.allowance(l, plan)
		check := Check{
			Setting:  string(l.setting),
			About:    l.aboutPlan(plan.Name),
			IsShadow: l.Shadow,
			IsStrict: allowance.isStrict(),
			Cost:     l.cost,
			IfJSON:   l.Config.IfJSON.String(),
			Override: allowance.Override,
		}

		if allowance.Bucket.IsZero && allowance.Number.Source == FromClaim {
			check.About += ", which is 0 for this caller"
		}

		for _, reached := range r.allowances {
			if reached.rule.ID == l.ID {
				check.IsReached = true
				check.Key = reached.Bucket.Key
			}
		}

		checks = append(checks, check)
	}
	return checks
}

// aboutPlan describes what the limit allows a caller with a plan.
func (l *Limit) aboutPlan(plan string) string {
	text := l.Config.String()

	own, isListed := l.byPlan[plan]
	switch {
	case isListed && own == nil:
		text = "unlimited for the plan " + plan
	case isListed:
		text = own.Config.String() + ", for the plan " + plan
	}

	if l.Config.NumberFrom != "" {
		text += ", or the number in " + l.Config.NumberFrom
	}
	return text
}

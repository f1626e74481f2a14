package config

import (
	"errors"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// PlanClaim is the claim that selects a plan.
const PlanClaim = "plan"

// DefaultPlan is the plan of users without the claim, or with an unknown plan.
const DefaultPlan = "default"

// validatePlans checks the limits of all plans.
func (c *Config) validatePlans() error {
	var errs []error
	if _, ok := c.Plans[DefaultPlan]; !ok && len(c.Plans) > 0 {
		errs = append(errs,
			check.Errorf("plans."+DefaultPlan, "must be set for users without a plan; off allows everything"))
	}
	for name, limits := range c.Plans {
		errs = append(errs, check.Section("plans", limits.validate(name)))
	}
	return errors.Join(errs...)
}

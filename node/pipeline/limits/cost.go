package limits

import (
	"slices"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits/cost"
)

// HasCost reports whether a limit learns the cost of the request from the response.
func (r *Reservations) HasCost() bool {
	return slices.ContainsFunc(r.allowances, func(a Allowance) bool { return a.rule.CostFrom != "" })
}

// HasCostInBody reports whether a limit finds the cost in the body of the response. That body must be complete and
// uncompressed.
func (r *Reservations) HasCostInBody() bool {
	return slices.ContainsFunc(r.allowances, func(a Allowance) bool { return cost.IsInBody(a.rule.CostFrom) })
}

// HasLLMTokens reports whether a limit counts the tokens of a language model.
func (r *Reservations) HasLLMTokens() bool {
	return slices.ContainsFunc(r.allowances, func(a Allowance) bool { return config.IsLLMCost(a.rule.CostFrom) })
}

// ReadCosts sets up a meter for each cost_from of the request's limits, and reads the costs from the response's headers
// and, unless it is a stream, from its body. It reports whether a meter reads the body. If so, and the body is a
// stream, pass its parts to [Reservations.MeterBody].
func (r *Reservations) ReadCosts(resp *fasthttp.Response) (isInBody bool) {
	for i := range r.list {
		if from := r.list[i].Limit.CostFrom; from != "" {
			r.costs.Add(from, resp)
		}
	}

	isInBody = r.costs.NeedBody()
	if isInBody && !resp.IsBodyStream() {
		r.MeterBody(resp.Body())
	}
	return isInBody
}

// MeterBody reads the next part of a streamed response body.
func (r *Reservations) MeterBody(part []byte) { r.costs.ReadBody(part) }

// Charge is what a request has cost under a limit with cost_from.
type Charge struct {
	Limit      string // see [Limit.Label]
	Tokens     int
	IsEstimate bool // the response has not reported the cost

	isUsageMissing bool // see [cost.Cost.IsUsageMissing]
}

// Charges returns what [Reservations.Settle] has charged to the limits with cost_from.
func (r *Reservations) Charges() []Charge { return r.charges }

// settleCost commits the reservation of a request with its real cost, and records the charge.
func (r *Reservations) settleCost(taken *limiter.Reservation, ex *cost.Exchange) {
	final := r.costs.Cost(taken.Limit.CostFrom, taken.BaseCost, ex)
	taken.CommitCost(final.Tokens, final.IsKnown)
	if final.IsEstimate {
		r.enforcer.limiter.CountUnknownCost()
	}

	// A response counts once, however many limits it is charged to.
	isCounted := slices.ContainsFunc(r.charges, func(c Charge) bool { return c.isUsageMissing })
	if final.IsUsageMissing && !isCounted {
		r.enforcer.missingUsage.add(r.route.label, r.enforcer.now())
	}

	r.charges = append(r.charges, Charge{
		Limit:          r.allowanceOf(taken.Limit).rule.Label(),
		Tokens:         taken.Cost(),
		IsEstimate:     final.IsEstimate,
		isUsageMissing: final.IsUsageMissing,
	})
}

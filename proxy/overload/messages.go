package overload

import (
	"fmt"
	"math"
)

// Message goes from one [Controller] to another of the same upstream. It has a report or an order, and never the name
// of a caller.
type Message struct {
	From   string  `json:"from"`
	To     string  `json:"-"`
	Report *Report `json:"report,omitempty"`
	Order  *Order  `json:"order,omitempty"`
}

// Report is what a gate tells the tuner.
type Report struct {
	Experiment int    `json:"experiment"` // from the latest order, or 0 if the gate has raised the alarm itself
	Limit      int    `json:"limit"`
	Cohort     Cohort `json:"cohort"`

	Running   float64 `json:"running"`   // the mean number of requests since the last report
	Demand    float64 `json:"demand"`    // like Running, but including the waiting requests
	Explained float64 `json:"explained"` // the Demand that a slower upstream explains; see [earlyRequests]
	Callers   float64 `json:"callers"`   // how many callers have running or waiting requests

	Duration float64 `json:"duration"` // the mean time for which a request holds its permit, in seconds
	Spread   float64 `json:"spread"`   // the variance of that time divided by its mean, in seconds
}

// Cohort describes the requests that have started during one experiment. Requests that started earlier and
// merely finish during it say nothing about its limit. The numbers are cumulative, so one report makes up for any
// number of lost reports.
type Cohort struct {
	Started float64 `json:"started"`
	Ended   float64 `json:"ended"`   // requests that were released, with any [Outcome]
	Samples float64 `json:"samples"` // requests that were answered or lost
	Lost    float64 `json:"lost"`

	// These are sums over the samples.
	Latency       float64 `json:"latency"` // in seconds
	Excess        float64 `json:"excess"`  // see [detector.observe]
	ExcessSquared float64 `json:"excess_squared"`
}

func (c *Cohort) add(other Cohort) {
	c.Started += other.Started
	c.Ended += other.Ended
	c.Samples += other.Samples
	c.Lost += other.Lost
	c.Latency += other.Latency
	c.Excess += other.Excess
	c.ExcessSquared += other.ExcessSquared
}

func (c *Cohort) meanLatency() float64 { return c.Latency / c.Samples }
func (c *Cohort) meanExcess() float64  { return c.Excess / c.Samples }

// variance returns the variance of the excess.
func (c *Cohort) variance() float64 {
	return max(c.ExcessSquared/c.Samples-c.meanExcess()*c.meanExcess(), 0)
}

// Order is what the tuner tells a gate. The zero Order lifts the limit.
type Order struct {
	Experiment   int  `json:"experiment"` // its number, or 0 if there is no limit
	Limit        int  `json:"limit"`      // for this node; 0 in an experiment keeps the current concurrency
	ClusterLimit int  `json:"cluster_limit"`
	Collect      bool `json:"collect"`   // requests that start now belong to the cohort
	Suspected    bool `json:"suspected"` // no experiment has confirmed the alarm yet
	Reject       bool `json:"reject"`    // the overload is proven, so requests that wait too long are rejected
	Rebase       bool `json:"rebase"`    // the present latency does not come from the load, so it is the baseline now
}

// maxNumber bounds the numbers in a message. Real ones are far smaller, and it is safe to add up and convert to int.
const maxNumber = 1e12

// validate keeps a defective member from giving the others a limit that is negative or not a number.
func (m *Message) validate() error {
	var numbers []float64
	if r := m.Report; r != nil {
		c := r.Cohort
		numbers = append(numbers,
			float64(r.Experiment), float64(r.Limit),
			r.Running, r.Demand, r.Explained, r.Callers, r.Duration, r.Spread,
			c.Started, c.Ended, c.Samples, c.Lost, c.Latency, math.Abs(c.Excess), c.ExcessSquared,
		)
	}
	if o := m.Order; o != nil {
		numbers = append(numbers, float64(o.Experiment), float64(o.Limit), float64(o.ClusterLimit))
	}

	for _, n := range numbers {
		isValid := 0 <= n && n <= maxNumber // false for NaN
		if !isValid {
			return fmt.Errorf("numbers in a message must be between 0 and %g, got %g", maxNumber, n)
		}
	}
	return nil
}

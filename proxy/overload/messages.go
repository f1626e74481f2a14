package overload

import (
	"fmt"
	"math"
)

// Message is sent between the [Controller]s of one upstream on different nodes. It has either a report or an order.
// Names of callers are never sent.
type Message struct {
	From   string  `json:"from"`
	To     string  `json:"-"`
	Report *Report `json:"report,omitempty"`
	Order  *Order  `json:"order,omitempty"`
}

// Report is the state of one gate. The gate sends it to the tuner at each tick while it enforces a limit.
type Report struct {
	Experiment int    `json:"experiment"` // from the latest order, or 0 if the gate has raised the alarm itself
	Limit      int    `json:"limit"`
	Cohort     Cohort `json:"cohort"`

	Running float64 `json:"running"` // the mean number of running requests since the last report
	Demand  float64 `json:"demand"`  // like Running, but including the waiting requests
	// Explained is the Demand that the usual traffic would cause if the upstream had merely become slower, see
	// [earlyRequests].
	Explained float64 `json:"explained"`
	Callers   float64 `json:"callers"` // how many callers have running or waiting requests

	Duration float64 `json:"duration"` // the mean time for which a request holds its permit, in seconds
	Spread   float64 `json:"spread"`   // the variance of that time divided by its mean, in seconds
}

// Cohort has the totals of the requests that one experiment measures: those that started during its collecting phase.
// Requests that started earlier ran under another limit, so they are left out. The numbers are cumulative, so one
// report makes up for any number of lost reports.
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
	Experiment int `json:"experiment"` // the experiment's number, or 0 if there is no limit
	// Limit is this node's share of ClusterLimit. During an experiment, 0 tells the gate to keep its current limit or
	// concurrency.
	Limit        int  `json:"limit"`
	ClusterLimit int  `json:"cluster_limit"`
	Collect      bool `json:"collect"`   // requests that start now belong to the cohort
	Suspected    bool `json:"suspected"` // no experiment has confirmed the alarm yet
	Reject       bool `json:"reject"`    // the overload is proven, so requests that wait too long are rejected
	Rebase       bool `json:"rebase"`    // the latency is not caused by load, so accept it as the new baseline
}

// maxNumber bounds the numbers in a message. Real values are far smaller, and values up to this bound can be added up
// and converted to int without overflow.
const maxNumber = 1e12

// validate checks that all numbers in the message are in range. Otherwise, a faulty member could give the others a
// limit that is negative or NaN.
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

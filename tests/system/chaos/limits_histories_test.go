package chaos

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
)

func TestLimitChecker(t *testing.T) {
	const (
		usedUp  = "tokens are used"
		share   = "its share"
		all     = "30 g1 quota redis; "
		outage  = "redis stops; "
		newDisk = "redis stops; redis loses-disk; redis starts; "
		full    = "3 g1 permits redis; 3 g2 permits redis; "
	)
	// "3 g1 quota redis" is three decisions, which admit the request unless a code follows. want is a part of the
	// violation, which must be in the last decision, or "" for none.
	for name, c := range map[string]struct{ history, want string }{
		"the whole quota":            {all + "1 g2 quota redis quota-exceeded", ""},
		"one more":                   {all + "1 g2 quota redis", usedUp},
		"leases count":               {"10 g1 rate redis; 10 g1 rate lease; 11 g2 rate redis", usedUp},
		"a restart keeps the data":   {all + outage + "redis starts; 1 g2 quota redis", usedUp},
		"a known caller":             {"12 g1 quota redis; " + outage + "2 g1 quota local", share},
		"an unknown caller":          {all + outage + "2 g2 quota local", share},
		"behind a cut link":          {"g1 loses-link redis; 2 g1 quota local", share},
		"while Redis hangs":          {"redis pauses; 2 g1 quota local", share},
		"a rate starts full":         {outage + "11 g1 rate local", share},
		"a lease is not shared":      {"1 g1 rate redis; 2 g1 rate lease; " + outage + "10 g1 rate local", ""},
		"a lease is bounded":         {"1 g1 rate redis; 2 g1 rate lease; " + outage + "14 g1 rate local", share},
		"a known, used-up quota":     {all + outage + "1 g1 quota local", usedUp},
		"a restart grants it again":  {outage + "1 g1 quota local; g1 stops; g1 starts; 1 g1 quota local", ""},
		"a busy machine":             {"20 g1 quota local", ""},
		"a late reply":               {"1 g1 quota local; " + outage + "2 g1 quota local", share},
		"a late refund":              {"1 g1 quota local; 1 g1 quota local quota-unavailable 5; " + outage + "3 g1 quota local", share},
		"a second outage":            {"1 g1 rate redis; " + outage + "10 g1 rate local; redis starts; " + outage + "8 g1 rate local", share},
		"debts are charged":          {"1 g1 quota redis; " + outage + "1 g1 quota local; redis starts; 29 g1 quota redis", usedUp},
		"a node restores":            {all + newDisk + "1 g1 quota redis", usedUp},
		"also for others":            {all + newDisk + "1 g1 quota redis quota-exceeded; 1 g2 quota redis", usedUp},
		"nobody knows the caller":    {all + "g1 stops; " + newDisk + "30 g2 quota redis", ""},
		"a failover ends the outage": {"redis lags; redis stops; redis fails-over; 2 g1 quota local", ""},
		"too many permits":           {full + "1 g3 permits redis", "in use"},
		"a share of the permits":     {full + outage + "3 g3 permits local", share},
		"permits end with the node":  {full + "g1 stops; 3 g3 permits redis", ""},
		"permits in an empty Redis":  {full + newDisk + "7 g3 permits redis", "in use"},
		"a new caller is rejected":   {outage + "1 g1 quota local quota-unavailable 5", "first request"},
		"only the share is used up":  {outage + "1 g1 quota local; 1 g1 quota local quota-unavailable 5", ""},
		"but is called the quota":    {outage + "1 g1 quota local; 1 g1 quota local quota-exceeded", "not used up"},
		"or takes a month":           {outage + "1 g1 quota local; 1 g1 quota local quota-unavailable 470195", "Retry-After"},
		"a rate has its own code":    {"1 g1 rate redis; 1 g1 rate redis quota-exceeded", "no such code"},
	} {
		t.Run(name, func(t *testing.T) {
			checker := newLimitChecker()
			got := ""
			for line := range strings.SplitSeq(c.history, ";") {
				var e event
				_, _ = fmt.Sscan(line, &e.actor, &e.action, &e.subject) // the last fields are optional
				count, err := strconv.Atoi(e.actor)
				if err != nil {
					checker.apply(e)
				}
				d := decision{result: "admitted"}
				_, _ = fmt.Sscan(line, &count, &d.node, &d.caller, &d.source, &d.result, &d.retry)
				for range count {
					if got != "" {
						t.Fatalf("got %q too early, in %q", got, line)
					}
					got = checker.decide(d)
				}
			}
			if !strings.Contains(got, c.want) || (c.want == "" && got != "") {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

//go:build linux

package main

import (
	"fmt"
	"time"
)

// scenario is what happens after a warm-up in which all is well.
type scenario struct {
	name    string
	rate    float64 // requests per second
	seconds float64
	setups  []setup
	checks  []check // for the first setup

	leadIn   float64       // seconds of the scenario before those that are counted
	patience time.Duration // of the clients; 0: defaultPatience

	isRoomy    bool    // the upstream has a worker for every request
	isBalanced bool    // the upstream has three backends instead of one
	slowdown   float64 // of the first backend; 0: none
	fails      bool    // the first backend responds with 500 at once
	lightRate  float64 // of all light callers together; 0: 90
	heavyUsers int     // the heavy caller poses as this many users; 0: one
	lightPath  string  // empty: the path of the heavy caller
}

func scenarios() []scenario {
	all := []setup{gatewayFixed, gatewayDefaults, nginxDefaults, haproxyDefaults, nginxFixed, haproxyFixed}
	limited := []setup{gatewayFixed, gatewayDefaults, nginxFixed, haproxyFixed}
	balancers := []setup{gatewayDefaults, nginxLeastConn, haproxyLeastConn}
	alone := []setup{gatewayFixed}
	served := []check{minGoodput(175), minLight(99), minAfterwards(99)}
	load := func(factor float64, checks ...check) scenario {
		name := fmt.Sprintf("%g × load", factor)
		return scenario{name: name, rate: factor * capacity, seconds: 20, setups: all, checks: checks}
	}
	return []scenario{
		load(0.8, minSuccess(99)),
		load(1.1),
		load(1.5, served...),
		load(3, served...),
		{name: "3 × load from 1,000 users", rate: 600, seconds: 20, heavyUsers: 1000, setups: alone},
		{
			name:       "3 × load from 1,000 users, light callers use checkout",
			rate:       600,
			seconds:    20,
			heavyUsers: 1000,
			lightRate:  30,
			lightPath:  "/checkout",
			setups:     alone,
			checks:     []check{minGoodput(175), minLight(99)},
		},
		{
			name:     "healthy, but 10 times slower; 300/s sent",
			rate:     300,
			seconds:  20,
			isRoomy:  true,
			slowdown: 10,
			setups:   limited,
		},
		{
			name:      "the capacity falls to 67/s; 160/s sent",
			rate:      160,
			lightRate: 30,
			seconds:   60,
			slowdown:  3,
			setups:    limited,
			checks:    []check{minGoodput(60), minLight(95)},
		},
		{
			name:       "one backend responds with 500 at once",
			rate:       240,
			seconds:    20,
			isBalanced: true,
			fails:      true,
			setups:     balancers,
			checks:     []check{maxShare(10)},
		},
		{
			name:       "one backend is 10 times slower",
			rate:       240,
			seconds:    60,
			isBalanced: true,
			slowdown:   10,
			setups:     balancers,
		},
		{
			name:       "one backend is 20 times slower; after 35 s",
			rate:       240,
			leadIn:     35,
			seconds:    25,
			patience:   5 * time.Second, // the p99 leaves out the requests whose clients give up
			isBalanced: true,
			isRoomy:    true,
			slowdown:   20,
			setups:     balancers,
			checks:     []check{minSuccess(100), maxShare(1), maxP99(150)},
		},
	}
}

// check is a condition on the result of a trial.
type check struct {
	text  string
	isMet func(stats) bool
}

func minGoodput(rate float64) check {
	return check{fmt.Sprintf("≥ %g/s", rate), func(s stats) bool { return s.goodput >= rate }}
}

func minSuccess(percent float64) check {
	return check{fmt.Sprintf("≥ %g %% succeed", percent), func(s stats) bool { return s.success >= percent }}
}

func minLight(percent float64) check {
	return check{fmt.Sprintf("light ≥ %g %%", percent), func(s stats) bool { return s.light >= percent }}
}

func minAfterwards(percent float64) check {
	return check{fmt.Sprintf("afterwards ≥ %g %%", percent), func(s stats) bool { return s.afterwards >= percent }}
}

func maxShare(percent float64) check {
	return check{fmt.Sprintf("share ≤ %g %%", percent), func(s stats) bool { return s.share <= percent }}
}

func maxP99(ms float64) check {
	return check{fmt.Sprintf("p99 ≤ %g ms", ms), func(s stats) bool { return s.p99 <= ms }}
}

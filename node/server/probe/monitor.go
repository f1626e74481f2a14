package probe

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

const (
	// interval is the time between the starts of two probes, unless the first one takes longer.
	interval = 3 * time.Second
	// timeout limits one probe. It exceeds the 3 s that Linux takes to report "no route to host".
	timeout = 5 * time.Second
	// failureThreshold is how many probes in a row must fail for the load balancer to count as down.
	failureThreshold = 3
	// startPeriod is how long failures do not count, unless a probe has succeeded. Docker Compose starts nginx only
	// once the nodes are healthy, which can take 30 s.
	startPeriod = time.Minute
	// ejectInterval is the time between two probes of [Monitor.Eject]. In the second for which a node keeps its port
	// closed, round robin then tries each of ten nodes.
	ejectInterval = 100 * time.Millisecond
)

// state is what a monitor has found out about the load balancer.
type state int

const (
	unknown state = iota
	up
	down
)

// Options configure a [Monitor].
type Options struct {
	// Target is the load balancer. Without an address, the monitor does nothing.
	Target Target
	// CPUShortage returns the longest recent lag of this node if it is short of CPU, and otherwise 0.
	CPUShortage func() time.Duration

	Log        zerolog.Logger
	Registerer prometheus.Registerer
}

// Monitor probes a load balancer, and reports the result in a gauge, in the log and through [Monitor.Failure].
type Monitor struct {
	options Options
	gauge   *prometheus.GaugeVec   // has no series while the state is unknown
	failure atomic.Pointer[string] // nil unless the state is down
}

// NewMonitor returns a monitor that sends nothing until [Monitor.Run] is called.
func NewMonitor(options Options) *Monitor {
	return &Monitor{
		options: options,
		gauge: metric.GaugeVec(options.Registerer, "gateway_load_balancer_up",
			"Whether this node reaches a gateway through server.load_balancer (1) or not (0).", "address"),
	}
}

// Failure returns the address and the latest error while the load balancer is down, and otherwise "". Any goroutine
// can call it.
func (m *Monitor) Failure() string {
	if failure := m.failure.Load(); failure != nil {
		return *failure
	}
	return ""
}

// Run sends probes until ctx is canceled. Then it deletes its result, which no probe confirms any more.
func (m *Monitor) Run(ctx context.Context) {
	target := m.options.Target
	if target.Addr == "" {
		return
	}
	defer m.gauge.Reset()
	defer m.failure.Store(nil)

	ticker := time.NewTicker(interval)
	defer ticker.Stop()

	started := time.Now()
	current := unknown
	failures := 0 // in a row
	for {
		err := target.probe(ctx)
		isStarting := current == unknown && time.Since(started) < startPeriod

		switch {
		case ctx.Err() != nil:
			return

		case err == nil:
			failures = 0
			m.failure.Store(nil)
			m.gauge.WithLabelValues(target.Addr).Set(1)
			if current != up {
				m.options.Log.Info().Str("address", target.Addr).Msg("load balancer is up")
			}
			current = up

		case isStarting || m.isOwnFault(err):
			// The probe says nothing about the load balancer.

		case failures+1 < failureThreshold:
			failures++

		default:
			m.failure.Store(new(target.Addr + ": " + err.Error()))
			m.gauge.WithLabelValues(target.Addr).Set(0)
			if current != down {
				m.options.Log.Error().Str("address", target.Addr).Err(err).Msg("load balancer is down")
			}
			current = down
		}

		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

// Eject sends probes in quick succession until ctx is canceled, and ignores their results. A node calls it once it has
// closed its port. A load balancer with only passive health checks then finds the port closed and ejects the node, even
// if no client connects meanwhile.
func (m *Monitor) Eject(ctx context.Context) {
	target := m.options.Target
	if target.Addr == "" {
		return
	}

	for deadline.Sleep(ctx, ejectInterval) {
		_ = target.probe(ctx)
	}
}

// isOwnFault reports whether a probe may have failed because this node lacks CPU time, file descriptors or ports.
func (m *Monitor) isOwnFault(err error) bool {
	// An overloaded node is slow to accept connections, so the probe can wait for much longer than the node lags. A
	// load balancer then gives up on the nodes, and closes the probe's connection.
	if errors.Is(err, errTimeout) || errors.Is(err, errClosed) || errors.Is(err, syscall.ECONNRESET) {
		return m.options.CPUShortage() > 0
	}
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.EADDRNOTAVAIL)
}

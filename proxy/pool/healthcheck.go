package pool

import (
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

const (
	// maxConcurrentChecks limits concurrent health checks of all upstreams.
	maxConcurrentChecks = 32
	// healthThreshold is how many checks in a row must fail to mark a backend unhealthy, or pass to mark it healthy
	// again. Until the backend has passed its first check, one result is enough.
	healthThreshold = 2
	// maxHealthBody is how many bytes of a streamed response to a health check are read.
	maxHealthBody = transport.MaxBufferedBody
)

// errCheckLagged is the result of a check whose timeout this node's lag explains. It says nothing about the backend.
var errCheckLagged = errors.New("the node is too short of CPU for a health check")

// healthCheck holds a pool's health check settings. They come from the first route that defines them.
type healthCheck struct {
	HealthCheckConfig
	connector *connector
}

func (h healthCheck) equals(other healthCheck) bool {
	return h.connector == other.connector && reflect.DeepEqual(h.HealthCheckConfig, other.HealthCheckConfig)
}

// IsHealthy reports the result of health checks. It returns true if there are none.
func (b *Backend) IsHealthy() bool { return !b.unhealthy.Load() }

// HasPassed reports whether a health check has ever succeeded.
func (b *Backend) HasPassed() bool { return b.hasPassed.Load() }

// hasChecksLocked reports whether the pool has active health checks.
func (p *Pool) hasChecksLocked() bool { return p.stopChecks != nil }

// restartChecksLocked applies new health check settings.
//
// An unhealthy backend stays unhealthy until it passes the new checks. Otherwise, every reload that changes these
// settings would send requests to a backend that is down. Only if the checks are removed do all backends become
// healthy.
func (p *Pool) restartChecksLocked(h healthCheck) {
	if p.stopChecks != nil {
		p.stopChecks()
		p.stopChecks = nil
	}

	if h.Path == "" {
		for _, b := range p.all {
			b.unhealthy.Store(false)
			b.hasPassed.Store(false)
			b.Breaker.SetHealthy(true)
			p.env.metrics.healthy.DeleteLabelValues(b.Name)
		}
		return
	}

	// Setting the current health again resets the backend's checkStreak, and creates its gauge if it has none.
	for _, b := range p.all {
		p.setHealthyLocked(b, b.IsHealthy())
	}

	ctx, cancel := context.WithCancel(p.env.ctx)
	p.stopChecks = cancel
	p.env.spawn(func() { p.runChecks(ctx, h) })
}

// runChecks checks all backends right away, and then at regular intervals until ctx is canceled. A new address is
// checked without waiting for the next interval.
func (p *Pool) runChecks(ctx context.Context, h healthCheck) {
	interval := float64(time.Duration(h.IntervalMS) * time.Millisecond)
	nextRound := time.After(0)

	for {
		onlyNew := false
		select {
		case <-ctx.Done():
			return
		case <-p.newBackends:
			onlyNew = true
		case <-nextRound:
		}

		var checks sync.WaitGroup
		for _, b := range *p.Backends() {
			if onlyNew && b.HasPassed() {
				continue
			}

			// p.env.checks is a semaphore that limits the concurrent checks of all pools.
			select {
			case p.env.checks <- struct{}{}:
				checks.Go(func() {
					err := p.check(ctx, b, h)
					<-p.env.checks
					p.recordCheck(ctx, b, err)
				})
			case <-ctx.Done():
			}
		}
		checks.Wait()

		if !onlyNew {
			// Vary the interval by up to 10 %, so that the nodes of a cluster do not check at the same time.
			jitter := 0.9 + 0.2*p.env.Rand()
			nextRound = time.After(time.Duration(jitter * interval))
		}
	}
}

// check runs one health check. It uses a new connection, to verify that the backend still accepts connections.
// If the upstream uses HTTP/2 and the path names gRPC's standard health service, the check is a gRPC call.
func (p *Pool) check(ctx context.Context, b *Backend, h healthCheck) error {
	timeout := time.Duration(h.TimeoutMS) * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	isGRPC := p.Address.HTTP2 && h.Path == grpc.HealthPath
	req := transport.Request{
		Request:      h.newRequest(isGRPC),
		IdleTimeout:  timeout,
		AlwaysStream: true,
	}
	req.Deadline, _ = ctx.Deadline()

	const maxIdle = 0 // the connection is closed after the check
	t := p.newTransport(b, h.connector, maxIdle)

	var resp fasthttp.Response
	result := t.RoundTrip(ctx, req, &resp)
	err := result.Err

	// Read the body, because closing it early resets the connection, which many servers log as an error.
	var body []byte
	if result.Body != nil {
		body, err = io.ReadAll(io.LimitReader(result.Body, maxHealthBody+1))
		if err == nil && len(body) <= maxHealthBody {
			result.Body.CopyTrailers(&resp.Header)
		}
		result.Body.Close()
	}

	if err != nil {
		// A timeout closes the connection, so err may only say that it was closed. Use the deadline to detect the
		// timeout.
		if time.Until(req.Deadline) <= 0 {
			if p.env.Lag.Explains(timeout) {
				return errCheckLagged
			}
			return fmt.Errorf("health check of %s timed out, health_check.timeout_ms is %d", b.Addr, h.TimeoutMS)
		}
		return fmt.Errorf("health check of %s failed: %w", b.Addr, err)
	}

	status := resp.StatusCode()
	// A gRPC check passes only if its grpc-status is OK and its message says SERVING.
	if isGRPC && status == fasthttp.StatusOK {
		status = grpc.HTTPStatus(&resp.Header)
		message := body[min(grpc.PrefixSize, len(body)):]
		if status == fasthttp.StatusOK && string(message) != grpc.Serving {
			status = fasthttp.StatusServiceUnavailable
		}
	}
	if status < fasthttp.StatusOK || status >= fasthttp.StatusBadRequest {
		return fmt.Errorf("health check of %s failed: status %d", b.Addr, status)
	}
	return nil
}

// newRequest returns the request for one check.
func (h healthCheck) newRequest(isGRPC bool) *fasthttp.Request {
	req := new(fasthttp.Request)
	req.SetRequestURI(h.Path)
	req.Header.SetHost(h.Host)
	req.Header.SetUserAgent("gateway-health-check")
	for name, value := range h.Headers {
		req.Header.Set(name, string(value))
	}

	if isGRPC {
		req.Header.SetMethod(fasthttp.MethodPost)
		req.Header.SetContentType(string(grpc.Native))
		req.SetBody(make([]byte, grpc.PrefixSize)) // an empty message
	}
	return req
}

// recordCheck updates the health of a backend with the result of a check. It ignores the result if health checks have
// been stopped, or if the gateway had no socket or no CPU time for the check.
func (p *Pool) recordCheck(ctx context.Context, b *Backend, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if ctx.Err() != nil || b.IsOutOfSockets(err) || errors.Is(err, errCheckLagged) {
		return
	}

	passed := err == nil
	counter := p.Metrics.checksPassed
	level := zerolog.InfoLevel
	if !passed {
		counter = p.Metrics.checksFailed
		level = zerolog.WarnLevel

		const isDial = false // only requests count as failures to connect, see Backend.IsUp
		b.recordFailure(err, isDial)
	}
	counter.Inc()

	// The health changes after healthThreshold consecutive results that contradict it. Until the backend has passed
	// a check, one result is enough.
	b.checkStreak++
	if passed == b.IsHealthy() {
		b.checkStreak = 0
	} else if b.checkStreak >= healthThreshold || !b.HasPassed() {
		p.setHealthyLocked(b, passed)
		p.env.Log.WithLevel(level).Err(err).Str("backend", b.Name).Bool("healthy", passed).Msg("backend health changed")
	}
	b.hasPassed.Store(passed || b.HasPassed())

	// Tell the breaker, which shares the health with the other nodes.
	backends := *p.Backends()
	if slices.ContainsFunc(backends, (*Backend).IsHealthy) {
		b.Breaker.SetHealthy(b.IsHealthy())
		return
	}

	// All backends are unhealthy, so the checks are probably wrong. Report all as healthy, so that their breakers do
	// not reject requests.
	for _, backend := range backends {
		backend.Breaker.SetHealthy(true)
	}
}

// setHealthyLocked sets the health of a backend and its gauge, and resets the streak of checks.
func (p *Pool) setHealthyLocked(b *Backend, healthy bool) {
	b.checkStreak = 0
	b.unhealthy.Store(!healthy)

	value := 0.0
	if healthy {
		value = 1
	}
	p.env.metrics.healthy.WithLabelValues(b.Name).Set(value)
}

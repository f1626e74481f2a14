package pool

import (
	"context"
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
	// healthThreshold is the number of consecutive results needed to change the health, once a backend has passed.
	healthThreshold = 2
	// slowStartTime is how long it takes until a backend that is healthy again gets all requests of its backup.
	slowStartTime = 5 * time.Second
	// maxHealthBody is how many bytes of a streamed response to a health check are read.
	maxHealthBody = transport.MaxBufferedBody
)

// healthCheck has the settings of the first route that defines the checks of a pool.
type healthCheck struct {
	HealthCheckConfig
	connector *connector
}

func (h healthCheck) equals(other healthCheck) bool {
	return h.connector == other.connector && reflect.DeepEqual(h.HealthCheckConfig, other.HealthCheckConfig)
}

// IsHealthy reports the result of health checks. Without them, it is true.
func (b *Backend) IsHealthy() bool { return !b.unhealthy.Load() }

// HasPassed reports whether a health check has ever succeeded.
func (b *Backend) HasPassed() bool { return b.hasPassed.Load() }

// SlowStartShare returns the share of requests that should return to the backend from its backup. It is 0.1 when the
// backend has become healthy, and at least 1 after slowStartTime.
func (b *Backend) SlowStartShare(now time.Time) float64 {
	return 0.1 + 0.9*float64(now.UnixNano()-b.healthyAgainAt.Load())/float64(slowStartTime)
}

// restartChecksLocked applies new settings for health checks. A backend that is down stays unhealthy until checks say
// otherwise, or else each such reload would send requests to it. Only removing the checks discards their results.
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
	for _, b := range p.all {
		p.setHealthyLocked(b, b.IsHealthy())
	}
	ctx, cancel := context.WithCancel(p.env.ctx)
	p.stopChecks = cancel
	p.env.spawn(func() { p.runChecks(ctx, h) })
}

// runChecks checks all backends at once, and then at regular intervals until ctx ends. The intervals are random, so that
// the nodes of a cluster do not check at the same time. A new address does not wait for the next interval.
func (p *Pool) runChecks(ctx context.Context, h healthCheck) {
	interval := float64(time.Duration(h.IntervalMS) * time.Millisecond)
	regular := time.After(0)
	for {
		onlyNew := false
		select {
		case <-ctx.Done():
			return
		case <-p.newBackends:
			onlyNew = true
		case <-regular:
		}
		var checks sync.WaitGroup
		for _, b := range *p.Backends() {
			if onlyNew && b.HasPassed() {
				continue
			}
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
			regular = time.After(time.Duration((0.9 + 0.2*p.env.Rand()) * interval))
		}
	}
}

// check sends one request on a new connection, to verify that the backend accepts them. Over HTTP/2, the path of the
// standard health service of gRPC is called as gRPC.
func (p *Pool) check(ctx context.Context, b *Backend, h healthCheck) error {
	timeout := time.Duration(h.TimeoutMS) * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	isGRPC := p.Address.HTTP2 && h.Path == grpc.HealthPath
	req := transport.Request{Request: new(fasthttp.Request), IdleTimeout: timeout, AlwaysStream: true}
	req.Deadline, _ = ctx.Deadline()
	req.SetRequestURI(h.Path)
	req.Header.SetHost(h.Host)
	req.Header.SetUserAgent("gateway-health-check")
	for name, value := range h.Headers {
		req.Header.Set(name, string(value))
	}
	req.SetConnectionClose()
	if isGRPC {
		req.Header.SetMethod(fasthttp.MethodPost)
		req.Header.SetContentType(string(grpc.Native))
		req.SetBody(make([]byte, grpc.PrefixSize)) // an empty message
	}
	t := p.newTransport(b, h.connector)
	defer t.Close()
	var resp fasthttp.Response
	result := t.RoundTrip(ctx, req, &resp)
	var body []byte
	err := result.Err
	if result.Body != nil { // closing it before its end resets the connection, which many servers log as an error
		body, err = io.ReadAll(io.LimitReader(result.Body, maxHealthBody+1))
		if err == nil && len(body) <= maxHealthBody {
			result.Body.CopyTrailers(&resp.Header)
		}
		result.Body.Close()
	}
	if err != nil && time.Until(req.Deadline) <= 0 { // err may only say that ctx has closed the connection
		return fmt.Errorf("health check of %s timed out, health_check.timeout_ms is %d", b.Addr, h.TimeoutMS)
	}
	if err != nil {
		return fmt.Errorf("health check of %s failed: %w", b.Addr, err)
	}
	status := resp.StatusCode()
	if isGRPC && status == fasthttp.StatusOK {
		status = grpc.HTTPStatus(&resp.Header)
		if status == fasthttp.StatusOK && string(body[min(grpc.PrefixSize, len(body)):]) != grpc.Serving {
			status = fasthttp.StatusServiceUnavailable
		}
	}
	if status < 200 || status > 399 {
		return fmt.Errorf("health check of %s failed: status %d", b.Addr, status)
	}
	return nil
}

// recordCheck updates the health of a backend. It ignores the result if health checks were stopped.
func (p *Pool) recordCheck(ctx context.Context, b *Backend, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if ctx.Err() != nil {
		return
	}
	passed := err == nil
	counter := p.Metrics.checksPassed
	level := zerolog.InfoLevel
	if !passed {
		counter = p.Metrics.checksFailed
		level = zerolog.WarnLevel
		b.recordFailure(err, false)
	}
	counter.Inc()
	b.checkStreak++
	if passed == b.IsHealthy() {
		b.checkStreak = 0
	} else if b.checkStreak >= healthThreshold || !b.HasPassed() {
		if passed {
			b.healthyAgainAt.Store(p.env.Now().UnixNano())
		}
		p.setHealthyLocked(b, passed)
		p.env.Log.WithLevel(level).Err(err).Str("backend", b.Name).Bool("healthy", passed).Msg("backend health changed")
	}
	b.hasPassed.Store(passed || b.HasPassed())
	// The breaker shares the health with the other nodes. If all backends are unhealthy, the checks are probably wrong.
	// Then all are reported as healthy, so that their breakers do not block requests.
	list := *p.Backends()
	if slices.ContainsFunc(list, (*Backend).IsHealthy) {
		b.Breaker.SetHealthy(b.IsHealthy())
		return
	}
	for _, b := range list {
		b.Breaker.SetHealthy(true)
	}
}

func (p *Pool) setHealthyLocked(b *Backend, healthy bool) {
	b.checkStreak = 0
	b.unhealthy.Store(!healthy)
	value := 0.0
	if healthy {
		value = 1
	}
	p.env.metrics.healthy.WithLabelValues(b.Name).Set(value)
}

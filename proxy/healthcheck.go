package proxy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
	"github.com/go-api-gateway-pro/gateway/proxy/h2"
)

const (
	// maxConcurrentChecks limits concurrent health checks of all upstreams.
	maxConcurrentChecks = 32
	// healthThreshold is the number of consecutive results needed to mark a backend healthy or
	// unhealthy.
	healthThreshold = 2
	// slowStartTime is how long it takes until a backend that is healthy again gets all requests of its backup.
	slowStartTime = 5 * time.Second
)

// runHealthChecks checks all backends at regular intervals until ctx ends. The start and the
// intervals are random, so that the nodes of a cluster do not check at the same time.
func (p *backendPool) runHealthChecks(ctx context.Context, s poolSettings) {
	interval := time.Duration(s.healthCheck.IntervalMS) * time.Millisecond
	random := p.backends.options.Rand
	timer := time.NewTimer(time.Duration(random() * float64(interval)))
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		p.checkAll(ctx, s)
		timer.Reset(time.Duration((0.9 + 0.2*random()) * float64(interval)))
	}
}

func (p *backendPool) checkAll(ctx context.Context, s poolSettings) {
	var checks sync.WaitGroup
	defer checks.Wait()
	for _, b := range *p.current.Load() {
		select {
		case p.backends.checkSem <- struct{}{}:
		case <-ctx.Done():
			return
		}
		checks.Go(func() {
			err := b.check(ctx, s)
			<-p.backends.checkSem
			p.recordCheck(ctx, b, err)
		})
	}
}

// check opens a new connection, to verify that the backend accepts them.
func (b *backend) check(ctx context.Context, s poolSettings) error {
	timeout := time.Duration(s.healthCheck.TimeoutMS) * time.Millisecond
	deadline := time.Now().Add(timeout)
	conn, err := b.dial(b.addr, timeout)
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	defer conn.Close()
	if err := conn.SetDeadline(deadline); err != nil {
		return fmt.Errorf("health check of %s failed: %w", b.addr, err)
	}
	var status int
	if b.pool.key.http2 {
		status, err = b.probeHTTP2(conn, s.authority, s.healthCheck.Path, deadline)
	} else {
		status, err = probe(conn, s.authority, s.healthCheck.Path)
	}
	if err != nil {
		return fmt.Errorf("health check of %s failed: %w", b.addr, err)
	}
	if status < 200 || status > 399 {
		return fmt.Errorf("health check of %s failed: status %d", b.addr, status)
	}
	return nil
}

func probe(conn net.Conn, host, path string) (status int, err error) {
	request := "GET " + path + " HTTP/1.1\r\nHost: " + host + "\r\nUser-Agent: gateway-health-check\r\nConnection: close\r\n\r\n"
	if _, err := conn.Write([]byte(request)); err != nil {
		return 0, err
	}
	var head fasthttp.ResponseHeader
	if err := head.Read(bufio.NewReaderSize(conn, bufferSize)); err != nil {
		return 0, parseError(err).err
	}
	return head.StatusCode(), nil
}

// probeHTTP2 is probe over HTTP/2. The path of the standard health service of gRPC is called as gRPC.
func (b *backend) probeHTTP2(conn net.Conn, host, path string, deadline time.Time) (status int, err error) {
	client := b.newHTTP2Client(conn)
	defer client.Close()
	var req fasthttp.Request
	req.SetRequestURI(path)
	req.Header.SetHost(host)
	req.Header.SetUserAgent("gateway-health-check")
	if path == grpc.HealthPath {
		req.Header.SetMethod(fasthttp.MethodPost)
		req.Header.SetContentType(string(grpc.Native))
		req.SetBody(make([]byte, grpc.PrefixSize)) // an empty message
	}
	s := client.Open(&req, b.pool.key.scheme(), time.Until(deadline))
	if s == nil {
		return 0, h2.ErrNotProcessed
	}
	defer s.Close()
	s.SetHeaderDeadline(deadline)
	_ = s.SetReadDeadline(deadline)
	var head fasthttp.ResponseHeader
	if err := s.ReadHeader(&head); err != nil {
		return 0, err
	}
	if path != grpc.HealthPath || head.StatusCode() != fasthttp.StatusOK {
		return head.StatusCode(), nil
	}
	message, err := io.ReadAll(io.LimitReader(s, bufferSize))
	s.CopyTrailers(&head)
	if status := grpc.HTTPStatus(&head); err != nil || status != fasthttp.StatusOK {
		return status, err
	}
	if string(message[min(grpc.PrefixSize, len(message)):]) != grpc.Serving {
		return fasthttp.StatusServiceUnavailable, nil
	}
	return fasthttp.StatusOK, nil
}

// recordCheck updates the health of a backend. It ignores the result if health checks were
// stopped.
func (p *backendPool) recordCheck(ctx context.Context, b *backend, result error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if ctx.Err() != nil {
		return
	}
	p.metrics.check(result == nil)
	defer p.reportToBreakerLocked(b)
	if (result != nil) == b.unhealthy.Load() {
		b.checkStreak = 0
		return
	}
	if b.checkStreak++; b.checkStreak < healthThreshold {
		return
	}
	b.setHealthy(result == nil)
	if result == nil {
		b.healthyAgainAt.Store(p.backends.options.Now().UnixNano())
	}
	event := p.backends.options.Log.Info()
	if result != nil {
		event = p.backends.options.Log.Warn().Err(result)
	}
	event.Str("backend", b.name).Bool("healthy", result == nil).Msg("backend health changed")
}

// reportToBreakerLocked passes the health of b to its breaker, which shares it with the other
// nodes. If all backends are unhealthy, the checks are probably wrong. Then all are reported as
// healthy, so that their breakers do not block requests.
func (p *backendPool) reportToBreakerLocked(b *backend) {
	list := *p.current.Load()
	if slices.ContainsFunc(list, func(b *backend) bool { return !b.unhealthy.Load() }) {
		b.breaker.SetHealthy(!b.unhealthy.Load())
		return
	}
	for _, b := range list {
		b.breaker.SetHealthy(true)
	}
}

// slowStartShare returns the share of requests that should return to the backend from its backup: 0.1 when it has become healthy, then more
// and more. From slowStartTime on, it is at least 1.
func (b *backend) slowStartShare(now time.Time) float64 {
	return 0.1 + 0.9*float64(now.UnixNano()-b.healthyAgainAt.Load())/float64(slowStartTime)
}

func (b *backend) setHealthy(healthy bool) {
	b.checkStreak = 0
	b.unhealthy.Store(!healthy)
	gauge := b.pool.backends.metrics.healthy.WithLabelValues(b.name)
	gauge.Set(0)
	if healthy {
		gauge.Set(1)
	}
}

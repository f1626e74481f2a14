package protocols

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	testpb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/stats"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// pod is a gRPC server that counts its unary calls and its open connections.
type pod struct {
	addr  string
	hangs atomic.Bool
	calls atomic.Int32
	conns atomic.Int32
}

// startPod starts a server that pings its clients every second, so that its connections never look dead.
func startPod(t *testing.T) *pod {
	t.Helper()
	p := &pod{}
	sendsPings := grpc.KeepaliveParams(keepalive.ServerParameters{Time: time.Second})
	p.addr = startServer(t, grpc.UnaryInterceptor(p.intercept), grpc.StatsHandler(p), sendsPings)
	return p
}

func (p *pod) intercept(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	p.calls.Add(1)
	if p.hangs.Load() {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return handle(ctx, req)
}

func (p *pod) HandleConn(_ context.Context, event stats.ConnStats) {
	if _, isBegin := event.(*stats.ConnBegin); isBegin {
		p.conns.Add(1)
	} else {
		p.conns.Add(-1)
	}
}

func (*pod) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (*pod) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (*pod) HandleRPC(context.Context, stats.RPCStats)                         {}

// startService starts a gateway whose upstream is an address that can be switched to another pod, as a Kubernetes
// Service is. Connections are kept for as long as they can be, so that no pause of the test ends one. server has the
// keys of the section server.
func startService(t *testing.T, first *pod, server string) (*harness.Relay, testpb.TestServiceClient) {
	t.Helper()
	service := harness.StartRelay(t, first.addr)
	gateway := harness.Start(t, harness.Config{
		Server:   server,
		Upstream: "h2c://" + service.Addr,
		Sections: `
routes:
  - path: /*
    upstream: ${UPSTREAM}
    connections: {idle_timeout_ms: 60000}
`,
	}.YAML())
	return service, testpb.NewTestServiceClient(connect(t, gateway.Addr))
}

// Within a minute after the upstream's address has moved to another pod, new calls go there, while an open stream stays
// on the old pod. No call fails, although max_connection_age_ms ends the client's own connection about every 5 s.
func TestGRPCCallsFollowAnAddress(t *testing.T) {
	t.Parallel()
	old := startPod(t)
	service, client := startService(t, old, "drain_delay_ms: 0, max_connection_age_ms: 5000")

	stream, err := client.FullDuplexCall(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	callAndPing := func() {
		t.Helper()
		if _, err := client.EmptyCall(t.Context(), &testpb.Empty{}); err != nil {
			t.Fatalf("a call has failed: %v", err)
		}

		ping := &testpb.StreamingOutputCallRequest{ResponseParameters: []*testpb.ResponseParameters{{Size: 1}}}
		sendErr := stream.Send(ping)
		_, receiveErr := stream.Recv()
		if err := errors.Join(sendErr, receiveErr); err != nil {
			t.Fatalf("the stream has failed: %v", err)
		}
	}
	callAndPing()

	service.SetTarget(startPod(t).addr)
	// A connection to an upstream gets new calls for at most a minute (transport.MaxConnAge).
	for switchedAt := time.Now(); time.Since(switchedAt) < time.Minute; time.Sleep(100 * time.Millisecond) {
		callAndPing()
	}

	before := old.calls.Load()
	for range 100 { // an arbitrary sample, of which none may reach the old pod
		callAndPing()
	}
	if late := old.calls.Load() - before; late > 0 {
		t.Errorf("the old pod got %d calls after a minute", late)
	}

	// The stream has kept the old connection open. It ends cleanly, and then the gateway closes that connection.
	closeErr := stream.CloseSend()
	if _, err := stream.Recv(); closeErr != nil || !errors.Is(err, io.EOF) {
		t.Errorf("the stream has ended with %v and %v", closeErr, err)
	}
	testutil.Eventually(t, "the old pod has no connection", func() bool { return old.conns.Load() == 0 })
}

// A server that answers pings but no calls must not keep getting them after its address has moved to another pod.
func TestHangingGRPCServerIsLeft(t *testing.T) {
	t.Parallel()
	old := startPod(t)
	service, client := startService(t, old, "drain_delay_ms: 0")

	call := func(timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		_, err := client.EmptyCall(ctx, &testpb.Empty{})
		return err
	}
	if err := call(testutil.Timeout); err != nil { // opens the connection to the old pod
		t.Fatal(err)
	}

	// After a timeout, a connection gets new calls only until it is 1 s old (maxFailedConnAge). So one call that hangs
	// for 3 s is enough to end it.
	old.hangs.Store(true)
	service.SetTarget(startPod(t).addr)
	testutil.Eventually(t, "a call is served", func() bool { return call(3*time.Second) == nil })

	// The second call can arrive before the gateway has learned that the client has given up the first.
	if hung := old.calls.Load() - 1; hung > 2 { // without the call that was served at the start
		t.Errorf("%d calls went to the pod that hangs, want at most 2", hung)
	}
}

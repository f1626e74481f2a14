// Package protocols tests the gateway with third-party test suites and SDKs. It is a separate module, because the
// gateway needs none of their libraries.
package protocols

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	grpcinterop "google.golang.org/grpc/interop"
	testpb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMain(m *testing.M) { harness.Main(m) }

// startServer starts the gRPC server of the interoperability tests, with the standard health service.
func startServer(t *testing.T, options ...grpc.ServerOption) string {
	t.Helper()
	port, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(options...)
	testpb.RegisterTestServiceServer(server, grpcinterop.NewTestServer())
	healthpb.RegisterHealthServer(server, health.NewServer())
	go func() { _ = server.Serve(port) }()
	t.Cleanup(server.Stop)
	return port.Addr().String()
}

// connect returns a connection without TLS, which is closed with the test.
func connect(t *testing.T, addr string) *grpc.ClientConn {
	t.Helper()
	return connectWith(t, addr, insecure.NewCredentials())
}

func connectWith(t *testing.T, addr string, creds credentials.TransportCredentials) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(creds))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// The cases of grpc-go pass through the gateway as they do without it. A case that fails ends the process.
func TestGRPCInterop(t *testing.T) {
	t.Parallel()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "server")
	creds, err := credentials.NewServerTLSFromFile(certFile, keyFile)
	if err != nil {
		t.Fatal(err)
	}
	clear := startServer(t)
	secure := startServer(t, grpc.Creds(creds))

	// The largest message of a client has 271,828 bytes of payload. The TLS gateway has the default limit.
	gateway := harness.Start(t, harness.Config{Upstream: "h2c://" + clear, Sections: `
defaults: {max_body_bytes: 272000} # for each message; the largest is a little smaller
routes:
  - path: /*
    upstream: ${UPSTREAM}
`}.YAML())
	secureGateway := harness.Start(t, harness.Config{
		Server:   fmt.Sprintf("drain_delay_ms: 0, tls: {cert_file: %q, key_file: %q}", certFile, keyFile),
		Upstream: "h2://" + secure,
		Sections: `
routes:
  - path: /*
    upstream: ${UPSTREAM}
    upstream_tls: {ca_file: "` + certFile + `"}
`,
	}.YAML())

	for name, conn := range map[string]*grpc.ClientConn{
		// "direct" is the control, without a gateway.
		"direct":     connect(t, clear),
		"clear text": connect(t, gateway.Addr),
		"TLS":        connectWith(t, secureGateway.Addr, credentials.NewTLS(&tls.Config{InsecureSkipVerify: true})),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runCases(t, conn)
		})
	}
}

// A blocked client learns why its stream has ended, so that it does not keep reconnecting.
func TestBlockEndsAGRPCStreamWithItsStatus(t *testing.T) {
	t.Parallel()
	const adminToken = "a-token-for-the-tests"
	gateway := harness.Start(t, harness.Config{Token: adminToken, Upstream: "h2c://" + startServer(t), Sections: `
routes:
  - {path: /*, upstream: "${UPSTREAM}", auth_required: true}
`}.YAML())
	gateway.Token = adminToken
	client := testpb.NewTestServiceClient(connect(t, gateway.Addr))

	ping := func(stream testpb.TestService_FullDuplexCallClient) error {
		request := &testpb.StreamingOutputCallRequest{ResponseParameters: []*testpb.ResponseParameters{{Size: 1}}}
		_ = stream.Send(request) // Recv reports the error
		_, err := stream.Recv()
		return err
	}
	open := func(user string) testpb.TestService_FullDuplexCallClient {
		ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+harness.Token(t, user))
		stream := testutil.Must(client.FullDuplexCall(ctx))
		if err := ping(stream); err != nil {
			t.Fatal(err)
		}
		return stream
	}
	bob := open("bob")
	ann := open("ann")

	gateway.AdminRequest("POST", "/blocks", `{"user": "ann", "for_s": 600}`)

	var err error
	testutil.Eventually(t, "Ann's stream ends", func() bool {
		err = ping(ann)
		return err != nil
	})
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("Ann got %v, want PermissionDenied", err)
	}
	if err := ping(bob); err != nil {
		t.Errorf("Bob's stream on the same connection has ended: %v", err)
	}
}

// runCases runs the interoperability cases of grpc-go and a health check, each as a subtest.
func runCases(t *testing.T, conn *grpc.ClientConn) {
	t.Helper()
	client := testpb.NewTestServiceClient(conn)
	ctx := t.Context()
	for name, run := range map[string]func(context.Context, testpb.TestServiceClient, ...grpc.CallOption){
		"empty_unary":                 grpcinterop.DoEmptyUnaryCall,
		"large_unary":                 grpcinterop.DoLargeUnaryCall,
		"client_streaming":            grpcinterop.DoClientStreaming,
		"server_streaming":            grpcinterop.DoServerStreaming,
		"ping_pong":                   grpcinterop.DoPingPong,
		"empty_stream":                grpcinterop.DoEmptyStream,
		"timeout_on_sleeping_server":  grpcinterop.DoTimeoutOnSleepingServer,
		"cancel_after_begin":          grpcinterop.DoCancelAfterBegin,
		"cancel_after_first_response": grpcinterop.DoCancelAfterFirstResponse,
		"custom_metadata":             grpcinterop.DoCustomMetadata,
		"status_code_and_message":     grpcinterop.DoStatusCodeAndMessage,
		"special_status_message":      grpcinterop.DoSpecialStatusMessage,
	} {
		t.Run(name, func(t *testing.T) { run(ctx, client) })
	}
	t.Run("unimplemented_service", func(*testing.T) {
		grpcinterop.DoUnimplementedService(ctx, testpb.NewUnimplementedServiceClient(conn))
	})
	t.Run("unimplemented_method", func(*testing.T) { grpcinterop.DoUnimplementedMethod(ctx, conn) })
	t.Run("health", func(t *testing.T) {
		resp, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{})
		if err != nil || resp.GetStatus() != healthpb.HealthCheckResponse_SERVING {
			t.Errorf("got %v, %v", resp, err)
		}
	})
}

// The gateway's own errors are statuses that gRPC clients understand. Logs and metrics have the matching HTTP status.
func TestGRPCErrors(t *testing.T) {
	t.Parallel()
	gateway := harness.Start(t, harness.Config{Upstream: "h2c://" + startServer(t), Sections: `
log: {access: all}
routes:
  - path: /grpc.testing.TestService/EmptyCall
    upstream: ${UPSTREAM}
    rate_limit: {rate: 1, per: day, burst: 2, key_by: ip}
  - path: /grpc.testing.TestService/UnaryCall
    upstream: ${UPSTREAM}
    auth_required: true
  - path: /grpc.testing.TestService/StreamingOutputCall
    upstream: h2c://127.0.0.1:1
    breaker: {failures: 1}
  - path: /grpc.testing.TestService/FullDuplexCall
    upstream: ${UPSTREAM}
    timeout_ms: 100
`}.YAML())
	client := testpb.NewTestServiceClient(connect(t, gateway.Addr))
	ctx := t.Context()

	// expect checks the gRPC status of a call, and waits for the HTTP status in the access log.
	expect := func(want codes.Code, httpStatus int, err error) *status.Status {
		t.Helper()
		got := status.Convert(err)
		if got.Code() != want {
			t.Errorf("got %v, want %v", err, want)
		}
		testutil.Eventually(t, fmt.Sprintf("the access log has the status %d", httpStatus), func() bool {
			return strings.Contains(gateway.Log.String(), fmt.Sprintf(`"status":%d`, httpStatus))
		})
		return got
	}

	// After the burst of 2, the rate limit rejects a call and says how long to wait.
	for range 2 {
		_, err := client.EmptyCall(ctx, &testpb.Empty{})
		expect(codes.OK, 200, err)
	}
	_, err := client.EmptyCall(ctx, &testpb.Empty{})
	limited := expect(codes.ResourceExhausted, 429, err)
	if len(limited.Details()) != 1 {
		t.Fatalf("got the details %v, want the time to wait", limited.Details())
	}
	// The next token comes in a day, so a minute is a generous lower bound.
	info, ok := limited.Details()[0].(*errdetails.RetryInfo)
	if !ok || info.GetRetryDelay().AsDuration() < time.Minute {
		t.Errorf("got the details %v, want the time to wait", limited.Details())
	}

	// A call needs a token.
	_, err = client.UnaryCall(ctx, &testpb.SimpleRequest{})
	expect(codes.Unauthenticated, 401, err)
	withToken := metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+harness.Token(t, "ann"))
	_, err = client.UnaryCall(withToken, &testpb.SimpleRequest{})
	expect(codes.OK, 200, err)

	// The first call cannot reach its upstream, and the second finds the breaker open.
	for _, httpStatus := range []int{502, 503} {
		stream, err := client.StreamingOutputCall(ctx, &testpb.StreamingOutputCallRequest{})
		if err == nil {
			_, err = stream.Recv()
		}
		expect(codes.Unavailable, httpStatus, err)
	}

	// The server waits for a message that never comes, so the route's timeout ends the call.
	stream, err := client.FullDuplexCall(ctx)
	if err == nil {
		_, err = stream.Recv()
	}
	expect(codes.DeadlineExceeded, 504, err)
}

// The echo upstream sends each gRPC message back, to a Go client and to the grpcurl commands of the guide.
func TestEcho(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	gateway := harness.Start(t, harness.Config{Upstream: "h2c://" + upstream.Addr, Sections: `
routes:
  - path: /*
    upstream: ${UPSTREAM}
`}.YAML())

	reply := &wrapperspb.StringValue{}
	err := connect(t, gateway.Addr).Invoke(t.Context(), "/echo.Echo/Call", wrapperspb.String("hello"), reply)
	if err != nil || reply.GetValue() != "hello" {
		t.Errorf("got %q, %v, want the message", reply.GetValue(), err)
	}

	commands := harness.CommandBlocks(t, harness.Path("docs/guides/grpc.md"), "")
	if len(commands) == 0 {
		t.Fatal("the guide has no commands")
	}
	// Each command of the guide sends "hello". It runs against this gateway, with the grpcurl of this module.
	adapt := strings.NewReplacer(
		"127.0.0.1:8080", gateway.Addr,
		"grpcurl", "go tool grpcurl",
		"cmd/echo", harness.Path("cmd/echo"))
	for _, command := range commands {
		command = adapt.Replace(command)
		out, err := exec.Command("sh", "-c", command).CombinedOutput()
		if err != nil || !strings.Contains(string(out), "hello") {
			t.Errorf("%s: %v\n%s", command, err, out)
		}
	}
}

// The breaker counts an upstream's gRPC status like the matching HTTP status.
func TestGRPCStatusOpensBreaker(t *testing.T) {
	t.Parallel()
	alwaysUnavailable := func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) {
		return nil, status.Error(codes.Unavailable, "of the upstream")
	}
	upstream := startServer(t, grpc.UnaryInterceptor(alwaysUnavailable))
	gateway := harness.Start(t, harness.Config{Upstream: "h2c://" + upstream, Sections: `
routes:
  - path: /*
    upstream: ${UPSTREAM}
    breaker: {failures: 3}
`}.YAML())
	client := testpb.NewTestServiceClient(connect(t, gateway.Addr))

	var messages []string
	for range 4 { // 3 failures open the breaker, and the fourth call meets it
		_, err := client.EmptyCall(t.Context(), &testpb.Empty{})
		messages = append(messages, status.Convert(err).Message())
	}

	if got := messages[2]; got != "of the upstream" {
		t.Errorf("the third call: got %q, want the error of the upstream", got)
	}
	if got := messages[3]; !strings.Contains(got, "circuit breaker open") {
		t.Errorf("the fourth call: got %q, want that the breaker is open after three failures", got)
	}
}

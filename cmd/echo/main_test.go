package main

import (
	"bytes"
	"context"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestFlagsWinOverVariablesAndDefaults(t *testing.T) {
	f := func(env map[string]string, args string, want options) {
		t.Helper()
		t.Run(testutil.CaseName(env, args), func(t *testing.T) {
			t.Helper()
			for _, key := range []string{"ECHO_ADDR", "ECHO_NAME", "ECHO_LOGIN_ADDR", "GATEWAY_ENV"} {
				t.Setenv(key, env[key]) // empty, unless the case sets it
			}

			got, err := parse(strings.Fields(args), io.Discard)
			if err != nil {
				t.Fatal(err)
			}

			if diff := cmp.Diff(want, got, cmp.AllowUnexported(options{})); diff != "" {
				t.Errorf("%v %s: options differ (-want +got):\n%s", env, args, diff)
			}
		})
	}

	env := map[string]string{"ECHO_ADDR": "0.0.0.0:8080", "ECHO_NAME": "users"}
	f(nil, "", options{addr: "127.0.0.1:9001", name: "echo"})
	f(env, "", options{addr: "0.0.0.0:8080", name: "users"})
	f(env, "-addr :1 -name a -healthcheck", options{addr: ":1", name: "a", healthcheck: true})
	f(map[string]string{"ECHO_LOGIN_ADDR": ":2"}, "", options{addr: "127.0.0.1:9001", name: "echo", loginAddr: ":2"})

	// The example login service lets everybody in, so it never runs in production.
	production := map[string]string{"ECHO_LOGIN_ADDR": ":2", "GATEWAY_ENV": "production"}
	f(production, "", options{addr: "127.0.0.1:9001", name: "echo"})
}

func TestInvalidArgumentsAreRejected(t *testing.T) {
	t.Parallel()
	for _, args := range []string{"-nope", "stray", "-healthcheck=maybe"} {
		t.Run(args, func(t *testing.T) {
			if _, err := parse(strings.Fields(args), io.Discard); err == nil {
				t.Errorf("%s: got no error", args)
			}
		})
	}
}

// A stopping server finishes the requests in progress.
func TestServerFinishesRequestsBeforeItStops(t *testing.T) {
	t.Parallel()
	// The last health check must fail, but another test could get an ephemeral port once it is closed.
	listener, err := net.Listen("tcp", testutil.Loopback(testutil.Ports(t, 1)[0]))
	if err != nil {
		t.Fatal(err)
	}

	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- serve(ctx, listener, "one") }()

	// The health check accepts each form of the listen address.
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	for _, addr := range []string{listener.Addr().String(), ":" + port, "0.0.0.0:" + port} {
		testutil.Eventually(t, "the server is healthy at "+addr, func() bool { // the check has a timeout
			return run(t.Context(), []string{"-healthcheck", "-addr", addr}, io.Discard) == nil
		})
	}

	// The server is stopped during an upload, and during a stream of two events, which are 50 ms apart.
	upload := testutil.Must(net.Dial("tcp", listener.Addr().String()))
	defer upload.Close()
	const head = "PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n"
	testutil.Must(io.WriteString(upload, head))
	testutil.Must(upload.Read(make([]byte, 1))) // the 100 Continue shows that the handler waits for the body

	resp, err := testutil.Client.Get("http://" + listener.Addr().String() + "/?sse=2&every_ms=50")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	stop()
	data, err := io.ReadAll(resp.Body)
	if err != nil || bytes.Count(data, []byte("id: ")) != 2 {
		t.Errorf("got %q, %v, want both events", data, err)
	}

	// If serve returned now, the program would exit in the middle of the upload.
	if len(ended) > 0 {
		t.Error("serve has returned before the upload has ended")
	}
	testutil.Must(io.WriteString(upload, "x"))
	if err := <-ended; err != nil {
		t.Errorf("serve: %v", err)
	}

	if err := checkHealth(t.Context(), listener.Addr().String()); err == nil {
		t.Error("got no error from the health check of a stopped server")
	}
}

func TestAddressInUseNamesTheFlag(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()

	err = run(t.Context(), []string{"-addr", taken.Addr().String()}, io.Discard)
	if err == nil || !strings.Contains(err.Error(), "-addr or ECHO_ADDR") {
		t.Errorf("got %v, want an error that names the flag", err)
	}
}

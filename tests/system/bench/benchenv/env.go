//go:build linux

package benchenv

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The benchmarks need only two cores.
const (
	proxyCore = 0
	otherCore = 1
)

// ResponseBytes is the size of each response of the upstream.
const ResponseBytes = 1024

// BrowserPath is the path for which the upstream sends 8 more response headers, as a web application does.
const BrowserPath = "/route/0/browser"

const browserResponseHeaders = `
add_header Cache-Control "private, no-cache";
add_header ETag '"5d8c72a5edda8d6a"';
add_header Last-Modified "Mon, 01 Dec 2025 09:30:00 GMT";
add_header Vary "Accept-Encoding, Cookie";
add_header Set-Cookie "session=5f2b8c1e9a7d4c3b8e6f0a1d2c4b6e8f; Path=/; Secure; HttpOnly; SameSite=Lax";
add_header Strict-Transport-Security "max-age=31536000; includeSubDomains";
add_header Content-Security-Policy "default-src 'self'; frame-ancestors 'none'";
add_header X-Content-Type-Options nosniff;`

// Env is a running environment.
type Env struct {
	Upstream string // host:port; responds with ResponseBytes from memory
	Redis    *harness.Redis

	tb       testing.TB
	dir      string            // for all files
	binaries map[string]string // path of each built package
	wrapper  []string          // see WithWrapper
}

// Start starts the upstream and Redis.
func Start(tb testing.TB) *Env {
	tb.Helper()
	for _, program := range []string{"nginx", "redis-server", "taskset"} {
		if _, err := exec.LookPath(program); err != nil {
			tb.Fatalf("%s is not installed", program)
		}
	}
	if err := bindProcess(otherCore); err != nil {
		tb.Fatalf("cannot bind the benchmark to core %d: %v", otherCore, err)
	}
	e := &Env{tb: tb, dir: tb.TempDir(), binaries: map[string]string{}, Redis: harness.StartRedis(tb)}
	e.Upstream = e.Addr()
	locations := fmt.Sprintf("location / { return 200 '%s'; } location = %s { %s return 200 '%[1]s'; }",
		strings.Repeat("x", ResponseBytes), BrowserPath, browserResponseHeaders)
	e.start(otherCore, e.Upstream, e.Nginx(e.Upstream, locations))
	return e
}

// bindProcess binds all threads of this process to one core. Threads and processes that they start
// inherit that.
func bindProcess(core int) error {
	threads, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return err
	}
	var set unix.CPUSet
	set.Set(core)
	for _, thread := range threads {
		id, err := strconv.Atoi(thread.Name())
		if err != nil {
			return err
		}
		if err := unix.SchedSetaffinity(id, &set); err != nil {
			return err
		}
	}
	return nil
}

// OnProxyCore calls start, and binds the processes that it starts to the core of the proxies.
func (e *Env) OnProxyCore(start func()) {
	e.tb.Helper()
	bind := func(core int) {
		if err := bindProcess(core); err != nil {
			e.tb.Fatalf("cannot bind the benchmark to core %d: %v", core, err)
		}
	}

	bind(proxyCore)
	defer bind(otherCore)
	start()
}

// WithUpstream returns the same environment with another upstream.
func (e *Env) WithUpstream(addr string) *Env {
	other := *e
	other.Upstream = addr
	return &other
}

// WithWrapper returns the same environment, in which a command such as env or valgrind starts each proxy. The command
// must keep its process id.
func (e *Env) WithWrapper(command ...string) *Env {
	other := *e
	other.wrapper = command
	return &other
}

// Certificate is a certificate for 127.0.0.1, in PEM files.
type Certificate struct{ File, KeyFile string }

// Certificate writes a new certificate.
func (e *Env) Certificate() *Certificate {
	file, keyFile := testutil.WriteCertificate(e.tb, e.tb.TempDir(), "localhost")
	return &Certificate{file, keyFile}
}

// Addr returns a free address.
func (e *Env) Addr() string {
	e.tb.Helper()
	return testutil.Loopback(testutil.Ports(e.tb, 1)[0])
}

// File writes a file and returns its path.
func (e *Env) File(name, text string) string {
	e.tb.Helper()
	path := filepath.Join(e.dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		e.tb.Fatal(err)
	}
	return path
}

// Build builds a command of this repository with the flags of `make build`, and returns the path of the binary.
func (e *Env) Build(pkg string) string {
	e.tb.Helper()
	if binary := e.binaries[pkg]; binary != "" {
		return binary
	}
	binary := filepath.Join(e.dir, filepath.Base(pkg))
	tags := "nethttpomithttp2,grpcnotrace"
	if pkg == "./cmd/echo" {
		tags = ""
	}
	e.Go("build", "-C", pkg, "-tags", tags, "-trimpath", "-ldflags", "-s -w", "-o", binary)
	e.binaries[pkg] = binary
	return binary
}

// Build is like [Env.Build], for a benchmark that has no Env because its processes share all cores.
func Build(tb testing.TB, pkg string) string {
	tb.Helper()
	e := &Env{tb: tb, dir: tb.TempDir(), binaries: map[string]string{}}
	return e.Build(pkg)
}

// Go runs the go command in the root of the repository, on all cores, and returns its output.
func (e *Env) Go(args ...string) string {
	e.tb.Helper()
	cores := fmt.Sprintf("%d,%d", proxyCore, otherCore)
	cmd := exec.CommandContext(e.tb.Context(), "taskset", append([]string{"-c", cores, "go"}, args...)...)
	cmd.Dir = harness.Path(".")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := cmd.CombinedOutput()
	if err != nil {
		e.tb.Fatalf("%s: %v: %s", cmd, err, out)
	}
	return string(out)
}

// NginxForwards is a location that forwards to the upstream. It does not write large responses to files, which would
// cost more.
const NginxForwards = `location / {
  proxy_pass http://up; proxy_http_version 1.1; proxy_set_header Connection "";
  proxy_max_temp_file_size 0; client_max_body_size 0;
}`

// StartEcho starts the echo server, which also responds to gRPC, and returns its address.
func (e *Env) StartEcho() string {
	e.tb.Helper()
	addr := e.Addr()
	e.start(otherCore, addr, []string{e.Build("./cmd/echo"), "-addr", addr})
	return addr
}

// Nginx returns the command of an nginx with one location. listen is host:port and options. directives are for the http
// block.
func (e *Env) Nginx(listen, location string, directives ...string) []string {
	e.tb.Helper()
	_, port, _ := strings.Cut(listen, ":")
	name := "nginx-" + strings.Fields(port)[0]
	config := e.File(name+".conf", fmt.Sprintf(`
worker_processes 1; daemon off; master_process off; pid %[1]s/%[2]s.pid; error_log %[1]s/%[2]s.log crit;
events { worker_connections 1024; }
http {
  access_log off; keepalive_requests 1000000; %[6]s
  client_body_temp_path %[1]s/t1; proxy_temp_path %[1]s/t2;
  fastcgi_temp_path %[1]s/t3; uwsgi_temp_path %[1]s/t4; scgi_temp_path %[1]s/t5;
  upstream up { server %[3]s; keepalive 128; keepalive_requests 1000000; }
  server { listen %[4]s; %[5]s }
}`, e.dir, name, e.Upstream, listen, location, strings.Join(directives, " ")))
	return []string{"nginx", "-c", config, "-p", e.dir}
}

// HAProxy returns the command of a haproxy. bind is host:port and options. backend has the lines of its only backend.
func (e *Env) HAProxy(bind string, backend ...string) []string {
	e.tb.Helper()
	return []string{"haproxy", "-db", "-f", e.File("haproxy-"+strings.Fields(bind)[0]+".cfg", `
global
  nbthread 1
  maxconn 1000
  ssl-load-extra-del-ext
defaults
  mode http
  timeout connect 5s
  timeout client 30s
  timeout server 30s
  http-reuse always
frontend in
  bind `+bind+`
  default_backend up
backend up
  `+strings.Join(backend, "\n  ")+`
`)}
}

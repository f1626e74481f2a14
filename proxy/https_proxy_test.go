package proxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"golang.org/x/net/http/httpproxy"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func useHTTPSProxy(c *UpstreamConfig) { c.UseHTTPSProxy = true }

// startForwardProxy returns the address of a proxy that connects example.com:8443 to addr. It requires the credentials
// me:p@ss.
func startForwardProxy(t *testing.T, addr string) string {
	t.Helper()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodConnect || r.RequestURI != "example.com:8443" ||
			r.Header.Get("Proxy-Authorization") != "Basic bWU6cEBzcw==" {
			w.WriteHeader(http.StatusProxyAuthRequired)
			return
		}
		upstream, err := net.Dial("tcp", addr)
		if err != nil {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		defer upstream.Close()
		client, _, _ := http.NewResponseController(w).Hijack()
		io.WriteString(client, "HTTP/1.1 200 Connection established\r\n\r\n")
		go func() {
			io.Copy(client, upstream)
			client.Close()
		}()
		io.Copy(upstream, client)
	}))
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

func TestUpstreamBehindHTTPSProxy(t *testing.T) {
	t.Parallel()
	for scheme, want := range map[string]string{
		"http":  "HTTP/1.1",
		"https": "HTTP/1.1",
		"h2c":   "HTTP/2.0",
		"h2":    "HTTP/2.0",
	} {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			var wasChecked atomic.Bool
			up := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/health" {
					wasChecked.Store(true)
				}
				io.WriteString(w, r.Proto+r.Header.Get("Proxy-Authorization"))
			}))
			t.Cleanup(up.Close)
			roots := x509.NewCertPool()
			up.EnableHTTP2 = scheme == "h2"
			if scheme == "h2" || scheme == "https" {
				up.StartTLS()
				roots.AddCert(up.Certificate())
			} else {
				up.Config.Protocols = new(http.Protocols)
				up.Config.Protocols.SetHTTP1(true)
				up.Config.Protocols.SetUnencryptedHTTP2(true)
				up.Start()
			}
			p := newTestProxy(t, pool.Options{
				TLS:   &tls.Config{RootCAs: roots},
				Proxy: &httpproxy.Config{HTTPSProxy: "me:p%40ss@" + startForwardProxy(t, up.Listener.Addr().String())},
				Resolve: func(_ context.Context, host string) ([]netip.Addr, error) {
					t.Errorf("%s was looked up", host)
					return nil, net.ErrClosed
				},
			})
			f := p.Forwarder("", configFor(scheme+"://example.com:8443", useHTTPSProxy, func(c *UpstreamConfig) {
				c.HealthCheck = &pool.HealthCheckConfig{
					Path:       "/health",
					IntervalMS: 100,
					TimeoutMS:  int(testTimeout.Milliseconds()),
				}
			}))
			p.Retain([]*Forwarder{f})
			ex := newExchange(t, get("/"))
			forward(t, f, ex)
			if string(ex.Response.Body()) != want {
				t.Errorf("got %q, want %q", ex.Response.Body(), want)
			}
			testutil.Eventually(t, "a health check has arrived", wasChecked.Load)
		})
	}
}

func TestWhichUpstreamsUseHTTPSProxy(t *testing.T) {
	t.Parallel()

	type testCase struct {
		httpsProxy    string // the value of HTTPS_PROXY
		url           string
		useHTTPSProxy bool
		want          string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.httpsProxy, tc.url, tc.useHTTPSProxy), func(t *testing.T) {
			t.Helper()
			p := newTestProxy(t, pool.Options{
				Resolve: resolveProxy,
				Proxy:   &httpproxy.Config{HTTPSProxy: tc.httpsProxy, NoProxy: "10.0.0.0/8"},
			})
			config := configFor(tc.url, func(c *UpstreamConfig) { c.UseHTTPSProxy = tc.useHTTPSProxy })
			if got := p.Forwarder("", config).Name(); got != tc.want {
				t.Errorf("got %s, want %s", got, tc.want)
			}
		})
	}

	f(testCase{
		httpsProxy:    "proxy:3128",
		url:           "https://192.0.2.1",
		useHTTPSProxy: true,
		want:          "https://192.0.2.1:443+proxy",
	})
	f(testCase{httpsProxy: "proxy:3128", url: "https://192.0.2.1", want: "https://192.0.2.1:443"})
	f(testCase{url: "https://192.0.2.1", useHTTPSProxy: true, want: "https://192.0.2.1:443"})
	f(testCase{httpsProxy: "proxy:3128", url: "https://10.0.0.1", useHTTPSProxy: true, want: "https://10.0.0.1:443"})
	f(testCase{httpsProxy: "proxy:3128", url: "https://127.0.0.1", useHTTPSProxy: true, want: "https://127.0.0.1:443"})
}

func TestErrorsOfHTTPSProxy(t *testing.T) {
	t.Parallel()

	type testCase struct {
		httpsProxy string // the value of HTTPS_PROXY
		response   string
		want       string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.httpsProxy, tc.response), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				dial := func(context.Context, string, string) (net.Conn, error) {
					client, server := net.Pipe()
					go func() {
						readHead(bufio.NewReader(server))
						io.WriteString(server, tc.response)
					}()
					return client, nil
				}
				p := newProxy(pool.Options{
					Dial:    dial,
					Resolve: resolveProxy,
					Proxy:   &httpproxy.Config{HTTPSProxy: tc.httpsProxy},
				})
				defer end(p)
				forwarder := p.Forwarder("", configFor("https://example.com", useHTTPSProxy, func(c *UpstreamConfig) {
					c.TimeoutMS = 60_000
				}))
				_, err := forwarder.Forward(t.Context(), newExchange(t, get("/")))
				if err == nil || !strings.Contains(err.Error(), tc.want) || strings.Contains(err.Error(), "4711") {
					t.Errorf("got %v, want %q and no password", err, tc.want)
				}
			})
		})
	}

	const valid = "http://me:4711@proxy:3128"
	f(testCase{
		httpsProxy: valid,
		response:   "HTTP/1.1 407 4711\r\n\r\n",
		want:       "HTTPS_PROXY proxy:3128: CONNECT failed: status 407 Proxy Authentication Required",
	})
	f(testCase{
		httpsProxy: valid,
		response:   strings.Repeat("4711", 10_000),
		want:       "CONNECT failed: the response is not valid HTTP",
	})
	f(testCase{httpsProxy: valid, response: "HTTP/1.1 200", want: "CONNECT failed: context deadline exceeded"})
	for _, invalid := range []string{"socks5://me:4711@proxy", "http://me:4711%@proxy", "http://me:4711/@proxy"} {
		f(testCase{httpsProxy: invalid, want: "HTTPS_PROXY must be http://"})
	}
}

func resolveProxy(context.Context, string) ([]netip.Addr, error) {
	return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
}

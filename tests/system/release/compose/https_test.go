package compose

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/pebble"
)

// domain is the one in the guide.
const domain = "api.example.com"

// usePebble starts a certificate authority on the Docker host, and lets the gateways use it instead of Let's Encrypt.
func (o *operator) usePebble() {
	authority := pebble.Start(o.t, pebble.Options{
		IP:       dockerHostIP(o.t),
		Host:     "host.docker.internal",
		HTTPPort: o.httpPort,
		Lifetime: 90 * 24 * time.Hour, // no renewal during the test
	})

	o.shell(fmt.Sprintf("install -m 644 %q secrets/keys/pebble.pem", authority.CAFile))
	o.follow(step{file: productionConfig, text: fmt.Sprintf(
		"server: {tls: {acme: {directory_url: %q, ca_file: /etc/keys/pebble.pem}}}", authority.DirectoryURL)})
	o.tls = &tls.Config{RootCAs: authority.Roots, ServerName: domain}
}

// certificateOf returns the certificate that a container presents for a domain, or nil if clients reject it.
func (o *operator) certificateOf(container, name string) *x509.Certificate {
	config := o.tls.Clone()
	config.ServerName = name

	conn, err := tls.Dial("tcp", o.address(container)+":8080", config)
	if err != nil {
		return nil
	}
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0]
}

// waitForCertificate waits until each gateway has a valid certificate for a domain. No order may fail meanwhile.
func (o *operator) waitForCertificate(name string) {
	o.t.Helper()
	for _, gateway := range o.containers("gateway") {
		testutil.Eventually(o.t, "a gateway has a certificate for "+name, func() bool {
			return o.certificateOf(gateway, name) != nil
		})
	}

	if log := o.compose("logs", "gateway"); strings.Contains(log, "cannot get a certificate") {
		o.t.Errorf("an order has failed:\n%s", log)
	}
}

// addDomain follows the guide. It takes only a reload.
func (o *operator) addDomain() {
	o.keepingGateways(func() {
		o.follow(o.steps(productionGuide, "More domains")...)
		o.waitForCertificate("www.example.com")
	})
}

// restartWithoutRedis replaces all gateways while Redis is down. They must still serve their certificate.
func (o *operator) restartWithoutRedis() {
	o.shell("docker compose stop gateway redis && docker compose rm -f gateway")
	o.compose("up", "-d", "--no-deps", "--scale", "gateway=3", "gateway")
	o.waitForCertificate(domain)

	o.shell("docker compose start redis")
	o.waitForNginx()
	o.waitForMembers("use Redis", func(m harness.Member) bool { return m.Mode == "redis" })
}

// checkExampleRoute checks that the guide's route serves a page with 60 images, and that one address cannot use up the
// global limit.
func (o *operator) checkExampleRoute() {
	browser := harness.Client{
		Timeout:   testutil.Timeout,
		Transport: &http.Transport{TLSClientConfig: o.tls.Clone(), ForceAttemptHTTP2: true},
	}
	var images sync.WaitGroup
	for i := range 60 {
		images.Go(func() {
			resp, err := browser.Send(o.t.Context(), "GET", fmt.Sprintf("%s/%d.png?delay_ms=200", o.URL, i), "")
			if err != nil || resp.Status != http.StatusOK {
				o.t.Errorf("image %d: got status %d and %v, want 200", i, resp.Status, err)
			}
		})
	}
	images.Wait()

	// Requests that the route refuses take no tokens from the global limit.
	const globalRate = 1000 // in config.yaml
	flood := harness.Load{URLs: []string{o.URL}, Count: 3 * globalRate, Rate: 3 * globalRate, TLS: o.tls}
	results := flood.Run(o.t.Context())
	o.waitForScrapes()
	if got := sum(o.query(o.t, `gateway_limiter_decisions_total{scope="global",result="denied"}`)); got > 0 {
		o.t.Errorf("the global limit has refused %.0f requests, want none", got)
	}
	seconds := results.Duration().Seconds()
	if admitted := results.Count(http.StatusOK); admitted == 0 || float64(admitted) > globalRate/4*(1+seconds) {
		o.t.Errorf("one address has got %d requests in %.1f s, want up to a quarter of the limit", admitted, seconds)
	}
}

// checkHTTPS checks that the plain port redirects to HTTPS, that the upstream learns the scheme, that gRPC and
// WebSockets work, and that all this has left nothing in nginx's log.
func (o *operator) checkHTTPS() {
	t := o.t
	nginx := o.containers("nginx")[0]
	logBefore := docker(t, "logs", nginx)

	resp := harness.Request(t, "POST", "http://"+testutil.Loopback(o.httpPort)+"/api/a%2Fb?c=d", "",
		"X-Forwarded-Proto", "https")
	const want = "https://127.0.0.1/api/a%2Fb?c=d"
	if got := resp.Header.Get("Location"); resp.Status != http.StatusPermanentRedirect || got != want {
		t.Errorf("got status %d and the location %q, want 308 and %s", resp.Status, got, want)
	}

	var seen echoserver.Answer
	o.request("/users/1", "Authorization", "Bearer "+o.jwt).JSON(t, &seen)
	if got := seen.Headers["X-Forwarded-Proto"]; !slices.Equal(got, []string{"https"}) {
		t.Errorf("the upstream sees the scheme %v, want https", got)
	}

	published := strings.Replace(o.published("nginx", "8080"), "http:", "https:", 1)
	grpc := &http.Transport{TLSClientConfig: o.tls.Clone(), ForceAttemptHTTP2: true}
	defer grpc.CloseIdleConnections()
	if err := callGRPC(grpc, published); err != nil {
		t.Errorf("gRPC on the published port: %v", err)
	}
	if err := echoOverWebSocket(t.Context(), published+"/ws", o.tls); err != nil {
		t.Errorf("a WebSocket on the published port: %v", err)
	}

	if log := docker(t, "logs", nginx); log != logBefore {
		t.Errorf("nginx has logged:\n%s", strings.TrimPrefix(log, logBefore))
	}
}

// switchToHTTPS adds HTTPS with the operator's own certificate to a stack that runs behind a proxy.
func (o *operator) switchToHTTPS() {
	o.shell("deploy/production.sh --https " + domain + " --proxy localhost")
	o.shell(fmt.Sprintf("install -m 644 %q secrets/keys/clients.pem", o.caFile))
	o.follow(step{
		file: productionConfig,
		text: "server: {http_port: 8081, tls: {client_ca_file: /etc/keys/clients.pem}}",
	})
	o.installCertificate("first")
	o.follow(o.steps(productionGuide, "Change a running stack")...)

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(testutil.Must(os.ReadFile(o.caFile)))
	o.tls = &tls.Config{RootCAs: roots, ServerName: domain}
}

// issueCertificate writes fullchain.pem and privkey.pem with a common name to o.files.
func (o *operator) issueCertificate(name string) {
	o.shell(fmt.Sprintf(`cd %q && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=%s \
		-addext subjectAltName=DNS:%s -out fullchain.pem -keyout privkey.pem -CA %s -CAkey %s`,
		o.files, name, domain, o.caFile, o.caKeyFile))
}

// installCertificate issues a certificate with a common name, and installs it as the guide says.
func (o *operator) installCertificate(name string) {
	o.issueCertificate(name)
	o.follow(o.steps(productionGuide, "Your own certificate",
		" fullchain.pem", " "+filepath.Join(o.files, "fullchain.pem"),
		" privkey.pem", " "+filepath.Join(o.files, "privkey.pem"))...)
}

// renewCertificate replaces the files of the operator's own certificate, which needs no restart.
func (o *operator) renewCertificate() {
	o.keepingGateways(func() { o.installCertificate("renewed") })

	for _, gateway := range o.containers("gateway") {
		testutil.Eventually(o.t, "a gateway has the new certificate", func() bool {
			certificate := o.certificateOf(gateway, domain)
			return certificate != nil && certificate.Subject.CommonName == "renewed"
		})
	}
}

// checkClientCertificate logs in with the certificate of the operator's own certificate authority.
func (o *operator) checkClientCertificate() {
	config := o.tls.Clone()
	config.Certificates = []tls.Certificate{testutil.Must(tls.LoadX509KeyPair(o.caFile, o.caKeyFile))}
	client := harness.Client{
		Timeout:   testutil.Timeout,
		Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true},
	}

	o.editYAML(productionConfig, func(file map[string]any) {
		file["routes"] = append(file["routes"].([]any), map[string]any{
			"path":    "/whoami",
			"issuers": []string{"client_certificates"},
			"respond": map[string]any{"body": "{user}"},
		})
	})

	testutil.Eventually(o.t, "the gateways see the client's certificate", func() bool {
		return testutil.Must(client.Send(o.t.Context(), "GET", o.URL+"/whoami", "")).Body == "cert:authority"
	})
}

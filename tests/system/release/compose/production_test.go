package compose

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// productionRoutes are added to the file of the guide on selling an API.
const productionRoutes = `
  - {path: "/users/*", upstream: "${USERS_UPSTREAM}", issuers: []}
  - {path: "/echo.Echo/*", upstream: "h2c://users-service:8080", auth_required: false, issuers: []}
jwt: {secret: "${JWT_SECRET}", issuer: "api-gateway"}
`

// TestProductionChecklist follows docs/operate/compose-production.md on a running stack, while a customer and a user send
// requests. It is not parallel, because no request may fail.
func TestProductionChecklist(t *testing.T) {
	requireDocker(t)
	harness.Require(t, "commands of the guides", "curl", "jq", "openssl")
	o := startOperator(t)

	o.write(".env", passAllVariables) // as after "Add your own service"
	o.backUp()                        // it must also work without a password

	o.withoutLoss("secrets", o.addSecrets)
	o.withoutLoss("gossip key", o.rotateGossipKey)
	o.withoutLoss("production mode", o.switchToProduction)
	o.withoutLoss("leaked Redis password", o.replaceRedisPassword)
	o.withoutLoss("key file", o.addKeyFile)
	o.withoutLoss("private metrics", o.moveMetrics)
	o.withoutLoss("other settings", o.addSettings)

	// This step replaces nginx. It may fail requests, but what is served must be billed.
	o.keepingGateways(func() { o.withTraffic(o.switchToHTTPS) })
	o.checkHTTPS()

	o.withoutLoss("renewal", o.renewCertificate)
	o.withoutLoss("scaling", func() {
		o.keepingGateways(func() { o.scale(5) })
		o.scale(3)
	})
	o.withoutLoss("backup", o.backUp)
	o.checkBill()

	// New nodes have nothing but the new gossip key and the data in Redis.
	o.repairAfterPowerCut()
	o.withoutLoss("after the repair", func() {})
	o.checkBill()
}

// withTraffic sends requests with an API key and with a JWT before, during and after a step.
func (o *operator) withTraffic(step func()) harness.Results {
	o.t.Helper()
	customer := harness.Load{Method: http.MethodPost, URLs: []string{o.URL + "/api/orders"}, Rate: 40, Token: o.key, TLS: o.tls}
	user := harness.Load{URLs: []string{o.URL + "/users/1"}, Rate: 20, Token: harness.Token(o.t, "ann"), TLS: o.tls}

	var calls harness.Results
	logins := during(o.t, user, func() {
		calls = during(o.t, customer, func() {
			harness.Sleep(o.t.Context(), time.Second)
			step()
			harness.Sleep(o.t.Context(), 2*time.Second) // until nginx has looked up the gateways
		})
	})

	o.served += calls.Count(http.StatusOK)
	return slices.Concat(calls, logins)
}

// withoutLoss runs a step in which all requests must succeed.
func (o *operator) withoutLoss(name string, step func()) {
	o.t.Helper()
	results := o.withTraffic(step)

	failed := slices.DeleteFunc(slices.Clone(results), func(r harness.Result) bool { return r.Status == http.StatusOK })
	if len(failed) > 0 {
		o.t.Fatalf("%s: %d of %d requests have failed, the first: %+v", name, len(failed), len(results), failed[0])
	}
	o.t.Logf("%s: %d requests in %.0f s", name, len(results), results.Duration().Seconds())
}

func (o *operator) addSecrets() {
	steps := o.steps("Secrets")
	o.follow(steps[:2]...)
	o.shell("echo " + harness.Secret + " > secrets/jwt_secret") // the user's tokens must stay valid
	o.follow(steps[2:]...)

	settings := docker(o.t, append([]string{"inspect"}, o.containers("gateway")...)...)
	for _, secret := range []string{harness.Secret, adminToken, o.adminToken(), defaultGossipKey} {
		if strings.Contains(settings, secret) {
			o.t.Errorf("docker inspect shows %s", secret)
		}
	}
}

func (o *operator) rotateGossipKey() {
	steps := o.steps("Rotate the gossip key", "OLD", defaultGossipKey)
	o.follow(steps[:3]...)
	o.waitForOutput(steps[3].text+" || true", `\A(.*gossip keys replaced.*\n?){3}\z`)

	o.editYAML("config.yaml", func(config map[string]any) { delete(config, "cluster") })
	o.waitForOutput(steps[3].text, `\A(.*gossip keys replaced.*\n?){6}\z`)
}

func (o *operator) switchToProduction() {
	o.follow(o.steps("Production mode and the Redis password")...)

	o.checkRedisPassword("")
	if got := docker(o.t, "inspect", o.containers("gateway")[0]); !strings.Contains(got, "GATEWAY_ENV=production") {
		o.t.Error("the gateways are not in production mode")
	}
}

// replaceRedisPassword does what docs/operate/leaked-secrets.md says.
func (o *operator) replaceRedisPassword() {
	leaked := o.redisPassword()
	o.replace(".env", leaked, "n3w-"+leaked)

	// The new gateways must use Redis while it still has the old password.
	o.shell("redis --pass " + leaked + " acl log reset")
	ctx, stop := context.WithCancel(o.t.Context())
	refusals := make(chan string)
	redis := o.containers("redis")[0]
	go func() { refusals <- watchRefusedLogins(ctx, redis) }()
	o.shell("deploy/rolling.sh")
	stop()

	if got := <-refusals; got != "" {
		o.t.Errorf("Redis has refused logins during the rolling restart: %s", got)
	}
	o.checkRedisPassword(leaked)
}

// checkRedisPassword checks that Redis accepts only the password in .env, and that all nodes use it.
func (o *operator) checkRedisPassword(old string) {
	o.t.Helper()
	o.waitForOutput(fmt.Sprintf("redis --pass %s ping || true", o.redisPassword()), `PONG`)
	if got := o.shell(fmt.Sprintf("redis --pass %q ping || true", old)); strings.Contains(got, "PONG") {
		o.t.Errorf("Redis still accepts the password %q", old)
	}

	o.waitForMembers("use Redis", func(m harness.Member) bool { return m.Mode == "redis" })
}

func (o *operator) addKeyFile() {
	certFile, keyFile := testutil.WriteCertificate(o.t, o.t.TempDir(), "login")
	o.shell("openssl x509 -pubkey -noout -in " + certFile + " > issuer.pem")
	o.follow(o.steps("Key files")...)

	block, _ := pem.Decode(testutil.Must(os.ReadFile(keyFile)))
	claims := jwt.MapClaims{
		"iss": "https://login.example.com",
		"aud": "https://api.example.com",
		"sub": "bob",
		"exp": time.Now().Add(time.Hour).Unix(),
	}
	token := testutil.Must(jwt.NewWithClaims(jwt.SigningMethodES256, claims).
		SignedString(testutil.Must(x509.ParsePKCS8PrivateKey(block.Bytes))))

	testutil.Eventually(o.t, "the identity provider's token is accepted", func() bool {
		return strings.Contains(o.request("/users/1", "Authorization", "Bearer "+token).Body, `"login:bob"`)
	})
}

func (o *operator) moveMetrics() {
	hash := o.follow(o.steps("Private metrics")[0])
	o.follow(o.steps("Private metrics", "HASH", hash)[1:]...)

	for _, path := range []string{"/metrics", "/docs", "/openapi.json"} {
		if got := o.request(path).Status; got != http.StatusNotFound {
			o.t.Errorf("%s: got status %d, want 404", path, got)
		}
	}

	o.prometheusURL = "" // the new container has another port
	o.waitForOutput("docker compose exec -T prometheus wget -qO- http://127.0.0.1:9090/-/ready || true", "Ready")
	testutil.Eventually(o.t, "Prometheus scrapes three admin ports", func() bool {
		return sum(o.query(o.t, `up{job="gateway",instance=~".*:9901"}`)) == 3
	})
}

func (o *operator) addSettings() {
	o.follow(o.steps("Limits, CORS and timeouts")...)

	testutil.Eventually(o.t, "the origin is allowed", func() bool {
		return o.request("/users/1", "Origin", "https://app.example.com").Header.Get("Access-Control-Allow-Origin") != ""
	})
}

// switchToHTTPS publishes a free port on the loopback address instead of port 443 on all.
func (o *operator) switchToHTTPS() {
	o.httpsPort = strconv.Itoa(testutil.Ports(o.t, 1)[0])
	o.newCertificate()
	o.follow(o.steps("HTTPS", "0.0.0.0", "127.0.0.1", ":443:", ":"+o.httpsPort+":", ": 443}", ": "+o.httpsPort+"}")...)

	o.waitForNginx()
}

// newCertificate writes the two files that an operator supplies. Clients trust all certificates so far.
func (o *operator) newCertificate() (name string) {
	o.certificates++
	name = fmt.Sprintf("certificate-%d", o.certificates)
	o.shell(fmt.Sprintf(`openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=%s \
		-addext subjectAltName=DNS:localhost -out fullchain.pem -keyout privkey.pem -CA %s -CAkey %s`, name, o.caFile, o.caKeyFile))
	return name
}

// checkHTTPS checks both ports, and lets the traffic use HTTPS from now on.
func (o *operator) checkHTTPS() {
	t := o.t
	nginx := o.address(o.containers("nginx")[0])

	for _, port := range []string{"80", "81"} {
		resp := harness.Request(t, "POST", "http://"+nginx+":"+port+"/api/a%2Fb?c=d", "", "X-Forwarded-Proto", "https")
		want := "https://" + nginx + ":" + o.httpsPort + "/api/a%2Fb?c=d"
		if got := resp.Header.Get("Location"); resp.Status != http.StatusPermanentRedirect || got != want {
			t.Errorf("port %s: got status %d and the location %q, want 308 and %s", port, resp.Status, got, want)
		}
	}

	// This is what certbot does.
	o.shell("umask 022; mkdir -p deploy/nginx/.well-known/acme-challenge; printf proof > deploy/nginx/.well-known/acme-challenge/a")
	if got := o.request("/.well-known/acme-challenge/a").Body; got != "proof" {
		t.Errorf("got %q for a challenge, want its file", got)
	}
	if got := o.request("/.well-known/acme-challenge/../../default.conf").Status; got != http.StatusPermanentRedirect {
		t.Errorf("got status %d for a file beside the challenges, want 308", got)
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(testutil.Must(os.ReadFile(o.caFile)))
	o.tls = &tls.Config{RootCAs: roots, ServerName: "localhost"}
	o.URL = "https://" + nginx

	var seen echoserver.Answer
	o.request("/users/1", "Authorization", "Bearer "+harness.Token(t, "ann")).JSON(t, &seen)
	if got := seen.Headers["X-Forwarded-Proto"]; !slices.Equal(got, []string{"https"}) {
		t.Errorf("the upstream sees the scheme %v, want https", got)
	}

	grpc := &http.Transport{TLSClientConfig: o.tls.Clone(), ForceAttemptHTTP2: true}
	defer grpc.CloseIdleConnections()
	if err := callGRPC(grpc, "https://127.0.0.1:"+o.httpsPort); err != nil {
		t.Errorf("gRPC on the published port: %v", err)
	}

	o.checkCipher(tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, true)
	o.checkCipher(tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA, false)
}

// checkCipher checks whether nginx accepts a client that has only this cipher suite of TLS 1.2.
func (o *operator) checkCipher(suite uint16, want bool) {
	o.t.Helper()
	config := o.tls.Clone()
	config.MaxVersion = tls.VersionTLS12
	config.CipherSuites = []uint16{suite}

	conn, err := tls.Dial("tcp", strings.TrimPrefix(o.URL, "https://")+":443", config)
	if err == nil {
		defer conn.Close()
	}
	if accepted := err == nil; accepted != want {
		o.t.Errorf("%s: got the error %v, want accepted: %t", tls.CipherSuiteName(suite), err, want)
	}
}

// renewCertificate runs the script as certbot's hook, after a mistake that must change nothing.
func (o *operator) renewCertificate() {
	o.shell("cp privkey.pem old.pem")
	name := o.newCertificate()
	before := o.read("secrets/tls/site.pem")
	o.shell("! deploy/certificate.sh fullchain.pem old.pem || exit 1")
	if o.read("secrets/tls/site.pem") != before {
		o.t.Error("the script has installed a certificate without its key")
	}

	o.shell(fmt.Sprintf("cd / && RENEWED_LINEAGE=%q %q", o.dir, filepath.Join(o.dir, "deploy/certificate.sh")))
	testutil.Eventually(o.t, "nginx has the new certificate", func() bool { return o.servedCertificate() == name })
}

func (o *operator) servedCertificate() string {
	conn := testutil.Must(tls.Dial("tcp", strings.TrimPrefix(o.URL, "https://")+":443", o.tls))
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0].Subject.CommonName
}

func (o *operator) backUp() {
	o.shell("rm -f backup.rdb")
	o.follow(o.steps("Back up")...)

	if backup := o.read("backup.rdb"); !strings.HasPrefix(backup, "REDIS") {
		o.t.Errorf("the backup begins with %.20q, want a snapshot", backup)
	}
}

// checkBill compares the export with the responses that the customer has received.
func (o *operator) checkBill() {
	o.t.Helper()
	var export string
	defer func() { o.t.Logf("%d requests were served, and the export is %q", o.served, export) }()

	testutil.Eventually(o.t, "the bill is exact", func() bool {
		export = o.shell("gateway limits usage calls --csv")
		return strings.Contains(export, fmt.Sprintf("\nacme,%d,", o.served))
	})
}

// repairAfterPowerCut starts the stack with zeros at the end of Redis's log, and follows docs/operate/compose.md.
func (o *operator) repairAfterPowerCut() {
	o.shell(`docker compose stop gateway redis
		docker compose run --rm -T --entrypoint sh redis -c 'head -c 600 /dev/zero >> "$(ls /tmp/appendonlydir/*.incr.aof | tail -1)"'`)
	docker(o.t, append([]string{"start"}, strings.Fields(o.shell("docker compose ps -aq redis gateway"))...)...)
	o.waitForOutput("docker compose logs redis", "Bad file format reading the append only file")

	commands := harness.CommandBlocks(o.t, harness.Path("docs/operate/compose.md"), "Repair a damaged append-only file")[0]
	if o.shell("docker compose run --rm -T --entrypoint sh redis -c 'command -v redis-check-aof || true'") == "" {
		// The program is only another name of the server, which not every image has.
		commands = strings.Replace(commands, "--entrypoint redis-check-aof redis", `--entrypoint sh redis -c `+
			`'ln -s "$(command -v redis-server)" /dev/shm/redis-check-aof && exec /dev/shm/redis-check-aof "$@"' sh`, 1)
	}
	o.shell(commands)
	o.shell("tar -tf appendonlydir.tar | grep incr.aof")

	o.waitForMembers("use Redis", func(m harness.Member) bool { return m.Mode == "redis" })
	o.waitForOutput("gateway status > /dev/null && echo ok || true", "ok")
}

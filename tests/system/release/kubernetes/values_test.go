package kubernetes

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"helm.sh/helm/v4/pkg/chart/common"
	commonutil "helm.sh/helm/v4/pkg/chart/common/util"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

// renderFiles is like helm template with a -f for each text.
func renderFiles(files ...string) (*objects, error) {
	all := map[string]any{}
	for _, file := range files {
		values, err := common.ReadValues([]byte(file))
		if err != nil {
			return nil, err
		}
		all = commonutil.MergeTables(values, all)
	}
	return renderChart(all)
}

// render returns the objects of the chart with the texts of some values files. Later files override earlier ones. The
// release and its namespace are both called gateway.
func render(t *testing.T, files ...string) *objects {
	t.Helper()
	chart, err := renderFiles(files...)
	if err != nil {
		t.Fatal(err)
	}
	return chart
}

// secret returns the variables from the Secret of the chart.
func (o *objects) secret() map[string]string {
	variables := map[string]string{}
	for name, value := range o.secrets["gateway"].Data {
		variables[name] = string(value)
	}
	return variables
}

// checkConfig fails the test unless `gateway check` accepts the configuration in the ConfigMap with these variables.
func (o *objects) checkConfig(t *testing.T, variables map[string]string) {
	t.Helper()
	check := gatewayCommand(t, o, variables, "check", writeConfig(t, o.configText(t)))
	if out, err := check.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// writeCertificate returns a directory like the volume of a Secret of the type kubernetes.io/tls.
func writeCertificate(t *testing.T) string {
	t.Helper()
	server := httptest.NewTLSServer(nil)
	server.Close()
	certificate := server.TLS.Certificates[0]
	key, err := x509.MarshalPKCS8PrivateKey(certificate.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for name, block := range map[string]*pem.Block{
		"tls.crt": {Type: "CERTIFICATE", Bytes: certificate.Certificate[0]},
		"tls.key": {Type: "PRIVATE KEY", Bytes: key},
	} {
		if err := os.WriteFile(filepath.Join(dir, name), pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// tlsValues returns a values file that turns TLS on, with a certificate that exists.
func tlsValues(t *testing.T) string {
	t.Helper()
	return fmt.Sprintf(`
config:
  server:
    tls:
      cert_file: %[1]s/tls.crt
      key_file: %[1]s/tls.key
`, writeCertificate(t))
}

// expectYAML compares a part of an object with its text in a manifest.
func expectYAML(t *testing.T, what string, got any, want string) {
	t.Helper()
	text, err := yaml.Marshal(got)
	if err != nil {
		t.Fatal(err)
	}
	var gotValue, wantValue any
	if err := errors.Join(yaml.Unmarshal(text, &gotValue), yaml.Unmarshal([]byte(want), &wantValue)); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(wantValue, gotValue); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

// platformValues has the settings that the owners of a Kubernetes cluster typically demand. null removes a default.
const platformValues = `
imagePullSecrets: [{name: registry}]
serviceAccountName: edge
priorityClassName: high
nodeSelector: {pool: edge}
tolerations: [{key: edge, operator: Exists}]
affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: rack}]}}
topologySpreadConstraints:
  - topologyKey: rack
    maxSkew: 2
    whenUnsatisfiable: DoNotSchedule
    labelSelector: {matchLabels: {team: shop}}
commonLabels: {team: shop}
podLabels: {sidecar.istio.io/inject: "false"}
podAnnotations: {example.com/port: "9901"}
podSecurityContext: {runAsUser: null, runAsGroup: null}
redis: {podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}}
resources: {limits: {cpu: null}}
env: [{name: SHOP_URL, value: "http://shop:8080"}]
envFrom: [{secretRef: {name: shop}}]
config: {routes: [{path: "/*", upstream: "${SHOP_URL}"}]}
`

// Helm turns off into false, which the gateway must accept too.
const offValues = `
config:
  log: {access: off}
  server: {builtin: {metrics: off}, max_in_flight_per_client: unlimited}
  otel: off
  jwt: off
  cors: off
  routes: [{path: /a, upstream: "http://a", cache: off, rate_limit: off}]
`

// With each way to receive requests and each kind of Redis, the gateway accepts its configuration and the ports fit
// together. The other values and the address family take turns, because all combinations would take too long.
func TestCombinationsOfValues(t *testing.T) {
	t.Parallel()

	type choice struct{ name, values string }
	ports := []choice{
		{"plain", ``},
		{"other ports", `
service: {type: NodePort, port: 8000}
config:
  server: {port: 3000}
  admin: {port: 3001}
`},
		{"certificate in the load balancer", `{trustedProxies: [10.0.0.0/8], config: {server: {http_port: 8081}}}`},
		{"certificate", tlsValues(t)},
		{"ACME", `
service: {type: LoadBalancer}
config:
  server:
    port: 8443
    http_port: 8080
    tls: {acme: {domains: [a.example.com]}}
`},
	}
	stores := []choice{
		{"bundled Redis", ``},
		{"address", `redis: {enabled: false, address: "redis.example.com:6379", password: secret}`},
		{"URL", `
redis: {enabled: false}
config:
  redis: {url: "rediss://gateway:secret@redis.example.com:6380/1"}
`},
		{"Sentinel", `
redis: {enabled: false}
config:
  redis: {mode: sentinel, master_name: a, addrs: ["a:26379", "b:26379"]}
`},
	}
	others := []choice{
		{"platform", platformValues},
		{"monitored", `{podMonitor: {enabled: true}, autoscaling: {enabled: true}, trustedProxies: ["fd00::/8"]}`},
		{"one node", `
replicas: 1
networkPolicy: {enabled: false}
config:
  jwt: [{name: a, jwks_url: "https://a.example.com/keys", issuer: a, audience: a}]
`},
		{"off", offValues},
	}
	podIPs := []string{"10.1.2.3", "fd00::7"}

	for i, port := range ports {
		for j, store := range stores {
			other := others[(i+j)%len(others)]
			podIP := podIPs[(i/2+j)%2] // i/2, so that each of the others meets both families

			t.Run(strings.Join([]string{port.name, store.name, other.name, podIP}, ", "), func(t *testing.T) {
				t.Parallel()

				chart := render(t, port.values, store.values, other.values)

				variables := chart.secret()
				variables["POD_IP"] = podIP
				chart.checkConfig(t, variables)
				chart.checkPorts(t)
			})
		}
	}

	// The bundled Redis is off, and no other one is named.
	t.Run("no Redis", func(t *testing.T) {
		t.Parallel()
		chart := render(t, `redis: {enabled: false}`)
		chart.checkConfig(t, chart.secret())
	})
}

// checkPorts checks that each port for requests leads from the Service through the NetworkPolicy to the gateway.
func (o *objects) checkPorts(t *testing.T) {
	t.Helper()
	_, container := o.pod(t)
	config := o.config(t)
	want := map[string]int64{"http": config.Server.Port}
	if config.Server.HTTPPort != 0 {
		want["http-plain"] = config.Server.HTTPPort
	}

	numbers := map[string]int64{}
	offered := map[string]int64{}
	allowed := map[string]int64{}
	for _, p := range container.Ports {
		numbers[p.Name] = int64(p.ContainerPort)
	}
	for _, p := range o.services["gateway"].Spec.Ports {
		offered[p.TargetPort.StrVal] = numbers[p.TargetPort.StrVal]
	}
	if !maps.Equal(offered, want) || numbers["admin"] != config.Admin.Port {
		t.Errorf("the Service leads to %v of %v, want %v and the admin port %d",
			offered, numbers, want, config.Admin.Port)
	}

	if policy := o.policies["gateway"]; policy != nil {
		for _, p := range policy.Spec.Ingress[0].Ports {
			allowed[p.Port.StrVal] = numbers[p.Port.StrVal]
		}
		if !maps.Equal(allowed, want) {
			t.Errorf("the NetworkPolicy allows %v, want %v", allowed, want)
		}
	}
}

// The expected values are those of platformValues, merged with the defaults in values.yaml.
func TestValuesReachPods(t *testing.T) {
	t.Parallel()

	chart := render(t, platformValues)

	// These values apply to both the gateway and Redis.
	for _, name := range []string{"gateway", "gateway-redis"} {
		t.Run(name, func(t *testing.T) {
			deployment := chart.deployments[name]
			pod := deployment.Spec.Template.Spec
			expectYAML(t, "imagePullSecrets", pod.ImagePullSecrets, `[{name: registry}]`)
			expectYAML(t, "serviceAccountName", pod.ServiceAccountName, `edge`)
			expectYAML(t, "priorityClassName", pod.PriorityClassName, `high`)
			expectYAML(t, "nodeSelector", pod.NodeSelector, `{pool: edge}`)
			expectYAML(t, "tolerations", pod.Tolerations, `[{key: edge, operator: Exists}]`)
			expectYAML(t, "securityContext without the IDs", pod.SecurityContext,
				`{runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}`)

			// commonLabels must stay out of the selector, which cannot change in an upgrade.
			expectYAML(t, "the Deployment's label", deployment.Labels["team"], `shop`)
			expectYAML(t, "the pod's label", deployment.Spec.Template.Labels["team"], `shop`)
			if got := deployment.Spec.Selector.MatchLabels; len(got) != 2 {
				t.Errorf("got the selector %v, want only the name and the instance", got)
			}
		})
	}

	// The rest is checked on the gateway's pods.
	template, container := chart.pod(t)
	expectYAML(t, "affinity", template.Spec.Affinity,
		`{podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: rack}]}}`)
	expectYAML(t, "topologySpreadConstraints", template.Spec.TopologySpreadConstraints, `
- topologyKey: rack
  maxSkew: 2
  whenUnsatisfiable: DoNotSchedule
  labelSelector: {matchLabels: {team: shop}}
`)
	expectYAML(t, "envFrom", container.EnvFrom, `[{secretRef: {name: gateway}}, {secretRef: {name: shop}}]`)
	expectYAML(t, "resources.limits without cpu", container.Resources.Limits, `{memory: 1Gi}`) // the chart's default

	expectYAML(t, "podLabels", template.Labels["sidecar.istio.io/inject"], `"false"`)
	expectYAML(t, "podAnnotations", template.Annotations["example.com/port"], `"9901"`)
	// podAnnotations must not replace the chart's annotation, which restarts the pods when a setting needs that.
	if template.Annotations["checksum/restart"] == "" {
		t.Errorf("got the annotations %v, want the chart's own checksum/restart too", template.Annotations)
	}
}

func TestValuesReachService(t *testing.T) {
	t.Parallel()

	renderSpec := func(files ...string) corev1.ServiceSpec {
		spec := render(t, files...).services["gateway"].Spec
		spec.Selector = nil // TestSelectorsMatchPods checks it
		return spec
	}

	expectYAML(t, "by default", renderSpec(), `
type: ClusterIP
ports: [{name: http, port: 80, targetPort: http, appProtocol: http}]
`)

	// With TLS, the main port of the Service becomes 443, and port 80 leads to server.http_port.
	withTLS := renderSpec(tlsValues(t), `config: {server: {http_port: 8081}}`)
	expectYAML(t, "with TLS", withTLS.Ports, `
- {name: https, port: 443, targetPort: http, appProtocol: https}
- {name: http-plain, port: 80, targetPort: http-plain, appProtocol: http}
`)

	withLoadBalancer := renderSpec(`
service:
  port: 81
  type: LoadBalancer
  externalTrafficPolicy: Cluster
  loadBalancerClass: a
  loadBalancerSourceRanges: [10.0.0.0/8]
  ipFamilyPolicy: PreferDualStack
`)
	expectYAML(t, "with a load balancer", withLoadBalancer, `
ports: [{name: http, port: 81, targetPort: http, appProtocol: http}]
type: LoadBalancer
externalTrafficPolicy: Cluster
loadBalancerClass: a
loadBalancerSourceRanges: [10.0.0.0/8]
ipFamilyPolicy: PreferDualStack
`)

	// Gossip has a Service of its own, with a fixed port.
	expectYAML(t, "for gossip", render(t).services["gateway-gossip"].Spec.Ports,
		`[{name: gossip, port: 7946, targetPort: gossip, appProtocol: tcp}]`)
}

// Helm merges mappings. A default burst would multiply the user's limit, and a default secret would sign tokens for the
// user's issuer.
func TestDefaultsDoNotLeakIntoValues(t *testing.T) {
	t.Parallel()

	tests := []struct {
		name    string
		values  string
		section string // of the gateway's configuration
		want    string
	}{
		{
			name:    "a global limit gets no burst",
			values:  `config: {global_rate_limit: {rps: 10, key_by: ip}}`,
			section: "global_rate_limit",
			want:    `{rps: 10, key_by: ip}`,
		},
		{
			name:    "an issuer gets no secret",
			values:  `config: {jwt: {jwks_url: "https://a.example.com/keys", issuer: a, audience: a}}`,
			section: "jwt",
			want:    `{jwks_url: "https://a.example.com/keys", issuer: a, audience: a}`,
		},
		{
			name:    "the user's routes are the only ones",
			values:  `config: {routes: [{path: /a, upstream: "http://a"}]}`,
			section: "routes",
			want:    `[{path: /a, upstream: "http://a"}]`,
		},
		{
			name:    "there is no global limit by default",
			section: "global_rate_limit",
			want:    `null`,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			chart := render(t, test.values)

			var config map[string]any
			if err := yaml.Unmarshal([]byte(chart.configText(t)), &config); err != nil {
				t.Fatal(err)
			}
			expectYAML(t, test.section, config[test.section], test.want)
		})
	}

	t.Run("only the user's pods may read metrics", func(t *testing.T) {
		chart := render(t, `networkPolicy: {metricsFrom: [{podSelector: {matchLabels: {app: vmagent}}}]}`)

		got := chart.policies["gateway-metrics"].Spec.Ingress[0].From
		expectYAML(t, "metricsFrom", got, `[{podSelector: {matchLabels: {app: vmagent}}}]`)
	})
}

func TestNetworkPoliciesCanBeLeftOut(t *testing.T) {
	t.Parallel()

	f := func(values string, want ...string) {
		t.Helper()
		if got := slices.Sorted(maps.Keys(render(t, values).policies)); !slices.Equal(got, want) {
			t.Errorf("%s: got the policies %q, want %q", values, got, want)
		}
	}
	f(`networkPolicy: {metricsFrom: []}`, "gateway", "gateway-redis") // but not gateway-metrics
	f(`networkPolicy: {enabled: false}`)                              // none
}

// A PodMonitor is optional. It scrapes the admin port with its own read-only token, which the chart adds to the user's
// tokens. The rest of the expected spec is fixed in the chart's template.
func TestPodMonitor(t *testing.T) {
	t.Parallel()

	if len(render(t).monitors) != 0 {
		t.Error("got a PodMonitor by default, which needs the Prometheus Operator")
	}

	chart := render(t, `
podMonitor:
  enabled: true
  interval: 15s
  labels: {release: prometheus}
config:
  admin:
    tokens:
      - name: ann
        role: operator
        hash: "sha256:0000000000000000000000000000000000000000000000000000000000000000"
`)

	monitor := chart.monitors["gateway"]
	expectYAML(t, "spec", monitor.Spec, `
jobLabel: app.kubernetes.io/name
podTargetLabels: [app.kubernetes.io/instance]
selector: {matchLabels: {app.kubernetes.io/name: gateway, app.kubernetes.io/instance: gateway}}
podMetricsEndpoints:
  - port: admin
    path: /metrics
    interval: 15s
    authorization: {credentials: {name: gateway, key: METRICS_TOKEN}}
`)
	expectYAML(t, "the label release", monitor.Labels["release"], `prometheus`)

	expectYAML(t, "admin.tokens", chart.config(t).Admin.Tokens,
		`[{Name: ann, Role: operator}, {Name: pod-monitor, Role: viewer}]`)
	chart.checkConfig(t, chart.secret())
}

func TestInvalidValuesAreRefused(t *testing.T) {
	t.Parallel()

	f := func(values, wantError string) {
		t.Helper()
		if _, err := renderFiles(values); err == nil || !strings.Contains(err.Error(), wantError) {
			t.Errorf("%s: got the error %v, want %q", values, err, wantError)
		}
	}

	// The chart's schema names an unknown key.
	f(`replicaCount: 2`, "replicaCount")
	f(`image: {pullSecrets: [a]}`, "pullSecrets")
	f(`redis: {persistence: {class: fast}}`, "'class'")
	// It names the path of a value that is out of range or has the wrong type.
	f(`replicas: 0`, "/replicas")
	f(`service: {type: Ingress}`, "/service/type")
	f(`env: {A: b}`, "/env")                                        // must be a list
	f(`imagePullSecrets: [registry]`, "/imagePullSecrets/0")        // must be {name: registry}
	f(`podAnnotations: {a: true}`, "/podAnnotations/a")             // must be a string
	f(`config: {admin: off}`, "/config/admin")                      // must be a mapping
	f(`config: {server: {port: "${PORT}"}}`, "/config/server/port") // the manifests need the number

	// These values do not fit the rest of the chart: unprivileged pods, probes on the data port, a fixed port for
	// gossip, the bundled Redis, its own variables and labels, and a Service of the type ClusterIP.
	f(`config: {server: {port: 443}}`, "config.server.port must be at least 1024, got 443")
	f(`config: {server: {builtin: {ready: off}}}`, "config.server.builtin.ready must be data")
	f(`config: {cluster: {bind: "0.0.0.0:1"}}`, "config.cluster.bind must be 0.0.0.0:7946")
	f(`config: {redis: {url: "redis://a"}}`, "redis.enabled must be false")
	f(`redis: {address: "a:6379"}`, "redis.enabled must be false")
	f(`env: [{name: REDIS_ADDR, value: a}]`, "env must not contain REDIS_ADDR")
	f(`env: [{name: STATE_DIRECTORY, value: /a}]`, "env must not contain STATE_DIRECTORY")
	f(`podLabels: {app.kubernetes.io/name: a}`, "must not contain app.kubernetes.io/name")
	f(`service: {loadBalancerClass: a}`, "need service.type LoadBalancer, got ClusterIP")
	f(`service: {externalTrafficPolicy: Local}`, "needs service.type LoadBalancer or NodePort")

	// Two values contradict each other. Port 80 of the Service leads to http_port, and a PodMonitor scrapes the admin
	// port.
	f(`{existingSecret: a, redis: {password: b}}`, "redis.password has no effect")
	f(`{redis: {enabled: false, address: "a:1"}, config: {redis: {url: "redis://a"}}}`, "redis.address has no effect")
	f(`{trustedProxies: ["::1"], config: {server: {trusted_proxies: ["::2"]}}}`, "trustedProxies has no effect")
	f(`{service: {port: 80}, config: {server: {http_port: 8081}}}`, "service.port must not be 80")
	f(`{podMonitor: {enabled: true}, config: {server: {builtin: {metrics: data}}}}`, "metrics must be admin")
}

// Helm adds global to the values of a dependency, and its condition is usually called enabled.
func TestChartAcceptsValuesOfParentChart(t *testing.T) {
	t.Parallel()

	if _, err := renderFiles(`{global: {domain: example.com}, enabled: true}`); err != nil {
		t.Error(err)
	}
}

// The values in docs/operate/kubernetes.md work, each block together with the previous ones.
func TestDocumentedValues(t *testing.T) {
	t.Parallel()

	valuesBlock := regexp.MustCompile("(?s)```yaml title=\"my-values.yaml\"\n(.*?)```")
	blocks := valuesBlock.FindAllStringSubmatch(read(t, "docs/operate/kubernetes.md"), -1)
	if len(blocks) == 0 {
		t.Fatal("the guide has no my-values.yaml")
	}

	var files []string
	for _, block := range blocks {
		// `gateway check` reads the certificate, so it must exist.
		files = append(files, strings.ReplaceAll(block[1], "/etc/tls", writeCertificate(t)))
		chart := render(t, files...)
		chart.checkConfig(t, chart.secret())
	}
}

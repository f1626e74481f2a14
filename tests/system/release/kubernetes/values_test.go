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
	"helm.sh/helm/v3/pkg/chartutil"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// renderFiles is like helm template with a -f for each text.
func renderFiles(files ...string) (*objects, error) {
	all := map[string]any{}
	for _, file := range files {
		values, err := chartutil.ReadValues([]byte(file))
		if err != nil {
			return nil, err
		}
		all = chartutil.MergeTables(values, all)
	}
	return renderChart(all)
}

func render(t *testing.T, files ...string) *objects {
	t.Helper()
	o, err := renderFiles(files...)
	if err != nil {
		t.Fatal(err)
	}
	return o
}

// secret returns the variables from the Secret of the chart.
func (o *objects) secret() map[string]string {
	variables := map[string]string{}
	for name, value := range o.secrets["gateway"].Data {
		variables[name] = string(value)
	}
	return variables
}

// check runs gateway check on the configuration in the ConfigMap.
func (o *objects) check(t *testing.T, variables map[string]string) {
	t.Helper()
	if out, err := gateway(t, o, variables, "check", write(t, o.text(t))).CombinedOutput(); err != nil {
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

func tlsValues(t *testing.T) string {
	t.Helper()
	return fmt.Sprintf(`config: {server: {tls: {cert_file: %[1]s/tls.crt, key_file: %[1]s/tls.key}}}`, writeCertificate(t))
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

const platformValues = `
imagePullSecrets: [{name: registry}]
serviceAccountName: edge
priorityClassName: high
nodeSelector: {pool: edge}
tolerations: [{key: edge, operator: Exists}]
affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: rack}]}}
topologySpreadConstraints: [{topologyKey: rack, maxSkew: 2, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {team: shop}}}]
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

// Each way to receive requests works with each kind of Redis. The other values and the address family take turns.
func TestCombinationsOfValues(t *testing.T) {
	t.Parallel()
	type choice struct{ name, values string }
	ports := []choice{
		{"plain", ``},
		{"other ports", `{service: {type: NodePort, port: 8000}, config: {server: {port: 3000}, admin: {port: 3001}}}`},
		{"certificate in the load balancer", `{trustedProxies: [10.0.0.0/8], config: {server: {http_port: 8081}}}`},
		{"certificate", tlsValues(t)},
		{"ACME", `{service: {type: LoadBalancer}, config: {server: {port: 8443, http_port: 8080, tls: {acme: {domains: [a.example.com]}}}}}`},
	}
	stores := []choice{
		{"bundled Redis", ``},
		{"address", `redis: {enabled: false, address: "redis.example.com:6379", password: secret}`},
		{"URL", `{redis: {enabled: false}, config: {redis: {url: "rediss://gateway:secret@redis.example.com:6380/1"}}}`},
		{"Sentinel", `{redis: {enabled: false}, config: {redis: {mode: sentinel, master_name: a, addrs: ["a:26379", "b:26379"]}}}`},
	}
	others := []choice{
		{"platform", platformValues},
		{"monitored", `{podMonitor: {enabled: true}, autoscaling: {enabled: true}, trustedProxies: ["fd00::/8"]}`},
		{"one node", `{replicas: 1, networkPolicy: {enabled: false}, config: {jwt: [{name: a, jwks_url: "https://a.example.com/keys", issuer: a}]}}`},
		{"off", offValues},
	}
	for i, port := range ports {
		for j, store := range stores {
			other := others[(i+j)%len(others)]
			podIP := []string{"10.1.2.3", "fd00::7"}[(i/2+j)%2]
			t.Run(strings.Join([]string{port.name, store.name, other.name, podIP}, ", "), func(t *testing.T) {
				t.Parallel()
				o := render(t, port.values, store.values, other.values)
				variables := o.secret()
				variables["POD_IP"] = podIP
				o.check(t, variables)
				o.checkPorts(t)
			})
		}
	}
	t.Run("no Redis", func(t *testing.T) {
		t.Parallel()
		o := render(t, `redis: {enabled: false}`)
		o.check(t, o.secret())
	})
}

// checkPorts checks that each port for requests leads from the Service through the NetworkPolicy to the gateway.
func (o *objects) checkPorts(t *testing.T) {
	t.Helper()
	_, c := o.pod(t)
	cfg := o.config(t)
	want := map[string]int64{"http": cfg.Server.Port}
	if cfg.Server.HTTPPort != 0 {
		want["http-plain"] = cfg.Server.HTTPPort
	}
	numbers := map[string]int64{}
	offered := map[string]int64{}
	allowed := map[string]int64{}
	for _, p := range c.Ports {
		numbers[p.Name] = int64(p.ContainerPort)
	}
	for _, p := range o.services["gateway"].Spec.Ports {
		offered[p.TargetPort.StrVal] = numbers[p.TargetPort.StrVal]
	}
	if !maps.Equal(offered, want) || numbers["admin"] != cfg.Admin.Port {
		t.Errorf("the Service leads to %v of %v, want %v and the admin port %d", offered, numbers, want, cfg.Admin.Port)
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

func TestValuesReachPods(t *testing.T) {
	t.Parallel()
	o := render(t, platformValues)
	template, c := o.pod(t)
	for name, d := range o.deployments {
		pod := d.Spec.Template.Spec
		expectYAML(t, name, []any{pod.ImagePullSecrets, pod.ServiceAccountName, pod.PriorityClassName, pod.NodeSelector, pod.Tolerations},
			`[[{name: registry}], edge, high, {pool: edge}, [{key: edge, operator: Exists}]]`)
		expectYAML(t, name, pod.SecurityContext, `{runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}`)
		if d.Labels["team"] != "shop" || d.Spec.Template.Labels["team"] != "shop" || len(d.Spec.Selector.MatchLabels) != 2 {
			t.Errorf("%s: want commonLabels on the Deployment and its pods, but not in its selector, which cannot change", name)
		}
	}
	expectYAML(t, "affinity", template.Spec.Affinity, `{podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: rack}]}}`)
	expectYAML(t, "topologySpreadConstraints", template.Spec.TopologySpreadConstraints,
		`[{topologyKey: rack, maxSkew: 2, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {team: shop}}}]`)
	expectYAML(t, "envFrom", c.EnvFrom, `[{secretRef: {name: gateway}}, {secretRef: {name: shop}}]`)
	expectYAML(t, "resources.limits", c.Resources.Limits, `{memory: 1Gi}`)
	if template.Labels["sidecar.istio.io/inject"] != "false" || template.Annotations["example.com/port"] != "9901" || template.Annotations["checksum/restart"] == "" {
		t.Errorf("got the labels %v and the annotations %v", template.Labels, template.Annotations)
	}
}

func TestValuesReachService(t *testing.T) {
	t.Parallel()
	spec := func(files ...string) corev1.ServiceSpec {
		s := render(t, files...).services["gateway"].Spec
		s.Selector = nil
		return s
	}
	expectYAML(t, "by default", spec(), `{type: ClusterIP, ports: [{name: http, port: 80, targetPort: http, appProtocol: http}]}`)
	expectYAML(t, "with TLS", spec(tlsValues(t), `config: {server: {http_port: 8081}}`).Ports,
		`[{name: https, port: 443, targetPort: http, appProtocol: https}, {name: http-plain, port: 80, targetPort: http-plain, appProtocol: http}]`)
	const fields = `type: LoadBalancer, externalTrafficPolicy: Cluster, loadBalancerClass: a, loadBalancerSourceRanges: [10.0.0.0/8], ipFamilyPolicy: PreferDualStack`
	expectYAML(t, "with a load balancer", spec(`service: {port: 81, `+fields+`}`),
		`{ports: [{name: http, port: 81, targetPort: http, appProtocol: http}], `+fields+`}`)
	expectYAML(t, "for gossip", render(t).services["gateway-gossip"].Spec.Ports,
		`[{name: gossip, port: 7946, targetPort: gossip, appProtocol: tcp}]`)
}

// Helm merges mappings. A default burst would multiply the user's limit, and a default secret would sign tokens for the
// user's issuer.
func TestDefaultsDoNotLeakIntoValues(t *testing.T) {
	t.Parallel()
	section := func(o *objects, name string) any {
		var config map[string]any
		if err := yaml.Unmarshal([]byte(o.text(t)), &config); err != nil {
			t.Fatal(err)
		}
		return config[name]
	}
	for name, value := range map[string]string{
		"global_rate_limit": `{rps: 10, key_by: ip}`,
		"jwt":               `{jwks_url: "https://a.example.com/keys", issuer: a}`,
		"routes":            `[{path: /a, upstream: "http://a"}]`,
	} {
		expectYAML(t, name, section(render(t, "config: {"+name+": "+value+"}"), name), value)
	}
	expectYAML(t, "global_rate_limit by default", section(render(t), "global_rate_limit"), `null`)

	const peers = `[{podSelector: {matchLabels: {app: vmagent}}}]`
	expectYAML(t, "metricsFrom", render(t, "networkPolicy: {metricsFrom: "+peers+"}").policies["gateway-metrics"].Spec.Ingress[0].From, peers)
}

func TestNetworkPoliciesCanBeLeftOut(t *testing.T) {
	t.Parallel()
	policies := func(values string) []string { return slices.Sorted(maps.Keys(render(t, values).policies)) }
	expectYAML(t, "without sources", policies(`networkPolicy: {metricsFrom: []}`), `[gateway, gateway-redis]`)
	expectYAML(t, "switched off", policies(`networkPolicy: {enabled: false}`), `null`)
}

func TestPodMonitor(t *testing.T) {
	t.Parallel()
	if len(render(t).monitors) != 0 {
		t.Error("got a PodMonitor by default, which needs the Prometheus Operator")
	}
	o := render(t, `podMonitor: {enabled: true, interval: 15s, labels: {release: prometheus}}`,
		`config: {admin: {tokens: [{name: ann, role: operator, hash: "sha256:`+strings.Repeat("0", 64)+`"}]}}`)
	monitor := o.monitors["gateway"]
	expectYAML(t, "spec", monitor.Spec, `
jobLabel: app.kubernetes.io/name
podTargetLabels: [app.kubernetes.io/instance]
selector: {matchLabels: {app.kubernetes.io/name: gateway, app.kubernetes.io/instance: gateway}}
podMetricsEndpoints: [{port: admin, path: /metrics, interval: 15s, authorization: {credentials: {name: gateway, key: METRICS_TOKEN}}}]`)
	if monitor.Labels["release"] != "prometheus" {
		t.Errorf("got the labels %v", monitor.Labels)
	}
	expectYAML(t, "admin.tokens", o.config(t).Admin.Tokens, `[{Name: ann, Role: operator}, {Name: pod-monitor, Role: viewer}]`)
	o.check(t, o.secret())
}

func TestInvalidValuesAreRefused(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]string{
		`replicaCount: 2`:                           "replicaCount",
		`image: {pullSecrets: [a]}`:                 "pullSecrets",
		`redis: {persistence: {class: fast}}`:       "'class'",
		`replicas: 0`:                               "/replicas",
		`service: {type: Ingress}`:                  "/service/type",
		`env: {A: b}`:                               "/env",
		`imagePullSecrets: [registry]`:              "/imagePullSecrets/0",
		`podAnnotations: {a: true}`:                 "/podAnnotations/a",
		`config: {admin: off}`:                      "/config/admin",
		`config: {server: {port: "${PORT}"}}`:       "/config/server/port",
		`config: {server: {port: 443}}`:             "config.server.port must be at least 1024, got 443",
		`config: {server: {builtin: {ready: off}}}`: "config.server.builtin.ready must be data",
		`config: {cluster: {bind: "0.0.0.0:1"}}`:    "config.cluster.bind must be 0.0.0.0:7946",
		`config: {redis: {url: "redis://a"}}`:       "redis.enabled must be false",
		`redis: {address: "a:6379"}`:                "redis.enabled must be false",
		`env: [{name: REDIS_ADDR, value: a}]`:       "env must not contain REDIS_ADDR",
		`podLabels: {app.kubernetes.io/name: a}`:    "must not contain app.kubernetes.io/name",
		`service: {loadBalancerClass: a}`:           "need service.type LoadBalancer, got ClusterIP",
		`service: {externalTrafficPolicy: Local}`:   "needs service.type LoadBalancer or NodePort",

		`{existingSecret: a, redis: {password: b}}`:                                      "redis.password has no effect",
		`{redis: {enabled: false, address: "a:1"}, config: {redis: {url: "redis://a"}}}`: "redis.address has no effect",
		`{trustedProxies: ["::1"], config: {server: {trusted_proxies: ["::2"]}}}`:        "trustedProxies has no effect",
		`{service: {port: 80}, config: {server: {http_port: 8081}}}`:                     "service.port must not be 80",
		`{podMonitor: {enabled: true}, config: {server: {builtin: {metrics: data}}}}`:    "metrics must be admin",
	} {
		if _, err := renderFiles(values); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got the error %v, want %q", values, err, want)
		}
	}
}

// Helm adds global to the values of a dependency, and its condition is usually called enabled.
func TestChartAcceptsValuesOfParentChart(t *testing.T) {
	t.Parallel()
	render(t, `{global: {domain: example.com}, enabled: true}`)
}

// The values in docs/operate/kubernetes.md work, each block together with the previous ones.
func TestDocumentedValues(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile(harness.Path("docs/operate/kubernetes.md"))
	if err != nil {
		t.Fatal(err)
	}
	blocks := regexp.MustCompile("(?s)```yaml title=\"my-values.yaml\"\n(.*?)```").FindAllStringSubmatch(string(page), -1)
	if len(blocks) == 0 {
		t.Fatal("the guide has no my-values.yaml")
	}
	var files []string
	for _, block := range blocks {
		files = append(files, strings.ReplaceAll(block[1], "/etc/tls", writeCertificate(t)))
		o := render(t, files...)
		o.check(t, o.secret())
	}
}

package kubernetes

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"helm.sh/helm/v3/pkg/chart/loader"
	"helm.sh/helm/v3/pkg/chartutil"
	"helm.sh/helm/v3/pkg/engine"
	"helm.sh/helm/v3/pkg/lint"
	"helm.sh/helm/v3/pkg/lint/support"
	"helm.sh/helm/v3/pkg/releaseutil"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// renderChart returns the objects of the Helm chart with some other values.
func renderChart(values map[string]any) (*objects, error) {
	return renderChartAt(harness.Path("deploy/helm"), values)
}

// renderChartAt is like renderChart for a directory or an archive.
func renderChartAt(path string, values map[string]any) (*objects, error) {
	return renderRelease(path, values, chartutil.ReleaseOptions{Name: "gateway", Namespace: "gateway", IsInstall: true})
}

func renderRelease(path string, values map[string]any, release chartutil.ReleaseOptions) (*objects, error) {
	chart, err := loader.Load(path)
	if err != nil {
		return nil, err
	}
	all, err := chartutil.ToRenderValues(chart, values, release, chartutil.DefaultCapabilities)
	if err != nil {
		return nil, err
	}
	files, err := engine.Render(chart, all)
	if err != nil {
		return nil, err
	}
	var o objects
	for file, text := range files {
		if strings.HasSuffix(file, ".txt") {
			continue
		}
		for _, manifest := range releaseutil.SplitManifests(text) {
			var head struct {
				metav1.TypeMeta
				Metadata metav1.ObjectMeta
			}
			if err := yaml.Unmarshal([]byte(manifest), &head); err != nil {
				return nil, fmt.Errorf("%s: %w", file, err)
			}
			if err := o.add(head.APIVersion+" "+head.Kind, head.Metadata.Name, []byte(manifest)); err != nil {
				return nil, fmt.Errorf("%s: %w", file, err)
			}
		}
	}
	return &o, nil
}

// The same as `helm lint --strict deploy/helm`.
func TestChartLint(t *testing.T) {
	t.Parallel()
	for _, m := range lint.All(harness.Path("deploy/helm"), nil, "gateway", true).Messages {
		if m.Severity >= support.WarningSev {
			t.Error(m)
		}
	}
}

func TestChartValues(t *testing.T) {
	t.Parallel()
	o, err := renderChart(map[string]any{
		"replicas":       5,
		"existingSecret": "mine",
		"redis":          map[string]any{"enabled": false, "address": "redis.example:6380"},
		"image":          map[string]any{"repository": "registry.example/gateway", "tag": "2.0.0"},
	})
	if err != nil {
		t.Fatal(err)
	}
	_, c := o.pod(t)
	if got := c.Image; got != "registry.example/gateway:2.0.0" {
		t.Errorf("got the image %s", got)
	}
	if got := environment(c)["REDIS_ADDR"]; got != "redis.example:6380" || len(o.deployments) != 1 {
		t.Errorf("got the Redis %s and %d Deployments, want one without a Redis", got, len(o.deployments))
	}
	if got := c.EnvFrom[0].SecretRef.Name; got != "mine" || len(o.secrets) != 0 {
		t.Errorf("got the Secret %s, want mine, and none from the chart", got)
	}
	if got := o.config(t).Redis.MinNodes; got != 5 || *o.deployments["gateway"].Spec.Replicas != 5 {
		t.Errorf("got min_nodes %d, want 5 as the replicas", got)
	}
	o, err = renderChart(map[string]any{"autoscaling": map[string]any{"enabled": true, "minReplicas": 4}})
	if err != nil {
		t.Fatal(err)
	}
	if o.autoscalers["gateway"] == nil || o.deployments["gateway"].Spec.Replicas != nil || o.config(t).Redis.MinNodes != 4 {
		t.Error("the values of the autoscaler do not replace the replicas")
	}
}

// The value config can change every section, and the chart keeps its own settings in them.
func TestChartMergesConfig(t *testing.T) {
	t.Parallel()
	o, err := renderChart(map[string]any{
		"service": map[string]any{"type": "LoadBalancer", "annotations": map[string]any{"a": "b"}},
		"volumes": []any{map[string]any{"name": "ca", "secret": map[string]any{"secretName": "redis-ca"}}},
		"config": map[string]any{
			"redis":  map[string]any{"username": "gateway", "tls": map[string]any{"enabled": true}},
			"server": map[string]any{"drain_timeout_ms": 90000, "max_cache_bytes": 1.048576e+08},
			"log":    map[string]any{"access": false}, // how Helm reads `access: off`
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	secrets := strong()
	secrets["REDIS_PASSWORD"] = secrets["ADMIN_TOKEN"]
	o.check(t, secrets)
	if text := o.text(t); !strings.Contains(text, "username: gateway") || !strings.Contains(text, "${REDIS_ADDR:-}") {
		t.Errorf("got the configuration\n%s\nwant the username and the address of Redis", text)
	}
	template, _ := o.pod(t)
	if got := *template.Spec.TerminationGracePeriodSeconds; got != 100 {
		t.Errorf("got terminationGracePeriodSeconds %d, want 10 more than drain_timeout_ms", got)
	}
	if got := template.Spec.Volumes; len(got) != 2 || got[1].Secret.SecretName != "redis-ca" {
		t.Errorf("got the volumes %+v, want the configuration and redis-ca", got)
	}
	if got := o.services["gateway"]; got.Spec.ExternalTrafficPolicy != "Local" || got.Annotations["a"] != "b" {
		t.Errorf("got the Service %+v", got)
	}
}

// The chart creates secrets that the gateway accepts in production.
func TestChartSecretsAreStrong(t *testing.T) {
	t.Parallel()
	o := build(t)
	o.check(t, o.secret())
}

// The Redis of the chart can be reached by the gateway only.
func TestChartHasRedis(t *testing.T) {
	t.Parallel()
	o, err := renderChart(nil)
	if err != nil {
		t.Fatal(err)
	}
	const name = "gateway-redis"
	if len(o.secrets["gateway"].Data["REDIS_PASSWORD"]) == 0 {
		t.Error("Redis has no password")
	}
	redis := o.deployments[name]
	service := o.services[name]
	policy := o.policies[name]
	if redis == nil || service == nil || policy == nil {
		t.Fatalf("a Deployment, a Service or a NetworkPolicy %s is missing", name)
	}
	pod := redis.Spec.Template.Labels
	if diff := cmp.Diff(pod, service.Spec.Selector); diff != "" {
		t.Errorf("the Service selects other pods: %s", diff)
	}
	if diff := cmp.Diff(pod, policy.Spec.PodSelector.MatchLabels); diff != "" {
		t.Errorf("the NetworkPolicy selects other pods: %s", diff)
	}
	if diff := cmp.Diff(o.deployments["gateway"].Spec.Selector, policy.Spec.Ingress[0].From[0].PodSelector); diff != "" {
		t.Errorf("other pods than those of the gateway can reach Redis: %s", diff)
	}
	_, c := o.pod(t)
	if got := environment(c)["REDIS_ADDR"]; got != name+":6379" {
		t.Errorf("the gateway uses the Redis %s", got)
	}
}

// An update of the machines restarts the gateways and Redis, so only a volume keeps the quotas.
func TestChartRedisKeepsItsData(t *testing.T) {
	t.Parallel()
	const name = "gateway-redis"
	render := func(persistence map[string]any) (o *objects, command string) {
		t.Helper()
		o, err := renderChart(map[string]any{"redis": map[string]any{"persistence": persistence}})
		if err != nil {
			t.Fatal(err)
		}
		return o, strings.Join(o.deployments[name].Spec.Template.Spec.Containers[0].Command, " ")
	}
	o, command := render(map[string]any{})
	pod := o.deployments[name].Spec.Template.Spec
	volume := pod.Volumes[0]
	mount := pod.Containers[0].VolumeMounts[0]
	if volume.PersistentVolumeClaim == nil || o.claims[volume.PersistentVolumeClaim.ClaimName] == nil || mount.Name != volume.Name {
		t.Fatalf("Redis mounts %+v of %+v, want a claim of the chart", mount, volume)
	}
	if !strings.Contains(command, "--dir "+mount.MountPath+" --appendonly yes") || pod.SecurityContext.FSGroup == nil {
		t.Errorf("Redis does not or cannot write to its volume: %s", command)
	}
	if class := o.claims[name].Spec.StorageClassName; class != nil {
		t.Errorf("got the storage class %q, want none, which selects the default", *class)
	}
	o, _ = render(map[string]any{"size": "5Gi", "storageClass": "fast"})
	if got := o.claims[name].Spec; got.Resources.Requests.Storage().String() != "5Gi" || *got.StorageClassName != "fast" {
		t.Errorf("got the claim %+v, want 5Gi of the class fast", got)
	}
	if o, command = render(map[string]any{"enabled": false}); len(o.claims) != 0 || !strings.Contains(command, "--appendonly no") {
		t.Errorf("without persistence, got %d claims and the command %s", len(o.claims), command)
	}
}

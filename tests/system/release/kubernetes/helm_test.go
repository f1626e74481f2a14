package kubernetes

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"helm.sh/helm/v4/pkg/chart/common"
	commonutil "helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/v2/lint"
	"helm.sh/helm/v4/pkg/chart/v2/lint/support"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	releaseutil "helm.sh/helm/v4/pkg/release/v1/util"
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
	return renderRelease(path, values, common.ReleaseOptions{Name: "gateway", Namespace: "gateway", IsInstall: true})
}

// renderRelease is like renderChartAt, and lets the caller choose between an installation and an upgrade.
func renderRelease(path string, values map[string]any, release common.ReleaseOptions) (*objects, error) {
	chart, err := loader.Load(path)
	if err != nil {
		return nil, err
	}
	all, err := commonutil.ToRenderValues(chart, values, release, common.DefaultCapabilities)
	if err != nil {
		return nil, err
	}
	files, err := engine.Render(chart, all)
	if err != nil {
		return nil, err
	}

	var rendered objects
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
			if err := rendered.add(head.APIVersion+" "+head.Kind, head.Metadata.Name, []byte(manifest)); err != nil {
				return nil, fmt.Errorf("%s: %w", file, err)
			}
		}
	}
	return &rendered, nil
}

// This is `helm lint --strict deploy/helm`.
func TestChartHasNoLintWarnings(t *testing.T) {
	t.Parallel()

	const namespace = "gateway"
	linter := lint.RunAll(harness.Path("deploy/helm"), nil, namespace)

	for _, message := range linter.Messages {
		if message.Severity >= support.WarningSev {
			t.Error(message)
		}
	}
}

func TestValuesReplaceImageRedisSecretAndReplicas(t *testing.T) {
	t.Parallel()

	chart := render(t, `
replicas: 5
existingSecret: mine
redis: {enabled: false, address: "redis.example:6380"}
image: {repository: registry.example/gateway, tag: "2.0.0"}
`)

	_, container := chart.pod(t)
	expectYAML(t, "the image", container.Image, "registry.example/gateway:2.0.0")

	expectYAML(t, "REDIS_ADDR", environment(container)["REDIS_ADDR"], "redis.example:6380")
	if got := len(chart.deployments); got != 1 {
		t.Errorf("got %d Deployments, want one for the gateway and none for Redis", got)
	}

	expectYAML(t, "the Secret of the container", container.EnvFrom[0].SecretRef.Name, "mine")
	if got := len(chart.secrets); got != 0 {
		t.Errorf("got %d Secrets from the chart, want none", got)
	}

	// The chart derives redis.min_nodes from replicas.
	expectYAML(t, "replicas", chart.deployments["gateway"].Spec.Replicas, "5")
	expectYAML(t, "redis.min_nodes", chart.config(t).Redis.MinNodes, "5")
}

// With an autoscaler, the Deployment must have no number of its own, which each upgrade would restore. redis.min_nodes
// follows minReplicas.
func TestAutoscalerReplacesReplicas(t *testing.T) {
	t.Parallel()

	chart := render(t, `autoscaling: {enabled: true, minReplicas: 4}`)

	if chart.autoscalers["gateway"] == nil {
		t.Error("got no HorizontalPodAutoscaler")
	}
	expectYAML(t, "replicas", chart.deployments["gateway"].Spec.Replicas, "null")
	expectYAML(t, "redis.min_nodes", chart.config(t).Redis.MinNodes, "4")
}

// The value config can change every section, and the chart keeps its own settings in them.
func TestChartMergesConfig(t *testing.T) {
	t.Parallel()

	// Helm reads 104857600 as the float 1.048576e+08, and off as false. The gateway must still accept the result.
	chart := render(t, `
service:
  type: LoadBalancer
  annotations: {a: b}
volumes:
  - name: ca
    secret: {secretName: redis-ca}
config:
  redis:
    username: gateway
    tls: {enabled: true}
  server:
    drain_timeout_ms: 90000
    max_cache_bytes: 104857600
  log: {access: off}
`)

	secrets := strongSecrets()
	secrets["REDIS_PASSWORD"] = secrets["ADMIN_TOKEN"] // any strong password, to go with the username
	chart.checkConfig(t, secrets)

	// The section redis has both the user's keys and those of the chart.
	config := chart.configText(t)
	if !strings.Contains(config, "username: gateway") || !strings.Contains(config, "${REDIS_ADDR:-}") {
		t.Errorf("got the configuration\n%s\nwant the user's username and the chart's address of Redis", config)
	}

	template, _ := chart.pod(t)
	// The chart adds 5 s for preStop, and 5 s to spare.
	if got := *template.Spec.TerminationGracePeriodSeconds; got != 100 {
		t.Errorf("got terminationGracePeriodSeconds %d, want 100: the drain timeout of 90 s, and 10 s more", got)
	}
	if got := template.Spec.Volumes; len(got) != 3 || got[2].Secret.SecretName != "redis-ca" {
		t.Errorf("got the volumes %+v, want the configuration, the state directory and redis-ca", got)
	}

	// Local preserves the addresses of clients.
	service := chart.services["gateway"]
	expectYAML(t, "the default traffic policy of a load balancer", service.Spec.ExternalTrafficPolicy, "Local")
	expectYAML(t, "the annotation of the Service", service.Annotations["a"], "b")
}

// The chart creates secrets that the gateway accepts in production.
func TestChartSecretsAreStrong(t *testing.T) {
	t.Parallel()

	chart := renderGatewayOnly(t)

	chart.checkConfig(t, chart.secret())
}

// By default, the chart brings a Redis that has a password and that only the gateway can reach.
func TestChartHasRedis(t *testing.T) {
	t.Parallel()

	chart := render(t)

	if len(chart.secrets["gateway"].Data["REDIS_PASSWORD"]) == 0 {
		t.Error("Redis has no password")
	}

	const name = "gateway-redis"
	redis := chart.deployments[name]
	service := chart.services[name]
	policy := chart.policies[name]
	if redis == nil || service == nil || policy == nil {
		t.Fatalf("a Deployment, a Service or a NetworkPolicy %s is missing", name)
	}

	redisLabels := redis.Spec.Template.Labels
	if diff := cmp.Diff(redisLabels, service.Spec.Selector); diff != "" {
		t.Errorf("the Service selects other pods: %s", diff)
	}
	if diff := cmp.Diff(redisLabels, policy.Spec.PodSelector.MatchLabels); diff != "" {
		t.Errorf("the NetworkPolicy selects other pods: %s", diff)
	}

	gatewayPods := chart.deployments["gateway"].Spec.Selector
	if diff := cmp.Diff(gatewayPods, policy.Spec.Ingress[0].From[0].PodSelector); diff != "" {
		t.Errorf("other pods than those of the gateway can reach Redis: %s", diff)
	}

	_, container := chart.pod(t)
	expectYAML(t, "REDIS_ADDR", environment(container)["REDIS_ADDR"], "gateway-redis:6379")
}

// An update of the machines restarts the gateways and Redis, so only a volume keeps the quotas.
func TestChartRedisKeepsItsData(t *testing.T) {
	t.Parallel()
	const name = "gateway-redis"

	t.Run("by default", func(t *testing.T) {
		chart := render(t)

		pod := chart.deployments[name].Spec.Template.Spec
		volume := pod.Volumes[0]
		mount := pod.Containers[0].VolumeMounts[0]
		claim := volume.PersistentVolumeClaim
		if claim == nil || chart.claims[claim.ClaimName] == nil || mount.Name != volume.Name {
			t.Fatalf("Redis mounts %+v of %+v, want a claim of the chart", mount, volume)
		}

		command := strings.Join(pod.Containers[0].Command, " ")
		if want := "--dir " + mount.MountPath + " --appendonly yes"; !strings.Contains(command, want) {
			t.Errorf("got the command %s, want one with %s", command, want)
		}
		if pod.SecurityContext.FSGroup == nil {
			t.Error("got no fsGroup, so Redis cannot write to its volume")
		}
		if class := chart.claims[name].Spec.StorageClassName; class != nil {
			t.Errorf("got the storage class %q, want none, which selects the default", *class)
		}
	})

	t.Run("on a volume of the user's choice", func(t *testing.T) {
		chart := render(t, `redis: {persistence: {size: 5Gi, storageClass: fast}}`)

		claim := chart.claims[name].Spec
		expectYAML(t, "the size", claim.Resources.Requests.Storage(), "5Gi")
		expectYAML(t, "the storage class", claim.StorageClassName, "fast")
	})

	t.Run("unless persistence is off", func(t *testing.T) {
		chart := render(t, `redis: {persistence: {enabled: false}}`)

		if got := len(chart.claims); got != 0 {
			t.Errorf("got %d claims, want none", got)
		}
		command := strings.Join(chart.deployments[name].Spec.Template.Spec.Containers[0].Command, " ")
		if !strings.Contains(command, "--appendonly no") {
			t.Errorf("got the command %s, want one with --appendonly no", command)
		}
	})
}

package kubernetes

import (
	"strings"
	"testing"

	"helm.sh/helm/v4/pkg/chart/common"
	commonutil "helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	dynamicfake "k8s.io/client-go/dynamic/fake"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const onePodWithoutRedis = `{replicas: 1, redis: {enabled: false}}`

// stateVolumes returns the volumes that a pod mounts at its STATE_DIRECTORY.
func stateVolumes(t *testing.T, pod corev1.PodSpec) []corev1.VolumeSource {
	t.Helper()
	container := &pod.Containers[0]
	dir := environment(container)["STATE_DIRECTORY"]
	if dir == "" {
		t.Fatal("the container has no STATE_DIRECTORY")
	}

	sources := []corev1.VolumeSource{}
	for _, mount := range container.VolumeMounts {
		if strings.TrimSuffix(mount.MountPath, "/") != dir || mount.ReadOnly {
			continue
		}
		for _, volume := range pod.Volumes {
			if volume.Name == mount.Name {
				sources = append(sources, volume.VolumeSource)
			}
		}
	}
	return sources
}

// The root file system is read-only, so the state directory needs a volume. Without Redis, it must outlast the pod.
func TestVolumeOfTheStateDirectory(t *testing.T) {
	t.Parallel()

	const emptyDir = `[{emptyDir: {}}]`
	tests := []struct{ name, values, wantInPod, wantInCheck, wantStrategy string }{
		{
			name:         "the defaults",
			wantInPod:    emptyDir,
			wantInCheck:  emptyDir,
			wantStrategy: "RollingUpdate",
		},
		{
			name:         "one pod with the user's Redis",
			values:       `{replicas: 1, redis: {enabled: false}, config: {redis: {url: "redis://other"}}}`,
			wantInPod:    emptyDir,
			wantInCheck:  emptyDir,
			wantStrategy: "RollingUpdate",
		},
		{
			name:         "one pod without Redis",
			values:       onePodWithoutRedis,
			wantInPod:    `[{persistentVolumeClaim: {claimName: gateway-state}}]`,
			wantInCheck:  emptyDir,
			wantStrategy: "Recreate",
		},
		{
			name:         "several pods without Redis must not acknowledge what ends with them",
			values:       `redis: {enabled: false}`,
			wantInPod:    `[]`,
			wantInCheck:  `[]`,
			wantStrategy: "RollingUpdate",
		},
		{
			name:         "autoscaling means several pods",
			values:       `{replicas: 1, redis: {enabled: false}, autoscaling: {enabled: true}}`,
			wantInPod:    `[]`,
			wantInCheck:  `[]`,
			wantStrategy: "RollingUpdate",
		},
		{
			name: "the user's volume at the same path replaces the chart's",
			values: `
volumes: [{name: state, persistentVolumeClaim: {claimName: mine}}]
volumeMounts: [{name: state, mountPath: /var/lib/gateway/}]`,
			wantInPod:    `[{persistentVolumeClaim: {claimName: mine}}]`,
			wantInCheck:  `[{persistentVolumeClaim: {claimName: mine}}]`,
			wantStrategy: "RollingUpdate",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()

			chart := renderUpgrade(t, test.values)

			deployment := chart.deployments["gateway"].Spec
			check := chart.jobs["gateway-check"].Spec
			expectYAML(t, "the volume of the pod", stateVolumes(t, deployment.Template.Spec), test.wantInPod)
			expectYAML(t, "the volume of the check", stateVolumes(t, check.Template.Spec), test.wantInCheck)
			expectYAML(t, "the strategy", deployment.Strategy.Type, test.wantStrategy)
		})
	}
}

func TestClaimOfASinglePodIsWritableAndKept(t *testing.T) {
	t.Parallel()

	chart := render(t, onePodWithoutRedis, `state: {size: 5Gi, storageClass: fast}`)

	claim := chart.claims["gateway-state"]
	expectYAML(t, "the size", claim.Spec.Resources.Requests.Storage(), "5Gi")
	expectYAML(t, "the storage class", claim.Spec.StorageClassName, "fast")
	expectYAML(t, "the policy", claim.Annotations["helm.sh/resource-policy"], "keep")

	template, _ := chart.pod(t)
	expectYAML(t, "fsGroup", template.Spec.SecurityContext.FSGroup, "65532")
	expectYAML(t, "fsGroupChangePolicy", template.Spec.SecurityContext.FSGroupChangePolicy, "OnRootMismatch")
}

func TestSinglePodWithoutRedisCanHaveQuotas(t *testing.T) {
	t.Parallel()

	chart := render(t, onePodWithoutRedis, `
config:
  routes:
    - {name: a, path: /a, upstream: "http://a", rate_limit: {name: calls, key_by: global, quota: 100, per: day}}`)

	chart.checkConfig(t, chart.secret())
}

// The Cluster Autoscaler removes no machine whose pods have an emptyDir, unless an annotation names the volume.
func TestStateDirectoryKeepsNoMachineRunning(t *testing.T) {
	t.Parallel()
	const key = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"

	template, _ := render(t, ``).pod(t)
	expectYAML(t, "the default", template.Annotations[key], "gateway-state")

	template, _ = render(t, `podAnnotations: {`+key+`: scratch}`).pod(t)
	expectYAML(t, "the annotation with a volume of the user", template.Annotations[key], "gateway-state,scratch")
}

// clusterWithClaim is an engine.ClientProvider in which lookup finds the claim of a single pod.
type clusterWithClaim struct{}

func (clusterWithClaim) GetClientFor(apiVersion, kind string) (dynamic.NamespaceableResourceInterface, bool, error) {
	claim := new(unstructured.Unstructured)
	claim.SetAPIVersion("v1")
	claim.SetKind("PersistentVolumeClaim")
	claim.SetNamespace("gateway")
	claim.SetName("gateway-state")

	resource, _ := meta.UnsafeGuessKindToResource(schema.FromAPIVersionAndKind(apiVersion, kind))
	return dynamicfake.NewSimpleDynamicClient(runtime.NewScheme(), claim).Resource(resource), true, nil
}

// The new pods would have no volume, so the API keys of the single pod would end with them.
func TestSinglePodWithoutRedisCannotBeScaled(t *testing.T) {
	t.Parallel()
	chart := testutil.Must(loader.Load(harness.Path("deploy/helm")))
	values := testutil.Must(common.ReadValues([]byte(`{replicas: 3, redis: {enabled: false}}`)))
	release := common.ReleaseOptions{Name: "gateway", Namespace: "gateway", IsUpgrade: true}
	all := testutil.Must(commonutil.ToRenderValues(chart, values, release, common.DefaultCapabilities))

	_, err := engine.RenderWithClientProvider(chart, all, clusterWithClaim{})

	const want = "replicas must be 1 without Redis"
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

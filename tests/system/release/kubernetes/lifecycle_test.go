package kubernetes

import (
	"maps"
	"os/exec"
	"strings"
	"testing"

	"helm.sh/helm/v4/pkg/chart/common"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// renderUpgrade returns the objects of `helm upgrade` with the text of a values file.
func renderUpgrade(t *testing.T, file string) *objects {
	t.Helper()

	values, err := common.ReadValues([]byte(file))
	if err != nil {
		t.Fatal(err)
	}

	release := common.ReleaseOptions{Name: "gateway", Namespace: "gateway", IsUpgrade: true}
	chart, err := renderRelease(harness.Path("deploy/helm"), values, release)
	if err != nil {
		t.Fatal(err)
	}
	return chart
}

// runHook runs the Job of an upgrade as the kubelet would, with the Secret that the installation has left.
func runHook(t *testing.T, installed, upgrade *objects) (string, error) {
	t.Helper()

	pod := upgrade.jobs["gateway-check"].Spec.Template.Spec
	container := &pod.Containers[0]

	variables := map[string]string{}
	for _, source := range container.EnvFrom {
		if source.SecretRef.Name == "gateway" {
			maps.Copy(variables, installed.secret())
		} else {
			maps.Copy(variables, upgrade.secrets[source.SecretRef.Name].StringData)
		}
	}
	maps.Copy(variables, environment(container))
	variables["STATE_DIRECTORY"] = t.TempDir() // in place of the pod's volume

	path, err := program()
	if err != nil {
		t.Fatal(err)
	}
	name := strings.TrimPrefix(container.Args[1], container.VolumeMounts[0].MountPath+"/")
	file := writeConfig(t, upgrade.configs[pod.Volumes[0].ConfigMap.Name].Data[name])

	cmd := exec.CommandContext(t.Context(), path, container.Args[0], file)
	for name, value := range variables {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// A Job runs `gateway check` before an upgrade, so that a configuration with a mistake never reaches the pods.
func TestUpgradeChecksConfiguration(t *testing.T) {
	t.Parallel()

	const valid = "is valid" // the only output with which the Job succeeds
	tests := []struct{ name, values, wantOutput string }{
		{
			name:       "a misspelled key",
			values:     `config: {routes: [{path: /a, upstream: "http://a", auth_requird: true}]}`,
			wantOutput: "did you mean auth_required",
		},
		{
			name:       "a variable that is not set",
			values:     `config: {routes: [{path: /a, upstream: "${API_URL}"}]}`,
			wantOutput: "API_URL is not set",
		},
		{
			name: "a variable that the upgrade sets",
			values: `
config: {routes: [{path: /a, upstream: "${API_URL}"}]}
env: [{name: API_URL, value: 'http://a'}]
`,
			wantOutput: valid,
		},

		// These change the Secret, so the Job must see the new values and not only the installed ones.
		{
			name:       "a weak password for Redis",
			values:     `redis: {password: change-me-in-production}`,
			wantOutput: "redis.password: must be strong",
		},
		{
			name:       "a PodMonitor, which needs a token",
			values:     `podMonitor: {enabled: true}`,
			wantOutput: valid,
		},
		{
			name:       "another Redis",
			values:     `{redis: {enabled: false}, config: {redis: {url: "redis://other"}}}`,
			wantOutput: valid,
		},
	}

	installed := render(t)
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			output, err := runHook(t, installed, renderUpgrade(t, test.values))

			wantSuccess := test.wantOutput == valid
			if !strings.Contains(output, test.wantOutput) || (err == nil) != wantSuccess {
				t.Errorf("got %v and %s, want %s", err, output, test.wantOutput)
			}
		})
	}
}

func TestCheckIsAHookThatGetsNoRequests(t *testing.T) {
	t.Parallel()

	// With the optional Service for the admin port, so that the loop below sees it too.
	chart := renderUpgrade(t, "adminService: {enabled: true}")

	// Helm creates hooks before the other objects, so the Job needs its own ConfigMap and Secret.
	const hook = "helm.sh/hook"
	job := chart.jobs["gateway-check"]
	expectYAML(t, "the hook of the Job", job.Annotations[hook], "pre-upgrade")
	expectYAML(t, "the hook of its ConfigMap", chart.configs["gateway-check"].Annotations[hook], "pre-upgrade")
	expectYAML(t, "the hook of its Secret", chart.secrets["gateway-check-env"].Annotations[hook], "pre-upgrade")

	for name, service := range chart.services {
		if labels.SelectorFromSet(service.Spec.Selector).Matches(labels.Set(job.Spec.Template.Labels)) {
			t.Errorf("the Service %s selects the pod of the check", name)
		}
	}

	// Only an upgrade has the Job.
	if len(render(t).jobs) > 0 {
		t.Error("helm template renders the Job, which kubectl cannot apply twice")
	}
}

// API keys are stored on the volume of Redis, encrypted with the gossip key in the Secret. With this annotation, `helm
// uninstall` does not delete an object.
func TestUninstallKeepsKeysAndTheirSecret(t *testing.T) {
	t.Parallel()

	const policy = "helm.sh/resource-policy"
	chart := render(t)
	expectYAML(t, "the policy of the Secret", chart.secrets["gateway"].Annotations[policy], "keep")
	expectYAML(t, "the policy of the claim", chart.claims["gateway-redis"].Annotations[policy], "keep")
}

func TestAdminServiceReachesTheAdminPortUnderItsNames(t *testing.T) {
	t.Parallel()

	chart := render(t, `
adminService: {enabled: true}
config:
  admin: {allowed_hosts: admin.example.com}
`)

	chart.checkConfig(t, chart.secret())
	expectYAML(t, "the target port", chart.services["gateway-admin"].Spec.Ports[0].TargetPort, "admin")

	// The admin port answers other names with 421. The chart adds the names of the Service to the user's.
	for _, host := range []string{"admin.example.com", "gateway-admin", "gateway-admin.gateway.svc.cluster.local"} {
		if !strings.Contains(chart.configText(t), "- "+host+"\n") {
			t.Errorf("admin.allowed_hosts lacks %s:\n%s", host, chart.configText(t))
		}
	}
}

func TestExtraObjectsAreRenderedAsTemplates(t *testing.T) {
	t.Parallel()

	chart := render(t, `
extraObjects:
  - {apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: "{{ .Release.Name }}"}}
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: pages}}
`)

	if chart.ingresses["gateway"] == nil || chart.configs["pages"] == nil {
		t.Errorf("got the Ingresses %v and the ConfigMaps %v, want gateway and pages", chart.ingresses, chart.configs)
	}
}

package kubernetes

import (
	"maps"
	"os/exec"
	"strings"
	"testing"

	"helm.sh/helm/v3/pkg/chartutil"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

func renderUpgrade(t *testing.T, file string) *objects {
	t.Helper()

	values, err := chartutil.ReadValues([]byte(file))
	if err != nil {
		t.Fatal(err)
	}

	release := chartutil.ReleaseOptions{Name: "gateway", Namespace: "gateway", IsUpgrade: true}
	o, err := renderRelease(harness.Path("deploy/helm"), values, release)
	if err != nil {
		t.Fatal(err)
	}
	return o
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

	path, err := program()
	if err != nil {
		t.Fatal(err)
	}
	name := strings.TrimPrefix(container.Args[1], container.VolumeMounts[0].MountPath+"/")
	file := write(t, upgrade.configs[pod.Volumes[0].ConfigMap.Name].Data[name])

	cmd := exec.CommandContext(t.Context(), path, container.Args[0], file)
	for name, value := range variables {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func TestUpgradeChecksConfiguration(t *testing.T) {
	t.Parallel()

	const withVariable = `config: {routes: [{path: /a, upstream: "${API_URL}"}]}`
	installed := render(t)

	for values, want := range map[string]string{
		`config: {routes: [{path: /a, upstream: "http://a", auth_requird: true}]}`: "did you mean auth_required",

		withVariable: "API_URL is not set",
		withVariable + "\nenv: [{name: API_URL, value: 'http://a'}]": "is valid",

		// These change the Secret.
		`redis: {password: change-me-in-production}`:                         "redis.password: must be strong",
		`podMonitor: {enabled: true}`:                                        "is valid",
		`{redis: {enabled: false}, config: {redis: {url: "redis://other"}}}`: "is valid",
	} {
		t.Run(values, func(t *testing.T) {
			out, err := runHook(t, installed, renderUpgrade(t, values))
			if !strings.Contains(out, want) || (err == nil) != (want == "is valid") {
				t.Errorf("got %v and %s, want %s", err, out, want)
			}
		})
	}
}

func TestCheckIsAHookThatGetsNoRequests(t *testing.T) {
	t.Parallel()

	o := renderUpgrade(t, "adminService: {enabled: true}")
	job := o.jobs["gateway-check"]
	expectYAML(t, "the hook of the Job", job.Annotations["helm.sh/hook"], "pre-upgrade")
	expectYAML(t, "the hook of its ConfigMap", o.configs["gateway-check"].Annotations["helm.sh/hook"], "pre-upgrade")
	expectYAML(t, "the hook of its Secret", o.secrets["gateway-check-env"].Annotations["helm.sh/hook"], "pre-upgrade")

	for name, service := range o.services {
		if labels.SelectorFromSet(service.Spec.Selector).Matches(labels.Set(job.Spec.Template.Labels)) {
			t.Errorf("the Service %s selects the pod of the check", name)
		}
	}
	if len(render(t).jobs) > 0 {
		t.Error("helm template renders the Job, which kubectl cannot apply twice")
	}
}

func TestUninstallKeepsKeysAndTheirSecret(t *testing.T) {
	t.Parallel()

	const policy = "helm.sh/resource-policy"
	o := render(t)
	expectYAML(t, "the policy of the Secret", o.secrets["gateway"].Annotations[policy], "keep")
	expectYAML(t, "the policy of the claim", o.claims["gateway-redis"].Annotations[policy], "keep")
}

func TestAdminService(t *testing.T) {
	t.Parallel()

	o := render(t, `{adminService: {enabled: true}, config: {admin: {allowed_hosts: admin.example.com}}}`)
	o.check(t, o.secret())
	expectYAML(t, "the target port", o.services["gateway-admin"].Spec.Ports[0].TargetPort, "admin")

	// The admin port answers other names with 421.
	for _, host := range []string{"admin.example.com", "gateway-admin", "gateway-admin.gateway.svc.cluster.local"} {
		if !strings.Contains(o.text(t), "- "+host+"\n") {
			t.Errorf("admin.allowed_hosts lacks %s:\n%s", host, o.text(t))
		}
	}
}

func TestExtraObjects(t *testing.T) {
	t.Parallel()

	o := render(t, `extraObjects:
  - {apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: "{{ .Release.Name }}"}}
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: pages}}`)

	if o.ingresses["gateway"] == nil || o.configs["pages"] == nil {
		t.Errorf("got the Ingresses %v and the ConfigMaps %v", o.ingresses, o.configs)
	}
}

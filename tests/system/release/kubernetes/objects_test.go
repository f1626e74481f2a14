package kubernetes

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/json"
	"sigs.k8s.io/yaml"
)

// objects is what Helm renders, by kind and name.
type objects struct {
	deployments map[string]*appsv1.Deployment
	services    map[string]*corev1.Service
	configs     map[string]*corev1.ConfigMap
	secrets     map[string]*corev1.Secret
	claims      map[string]*corev1.PersistentVolumeClaim
	budgets     map[string]*policyv1.PodDisruptionBudget
	policies    map[string]*networkingv1.NetworkPolicy
	autoscalers map[string]*autoscalingv2.HorizontalPodAutoscaler
	monitors    map[string]*podMonitor
	jobs        map[string]*batchv1.Job
	ingresses   map[string]*networkingv1.Ingress
}

// podMonitor belongs to the Prometheus Operator. TestPodMonitor checks its fields.
type podMonitor struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`

	Spec map[string]any `json:"spec"`
}

// renderGatewayOnly renders the chart with an autoscaler for 3 to 10 pods, and with an external Redis at redis:6379, so
// that all objects belong to the gateway.
func renderGatewayOnly(t *testing.T) *objects {
	t.Helper()
	return render(t, `
redis: {enabled: false, address: "redis:6379"}
autoscaling: {enabled: true}
`)
}

// add decodes strictly: a field that the Kubernetes API does not know is an error.
func (o *objects) add(kind, name string, text []byte) error {
	switch kind {
	case "apps/v1 Deployment":
		return decode(&o.deployments, name, text)
	case "batch/v1 Job":
		return decode(&o.jobs, name, text)
	case "networking.k8s.io/v1 Ingress":
		return decode(&o.ingresses, name, text)
	case "v1 Service":
		return decode(&o.services, name, text)
	case "v1 ConfigMap":
		return decode(&o.configs, name, text)
	case "v1 Secret":
		return decode(&o.secrets, name, text)
	case "v1 PersistentVolumeClaim":
		return decode(&o.claims, name, text)
	case "policy/v1 PodDisruptionBudget":
		return decode(&o.budgets, name, text)
	case "networking.k8s.io/v1 NetworkPolicy":
		return decode(&o.policies, name, text)
	case "autoscaling/v2 HorizontalPodAutoscaler":
		return decode(&o.autoscalers, name, text)
	case "monitoring.coreos.com/v1 PodMonitor":
		return decode(&o.monitors, name, text)
	}
	return fmt.Errorf("%s is not expected here", kind)
}

// decode parses a manifest as the API server does, and stores the object in the map under its name.
func decode[T any](into *map[string]*T, name string, text []byte) error {
	object := new(T)
	asJSON, err := yaml.YAMLToJSONStrict(text)
	if err != nil {
		return err
	}
	// The API server's decoder: unlike encoding/json it is case-sensitive.
	faults, err := json.UnmarshalStrict(asJSON, object)
	if err := errors.Join(append(faults, err)...); err != nil {
		return err
	}
	if *into == nil {
		*into = map[string]*T{}
	}
	(*into)[name] = object
	return nil
}

// pod is the Deployment's pod and its one container.
func (o *objects) pod(t *testing.T) (*corev1.PodTemplateSpec, *corev1.Container) {
	t.Helper()
	d := o.deployments["gateway"]
	if d == nil || len(d.Spec.Template.Spec.Containers) != 1 || len(d.Spec.Template.Spec.InitContainers) != 0 {
		t.Fatal("want a Deployment gateway with one container")
	}
	return &d.Spec.Template, &d.Spec.Template.Spec.Containers[0]
}

// The other tests rely on objects.add to notice a mistake in a manifest of the chart.
func TestUnknownFieldsAreRejected(t *testing.T) {
	t.Parallel()

	const service = `
apiVersion: v1
kind: Service
metadata: {name: a}
spec:
  selector: {a: b}
`
	var chart objects
	if err := chart.add("v1 Service", "a", []byte(service)); err != nil {
		t.Errorf("a valid Service is rejected: %v", err)
	}

	for _, typo := range []string{"selectors", "Selector"} { // the API server is case-sensitive
		t.Run(typo, func(t *testing.T) {
			misspelled := strings.Replace(service, "selector", typo, 1)
			if err := chart.add("v1 Service", "a", []byte(misspelled)); err == nil {
				t.Errorf("spec.%s is accepted as a field of a Service", typo)
			}
		})
	}

	if err := chart.add("v1 Pod", "a", nil); err == nil {
		t.Error("a Pod is accepted, although no test looks at that kind")
	}
}

package kubernetes

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/yaml"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// Every selector matches the labels of the pods.
func TestSelectorsMatchPods(t *testing.T) {
	t.Parallel()
	o := build(t)
	template, _ := o.pod(t)
	check := func(what string, s *metav1.LabelSelector) {
		t.Helper()
		selector, err := metav1.LabelSelectorAsSelector(s)
		if err != nil || selector.Empty() || !selector.Matches(labels.Set(template.Labels)) {
			t.Errorf("the selector of %s is %s (%v); the pods have %v", what, selector, err, template.Labels)
		}
	}
	check("the Deployment", o.deployments["gateway"].Spec.Selector)
	check("the PodDisruptionBudget", o.budgets["gateway"].Spec.Selector)
	for name, s := range o.services {
		check("Service "+name, &metav1.LabelSelector{MatchLabels: s.Spec.Selector})
	}
	for name, p := range o.policies {
		check("NetworkPolicy "+name, &p.Spec.PodSelector)
	}
	for _, c := range template.Spec.TopologySpreadConstraints {
		check("the spread over "+c.TopologyKey, c.LabelSelector)
	}
	for name, a := range o.autoscalers {
		if r := a.Spec.ScaleTargetRef; r.Kind != "Deployment" || r.APIVersion != "apps/v1" || o.deployments[r.Name] == nil {
			t.Errorf("HorizontalPodAutoscaler %s scales %+v", name, r)
		}
	}
	if len(o.services) != 2 || len(o.policies) != 2 || len(template.Spec.TopologySpreadConstraints) != 2 {
		t.Errorf("%d Services, %d policies, %d spreads: want two each", len(o.services), len(o.policies), len(template.Spec.TopologySpreadConstraints))
	}
}

// The pod's ports match its configuration, and the defaults of the gateway.
func TestPortsMatchConfiguration(t *testing.T) {
	t.Parallel()
	o := build(t)
	_, c := o.pod(t)
	cfg := o.config(t)
	_, gossip, _ := strings.Cut(cfg.Cluster.Bind, ":")
	want := []string{
		"admin " + port(cfg.Admin.Port) + "/TCP", "gossip " + gossip + "/TCP", "http " + port(cfg.Server.Port) + "/TCP",
	}
	var got []string
	for _, p := range c.Ports {
		got = append(got, fmt.Sprintf("%s %d/%s", p.Name, p.ContainerPort, protocol(p.Protocol)))
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("the container's ports are %q, the configuration's %q", got, want)
	}
	if cfg.Server.Port != 8080 || cfg.Admin.Port != 9901 {
		t.Errorf("got the ports %d and %d, want 8080 and 9901", cfg.Server.Port, cfg.Admin.Port)
	}
	if want := "gateway-gossip:" + gossip; !slices.Equal(cfg.Cluster.Join, []string{want}) {
		t.Errorf("cluster.join is %q, want the headless Service %s", cfg.Cluster.Join, want)
	}
}

// Services target ports that the container has. Gateways find each other before they are ready.
func TestServicesTargetExistingPorts(t *testing.T) {
	t.Parallel()
	o := build(t)
	_, c := o.pod(t)
	for name, s := range o.services {
		for _, p := range s.Spec.Ports {
			if !slices.ContainsFunc(c.Ports, func(at corev1.ContainerPort) bool {
				return at.Name == p.TargetPort.StrVal && protocol(at.Protocol) == protocol(p.Protocol)
			}) {
				t.Errorf("Service %s: no port %s/%s", name, p.TargetPort.String(), protocol(p.Protocol))
			}
		}
	}
	if g := o.services["gateway-gossip"]; g == nil || g.Spec.ClusterIP != "None" || !g.Spec.PublishNotReadyAddresses || len(g.Spec.Ports) != 1 {
		t.Errorf("want a headless Service gateway-gossip that publishes what is not ready, got %+v", g)
	}
	s := o.services["gateway"]
	if len(s.Spec.Ports) != 1 || s.Spec.Ports[0].TargetPort.StrVal != "http" {
		t.Errorf("Service gateway offers %+v, want requests alone", s.Spec.Ports)
	}
}

// The network policies together allow exactly these connections.
func TestNetworkPolicies(t *testing.T) {
	t.Parallel()
	o := build(t)
	var got []string
	for _, p := range o.policies {
		if !slices.Equal(p.Spec.PolicyTypes, []networkingv1.PolicyType{networkingv1.PolicyTypeIngress}) {
			t.Errorf("%s is a policy for %v", p.Name, p.Spec.PolicyTypes)
		}
		for _, rule := range p.Spec.Ingress {
			for _, at := range rule.Ports {
				from := strings.Replace(sources(rule.From), "app.kubernetes.io/instance=gateway,", "", 1) // Helm adds it
				got = append(got, at.Port.String()+"/"+protocolOf(at.Protocol)+" from "+from)
			}
		}
	}
	slices.Sort(got)
	want := []string{
		"admin/TCP from pods app.kubernetes.io/name=prometheus in namespaces kubernetes.io/metadata.name=monitoring",
		"gossip/TCP from pods app.kubernetes.io/name=gateway",
		"http/TCP from anywhere",
	}
	if !slices.Equal(got, want) {
		t.Errorf("allowed:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// The policy in docs/operate/kubernetes.md permits what every gateway needs.
func TestDocumentedOutgoingPolicy(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile(harness.Path("docs/operate/kubernetes.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(page), "```yaml\napiVersion: ")
	text, _, _ = strings.Cut(text, "```")
	var policy networkingv1.NetworkPolicy
	if err := yaml.UnmarshalStrict([]byte("apiVersion: "+text), &policy); err != nil {
		t.Fatal(err)
	}
	o := build(t)
	template, c := o.pod(t)
	selector, err := metav1.LabelSelectorAsSelector(&policy.Spec.PodSelector)
	if err != nil || selector.Empty() || !selector.Matches(labels.Set(template.Labels)) {
		t.Errorf("the selector is %s (%v); the pods have %v", selector, err, template.Labels)
	}
	var ports []string
	for _, p := range policy.Spec.Egress[0].Ports {
		ports = append(ports, p.Port.String()+"/"+protocolOf(p.Protocol))
	}
	_, redis, _ := strings.Cut(environment(c)["REDIS_ADDR"], ":")
	_, gossip, _ := strings.Cut(o.config(t).Cluster.Bind, ":")
	if want := []string{"53/UDP", "53/TCP", gossip + "/TCP", redis + "/TCP"}; !slices.Equal(ports, want) {
		t.Errorf("the policy permits %q, want %q", ports, want)
	}
}

func sources(peers []networkingv1.NetworkPolicyPeer) string {
	if len(peers) == 0 {
		return "anywhere"
	}
	var all []string
	for _, p := range peers {
		text := "pods " + metav1.FormatLabelSelector(p.PodSelector)
		if p.NamespaceSelector != nil {
			text += " in namespaces " + metav1.FormatLabelSelector(p.NamespaceSelector)
		}
		if p.IPBlock != nil {
			text += " at " + p.IPBlock.CIDR
		}
		all = append(all, text)
	}
	return strings.Join(all, ", ")
}

func protocol(p corev1.Protocol) string { return protocolOf(&p) }

// protocolOf returns the protocol of a port, which is TCP by default.
func protocolOf(p *corev1.Protocol) string {
	if p == nil || *p == "" {
		return "TCP"
	}
	return string(*p)
}

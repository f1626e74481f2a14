package kubernetes

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/yaml"
)

// Kubernetes accepts a selector that matches no pod, and the object then silently has no effect.
func TestSelectorsMatchPods(t *testing.T) {
	t.Parallel()

	chart := renderGatewayOnly(t)
	template, _ := chart.pod(t)
	spreads := template.Spec.TopologySpreadConstraints
	// Services for requests and gossip, policies for these and for metrics, and spreads over hosts and zones.
	if len(chart.services) != 2 || len(chart.policies) != 2 || len(spreads) != 2 {
		t.Errorf("got %d Services, %d policies and %d spreads, want two of each",
			len(chart.services), len(chart.policies), len(spreads))
	}

	selectors := map[string]*metav1.LabelSelector{
		"the Deployment":          chart.deployments["gateway"].Spec.Selector,
		"the PodDisruptionBudget": chart.budgets["gateway"].Spec.Selector,
	}
	for name, service := range chart.services {
		selectors["Service "+name] = &metav1.LabelSelector{MatchLabels: service.Spec.Selector}
	}
	for name, policy := range chart.policies {
		selectors["NetworkPolicy "+name] = &policy.Spec.PodSelector
	}
	for i, spread := range spreads {
		selectors[fmt.Sprintf("spread %d over %s", i, spread.TopologyKey)] = spread.LabelSelector
	}
	for owner, selector := range selectors {
		chart.checkSelectsPods(t, owner, selector)
	}

	// An autoscaler names its target instead of selecting it.
	target := chart.autoscalers["gateway"].Spec.ScaleTargetRef
	expectYAML(t, "the target of the autoscaler", target, `{apiVersion: apps/v1, kind: Deployment, name: gateway}`)
}

// checkSelectsPods checks that a selector matches the gateway's pods, and not just because it is empty.
func (o *objects) checkSelectsPods(t *testing.T, owner string, labelSelector *metav1.LabelSelector) {
	t.Helper()
	template, _ := o.pod(t)
	selector, err := metav1.LabelSelectorAsSelector(labelSelector)
	if err != nil || selector.Empty() || !selector.Matches(labels.Set(template.Labels)) {
		t.Errorf("the selector of %s is %s (%v); the pods have %v", owner, selector, err, template.Labels)
	}
}

// The pod's ports match its configuration, and the defaults of the gateway.
func TestPortsMatchConfiguration(t *testing.T) {
	t.Parallel()
	chart := renderGatewayOnly(t)
	_, container := chart.pod(t)
	config := chart.config(t)
	_, gossip, _ := strings.Cut(config.Cluster.Bind, ":")

	want := []string{
		"admin " + port(config.Admin.Port) + "/TCP",
		"gossip " + gossip + "/TCP",
		"http " + port(config.Server.Port) + "/TCP",
	}
	var got []string
	for _, p := range container.Ports {
		got = append(got, fmt.Sprintf("%s %d/%s", p.Name, p.ContainerPort, protocol(p.Protocol)))
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("the container's ports are %q, the configuration's %q", got, want)
	}

	if config.Server.Port != 8080 || config.Admin.Port != 9901 {
		t.Errorf("got the ports %d and %d, want 8080 and 9901", config.Server.Port, config.Admin.Port)
	}
	if want := "gateway-gossip:" + gossip; !slices.Equal(config.Cluster.Join, []string{want}) {
		t.Errorf("cluster.join is %q, want the headless Service %s", config.Cluster.Join, want)
	}
}

// A Service names its target port, and a wrong name would only show when a client connects.
func TestServicesTargetExistingPorts(t *testing.T) {
	t.Parallel()

	chart := renderGatewayOnly(t)
	_, container := chart.pod(t)

	for name, service := range chart.services {
		for _, offered := range service.Spec.Ports {
			isTarget := func(p corev1.ContainerPort) bool {
				return p.Name == offered.TargetPort.StrVal && protocol(p.Protocol) == protocol(offered.Protocol)
			}
			if !slices.ContainsFunc(container.Ports, isTarget) {
				t.Errorf("Service %s: no port %s/%s", name, offered.TargetPort.String(), protocol(offered.Protocol))
			}
		}
	}

	// The Service for clients must not expose the admin port or gossip.
	if got := chart.services["gateway"].Spec.Ports; len(got) != 1 || got[0].TargetPort.StrVal != "http" {
		t.Errorf("Service gateway offers %+v, want only the port http", got)
	}
}

// Gateways must find each other before they are ready.
func TestGossipServiceIsHeadlessAndListsPodsThatAreNotReady(t *testing.T) {
	t.Parallel()

	service := renderGatewayOnly(t).services["gateway-gossip"]
	if service == nil {
		t.Fatal("got no Service gateway-gossip")
	}

	expectYAML(t, "clusterIP", service.Spec.ClusterIP, "None")
	expectYAML(t, "publishNotReadyAddresses", service.Spec.PublishNotReadyAddresses, "true")
	if got := service.Spec.Ports; len(got) != 1 { // only gossip
		t.Errorf("got the ports %+v, want one", got)
	}
}

// The network policies together allow exactly these connections.
func TestNetworkPolicies(t *testing.T) {
	t.Parallel()
	chart := renderGatewayOnly(t)

	const releaseLabel = "app.kubernetes.io/instance=gateway," // Helm adds it
	var got []string
	for _, policy := range chart.policies {
		// The chart does not restrict outgoing connections.
		expectYAML(t, "policyTypes of "+policy.Name, policy.Spec.PolicyTypes, `[Ingress]`)

		for _, rule := range policy.Spec.Ingress {
			from := strings.Replace(describePeers(rule.From), releaseLabel, "", 1)
			for _, allowed := range rule.Ports {
				got = append(got, allowed.Port.String()+"/"+protocolOf(allowed.Protocol)+" from "+from)
			}
		}
	}
	slices.Sort(got)

	want := []string{
		// The default of networkPolicy.metricsFrom.
		"admin/TCP from pods app.kubernetes.io/name=prometheus in namespaces kubernetes.io/metadata.name=monitoring",
		"gossip/TCP from pods app.kubernetes.io/name=gateway",
		"http/TCP from anywhere",
	}
	if !slices.Equal(got, want) {
		t.Errorf("allowed:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// The policy in docs/operate/kubernetes.md permits what every gateway needs: DNS, gossip and Redis.
func TestDocumentedOutgoingPolicy(t *testing.T) {
	t.Parallel()

	// The policy is the first manifest on the page.
	_, text, _ := strings.Cut(read(t, "docs/operate/kubernetes.md"), "```yaml\napiVersion: ")
	text, _, _ = strings.Cut(text, "```")
	var policy networkingv1.NetworkPolicy
	if err := yaml.UnmarshalStrict([]byte("apiVersion: "+text), &policy); err != nil {
		t.Fatal(err)
	}

	chart := renderGatewayOnly(t)
	chart.checkSelectsPods(t, "the documented policy", &policy.Spec.PodSelector)

	_, container := chart.pod(t)
	_, redisPort, _ := strings.Cut(environment(container)["REDIS_ADDR"], ":")
	_, gossipPort, _ := strings.Cut(chart.config(t).Cluster.Bind, ":")
	want := []string{"53/UDP", "53/TCP", gossipPort + "/TCP", redisPort + "/TCP"}

	var got []string
	for _, allowed := range policy.Spec.Egress[0].Ports {
		got = append(got, allowed.Port.String()+"/"+protocolOf(allowed.Protocol))
	}
	if !slices.Equal(got, want) {
		t.Errorf("the policy permits %q, want %q", got, want)
	}
}

// describePeers returns the sources of a rule of a NetworkPolicy in words.
func describePeers(peers []networkingv1.NetworkPolicyPeer) string {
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

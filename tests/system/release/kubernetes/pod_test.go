package kubernetes

import (
	"slices"
	"strconv"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// The pod has only the privileges that it needs.
func TestPodHasMinimalRights(t *testing.T) {
	t.Parallel()
	o := build(t)
	template, c := o.pod(t)
	pod := template.Spec.SecurityContext
	own := c.SecurityContext
	if pod == nil || own == nil {
		t.Fatal("want security contexts on pod and container")
	}
	expect := func(what string, ok bool) {
		t.Helper()
		if !ok {
			t.Errorf("want %s", what)
		}
	}
	expect("runAsNonRoot and the image's user 65532", is(pod.RunAsNonRoot, true) && is(pod.RunAsUser, 65532) && is(pod.RunAsGroup, 65532))
	expect("seccomp RuntimeDefault", pod.SeccompProfile != nil && pod.SeccompProfile.Type == corev1.SeccompProfileTypeRuntimeDefault)
	expect("a read-only root file system", is(own.ReadOnlyRootFilesystem, true))
	expect("no privilege escalation", is(own.AllowPrivilegeEscalation, false))
	expect("no capability", own.Capabilities != nil && slices.Equal(own.Capabilities.Drop, []corev1.Capability{"ALL"}) && len(own.Capabilities.Add) == 0)
	expect("no service account's token", is(template.Spec.AutomountServiceAccountToken, false))
	expect("no variables of Services", is(template.Spec.EnableServiceLinks, false))
	expect("not the host's network", !template.Spec.HostNetwork && !template.Spec.HostPID)
}

// The gateway derives the memory limit of its garbage collector from the container's limit.
func TestPodHasResourceLimits(t *testing.T) {
	t.Parallel()
	o := build(t)
	_, c := o.pod(t)
	if c.Resources.Limits.Memory().IsZero() {
		t.Error("want a limit of memory")
	}
	if c.Resources.Requests.Cpu().IsZero() || c.Resources.Requests.Memory().IsZero() || c.Resources.Limits.Cpu().IsZero() {
		t.Error("want requests of CPU and memory and a limit of CPU")
	}
}

// Kubernetes waits as long as the configured shutdown takes.
func TestGracePeriodCoversShutdown(t *testing.T) {
	t.Parallel()
	o := build(t)
	template, c := o.pod(t)
	server := o.config(t).Server
	if c.Lifecycle == nil || c.Lifecycle.PreStop == nil || c.Lifecycle.PreStop.Sleep == nil {
		t.Fatal("want a preStop that sleeps: the image has no shell")
	}
	const spare = 2000
	needs := c.Lifecycle.PreStop.Sleep.Seconds*1000 + server.DrainTimeoutMS + spare
	if grace := *template.Spec.TerminationGracePeriodSeconds * 1000; grace < needs {
		t.Errorf("terminationGracePeriodSeconds is %d ms, want at least preStop, drain_timeout_ms and %d: %d", grace, spare, needs)
	}
	if server.DrainDelayMS <= 0 || server.DrainDelayMS >= server.DrainTimeoutMS {
		t.Errorf("drain_delay_ms is %d, want above 0 and below drain_timeout_ms %d", server.DrainDelayMS, server.DrainTimeoutMS)
	}
	r := c.ReadinessProbe
	if notice := int64(r.PeriodSeconds*r.FailureThreshold) * 1000; notice > server.DrainDelayMS+c.Lifecycle.PreStop.Sleep.Seconds*1000 {
		t.Errorf("/ready is given up on after %d ms, when the listener is closed", notice)
	}
}

// Kubernetes updates a mounted directory, but never a subPath.
func TestConfigurationIsMountedAsDirectory(t *testing.T) {
	t.Parallel()
	o := build(t)
	template, c := o.pod(t)
	if len(c.VolumeMounts) != 1 || len(template.Spec.Volumes) != 1 || template.Spec.Volumes[0].ConfigMap == nil {
		t.Fatal("want one volume, the ConfigMap's")
	}
	m := c.VolumeMounts[0]
	v := template.Spec.Volumes[0]
	if m.Name != v.Name || m.SubPath != "" || !m.ReadOnly || v.ConfigMap.Name != "gateway" {
		t.Errorf("mount %+v of %+v: want ConfigMap gateway, read-only, without subPath", m, v.ConfigMap)
	}
	if want := []string{"-config", m.MountPath + "/config.yaml"}; !slices.Equal(c.Args, want) {
		t.Errorf("arguments %q, want %q", c.Args, want)
	}
}

// Without Redis, a gateway divides the limits by at least the smallest number of pods.
func TestNumbersOfPodsAgree(t *testing.T) {
	t.Parallel()
	o := build(t)
	a := o.autoscalers["gateway"]
	if a == nil || a.Spec.MinReplicas == nil || a.Spec.MaxReplicas <= *a.Spec.MinReplicas {
		t.Fatalf("want an autoscaler with room, got %+v", a)
	}
	if got := o.config(t).Redis.MinNodes; got != *a.Spec.MinReplicas {
		t.Errorf("redis.min_nodes is %d with at least %d replicas", got, *a.Spec.MinReplicas)
	}
	if b := o.budgets["gateway"].Spec.MaxUnavailable; b == nil || b.IntValue() < 1 || b.IntValue() >= int(*a.Spec.MinReplicas) {
		t.Errorf("the disruption budget allows %v of %d pods to go", b, *a.Spec.MinReplicas)
	}
}

func is[T comparable](p *T, want T) bool { return p != nil && *p == want }

// environment returns the container's variables, with an address for the pod.
func environment(c *corev1.Container) map[string]string {
	env := map[string]string{}
	for _, e := range c.Env {
		value := e.Value
		if e.ValueFrom != nil && e.ValueFrom.FieldRef != nil && e.ValueFrom.FieldRef.FieldPath == "status.podIP" {
			value = "10.1.2.3"
		}
		env[e.Name] = value
	}
	return env
}

func port(n int64) string { return strconv.FormatInt(n, 10) }

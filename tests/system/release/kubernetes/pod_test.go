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

	template, container := renderGatewayOnly(t).pod(t)
	pod := template.Spec
	if pod.SecurityContext == nil || container.SecurityContext == nil {
		t.Fatal("want security contexts on pod and container")
	}

	const imageUser = "65532" // USER in deploy/Dockerfile
	expectYAML(t, "runAsNonRoot", pod.SecurityContext.RunAsNonRoot, "true")
	expectYAML(t, "runAsUser", pod.SecurityContext.RunAsUser, imageUser)
	expectYAML(t, "runAsGroup", pod.SecurityContext.RunAsGroup, imageUser)
	expectYAML(t, "seccompProfile", pod.SecurityContext.SeccompProfile, "{type: RuntimeDefault}")

	expectYAML(t, "readOnlyRootFilesystem", container.SecurityContext.ReadOnlyRootFilesystem, "true")
	expectYAML(t, "allowPrivilegeEscalation", container.SecurityContext.AllowPrivilegeEscalation, "false")
	expectYAML(t, "capabilities", container.SecurityContext.Capabilities, "{drop: [ALL]}")

	// The pod gets no token for the Kubernetes API, no variables of Services, and no namespace of its host.
	expectYAML(t, "automountServiceAccountToken", pod.AutomountServiceAccountToken, "false")
	expectYAML(t, "enableServiceLinks", pod.EnableServiceLinks, "false")
	expectYAML(t, "hostNetwork", pod.HostNetwork, "false")
	expectYAML(t, "hostPID", pod.HostPID, "false")
}

// The pod requests and limits both CPU and memory. The gateway also derives the memory limit of its garbage collector
// from the container's limit.
func TestPodHasResourceLimits(t *testing.T) {
	t.Parallel()

	_, container := renderGatewayOnly(t).pod(t)

	for _, resource := range []corev1.ResourceName{corev1.ResourceCPU, corev1.ResourceMemory} {
		if request := container.Resources.Requests[resource]; request.IsZero() {
			t.Errorf("want a request of %s", resource)
		}
		if limit := container.Resources.Limits[resource]; limit.IsZero() {
			t.Errorf("want a limit of %s", resource)
		}
	}
}

// A pod that stops sleeps in preStop and then gets SIGTERM. The gateway keeps its listener open for drain_delay_ms, and
// ends within drain_timeout_ms. Kubernetes must not kill it earlier, and must stop sending requests in time.
func TestGracePeriodCoversShutdown(t *testing.T) {
	t.Parallel()

	chart := renderGatewayOnly(t)
	template, container := chart.pod(t)
	server := chart.config(t).Server
	lifecycle := container.Lifecycle
	if lifecycle == nil || lifecycle.PreStop == nil || lifecycle.PreStop.Sleep == nil {
		t.Fatal("want a preStop that sleeps: the image has no shell")
	}
	preStopMS := lifecycle.PreStop.Sleep.Seconds * 1000

	const spareMS = 2000 // an arbitrary margin for the process to exit
	graceMS := *template.Spec.TerminationGracePeriodSeconds * 1000
	if want := preStopMS + server.DrainTimeoutMS + spareMS; graceMS < want {
		t.Errorf("the grace period is %d ms, want at least %d: preStop, drain_timeout_ms and %d ms to spare",
			graceMS, want, spareMS)
	}

	// The delay is part of the timeout, and must leave time for the requests to finish.
	if server.DrainDelayMS <= 0 || server.DrainDelayMS >= server.DrainTimeoutMS {
		t.Errorf("drain_delay_ms is %d, want above 0 and below drain_timeout_ms %d",
			server.DrainDelayMS, server.DrainTimeoutMS)
	}

	// The pod counts as ready until failureThreshold probes in a row have failed.
	probe := container.ReadinessProbe
	notReadyAfterMS := int64(probe.PeriodSeconds*probe.FailureThreshold) * 1000
	closedAfterMS := preStopMS + server.DrainDelayMS
	if notReadyAfterMS > closedAfterMS {
		t.Errorf("the readiness probe fails after %d ms, but the listener closes after %d ms",
			notReadyAfterMS, closedAfterMS)
	}
}

// Kubernetes updates a mounted directory, but never a subPath.
func TestConfigurationIsMountedAsDirectory(t *testing.T) {
	t.Parallel()

	template, container := renderGatewayOnly(t).pod(t)
	volumes := template.Spec.Volumes
	if len(container.VolumeMounts) != 2 || len(volumes) != 2 || volumes[0].ConfigMap == nil {
		t.Fatal("want two volumes: the ConfigMap, and the state directory")
	}
	volume := volumes[0]
	mount := container.VolumeMounts[0]

	if mount.Name != volume.Name || volume.ConfigMap.Name != "gateway" {
		t.Errorf("got the mount %+v of %+v, want the ConfigMap gateway", mount, volume)
	}
	if mount.SubPath != "" || !mount.ReadOnly {
		t.Errorf("got the mount %+v, want it read-only and without subPath", mount)
	}
	if want := []string{"-config", mount.MountPath + "/config.yaml"}; !slices.Equal(container.Args, want) {
		t.Errorf("got the arguments %q, want %q", container.Args, want)
	}
}

// redis.min_nodes and the disruption budget must fit the smallest number of pods that the autoscaler allows.
func TestNumbersOfPodsAgree(t *testing.T) {
	t.Parallel()

	chart := renderGatewayOnly(t)
	autoscaler := chart.autoscalers["gateway"]
	if autoscaler == nil || autoscaler.Spec.MinReplicas == nil {
		t.Fatalf("want an autoscaler with minReplicas, got %+v", autoscaler)
	}
	minPods := *autoscaler.Spec.MinReplicas

	if got := autoscaler.Spec.MaxReplicas; got <= minPods {
		t.Errorf("maxReplicas is %d, want more than %d", got, minPods)
	}

	// While Redis is down, a gateway divides the limits by at least min_nodes.
	if got := chart.config(t).Redis.MinNodes; got != minPods {
		t.Errorf("redis.min_nodes is %d, want %d", got, minPods)
	}

	unavailable := chart.budgets["gateway"].Spec.MaxUnavailable
	if unavailable == nil || unavailable.IntValue() < 1 || unavailable.IntValue() >= int(minPods) {
		t.Errorf("the disruption budget lets %v of %d pods go, want some but not all", unavailable, minPods)
	}
}

// environment returns the container's variables, with an address for the pod.
func environment(container *corev1.Container) map[string]string {
	env := map[string]string{}
	for _, e := range container.Env {
		value := e.Value
		if e.ValueFrom != nil && e.ValueFrom.FieldRef != nil && e.ValueFrom.FieldRef.FieldPath == "status.podIP" {
			value = "10.1.2.3"
		}
		env[e.Name] = value
	}
	return env
}

func port(n int64) string { return strconv.FormatInt(n, 10) }

package compose

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// container is what `docker inspect` shows of a container.
type container struct {
	Config struct {
		User   string
		Labels map[string]string
	}
	HostConfig struct {
		ReadonlyRootfs bool
		CapDrop        []string
		SecurityOpt    []string
		Memory         int64
		NanoCpus       int64
		PidsLimit      *int64
		OomScoreAdj    int
	}
}

// service is a service as `docker compose config` prints it.
type service struct {
	User     string   `yaml:"user"`
	Build    any      `yaml:"build"` // the Dockerfile sets the user, which testRestrictions checks
	ReadOnly bool     `yaml:"read_only"`
	CapDrop  []string `yaml:"cap_drop"`
	Memory   any      `yaml:"mem_limit"`
	CPUs     any      `yaml:"cpus"`
	PIDs     any      `yaml:"pids_limit"`
	Volumes  []any    `yaml:"volumes"`

	NetworkMode string         `yaml:"network_mode"`
	Environment map[string]any `yaml:"environment"`
}

// testRestrictions checks that Docker applies the restrictions and the resource limits to each running container.
func (s *stack) testRestrictions(t *testing.T) {
	inspected := docker(t, append([]string{"inspect"}, s.allContainers()...)...)
	var containers []container
	if err := json.Unmarshal([]byte(inspected), &containers); err != nil {
		t.Fatal(err)
	}
	if len(containers) < 8 { // three gateways, two upstreams, nginx, Redis and Prometheus
		t.Fatalf("%d containers run, want at least 8", len(containers))
	}

	for _, container := range containers {
		name := container.Config.Labels["com.docker.compose.service"]
		host := container.HostConfig

		checkNotRoot(t, name, container.Config.User)
		if !host.ReadonlyRootfs {
			t.Errorf("%s: the root file system is writable", name)
		}
		if !slices.Contains(host.CapDrop, "ALL") {
			t.Errorf("%s: drops the capabilities %q, want ALL", name, host.CapDrop)
		}
		if !slices.Contains(host.SecurityOpt, "no-new-privileges:true") {
			t.Errorf("%s: has the security options %q, want no-new-privileges:true", name, host.SecurityOpt)
		}

		if host.Memory == 0 {
			t.Errorf("%s: has no memory limit", name)
		}
		if host.NanoCpus == 0 {
			t.Errorf("%s: has no CPU limit", name)
		}
		if host.PidsLimit == nil || *host.PidsLimit <= 0 {
			t.Errorf("%s: has no limit of processes", name)
		}

		// Strangers can fill nginx's memory, and a small server must not lose another program for that.
		if name == "nginx" && host.OomScoreAdj <= 0 {
			t.Errorf("nginx: oom_score_adj is %d, want more than the 0 of other programs", host.OomScoreAdj)
		}
	}
}

// checkNotRoot checks the user of a container or an image, such as "65532:65532". An empty one means root.
func checkNotRoot(t *testing.T, name, user string) {
	t.Helper()
	if uid, _, _ := strings.Cut(user, ":"); uid == "" || uid == "0" || uid == "root" {
		t.Errorf("%s runs as %q, want a user without root rights", name, user)
	}
}

// TestAllServicesAreRestricted also checks the services that no test starts, such as Grafana.
func TestAllServicesAreRestricted(t *testing.T) {
	t.Parallel()
	requireDocker(t)

	services := renderedServices(t)
	// A sample, to show that the loop below sees the services, also k6 with its profile.
	for _, name := range []string{"gateway", "nginx", "config", "jaeger", "grafana", "k6"} {
		if _, ok := services[name]; !ok {
			t.Errorf("docker-compose.yml has no service %s", name)
		}
	}

	for name, service := range services {
		if service.Build == nil { // otherwise the Dockerfile sets the user
			checkNotRoot(t, name, service.User)
		}
		if !service.ReadOnly {
			t.Errorf("%s: the root file system is writable", name)
		}
		if !slices.Contains(service.CapDrop, "ALL") {
			t.Errorf("%s: drops the capabilities %q, want ALL", name, service.CapDrop)
		}

		// Grafana and k6 must have no resource limits: no test runs them, so any number would be a guess.
		wantsLimits := name != "grafana" && name != "k6"
		limits := map[string]any{"mem_limit": service.Memory, "cpus": service.CPUs, "pids_limit": service.PIDs}
		for key, limit := range limits {
			if isSet := limit != nil; isSet != wantsLimits {
				t.Errorf("%s: %s is %v, want a limit: %t", name, key, limit, wantsLimits)
			}
		}

		for _, volume := range service.Volumes {
			if source := volumeSource(volume); filepath.IsAbs(source) { // a bind mount, not a named volume
				if _, err := os.Stat(source); err != nil {
					t.Errorf("%s mounts a file that does not exist: %v", name, err)
				}
			}
		}
	}
}

// renderedServices returns all services of the shipped docker-compose.yml by name, as Docker Compose understands them.
func renderedServices(t *testing.T) map[string]service {
	t.Helper()
	args := append(slices.Clone(composeCommand()), "-f", "docker-compose.yml", "--profile", "load", "config")
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = harness.Path(".")
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("cannot render docker-compose.yml: %v", err)
	}

	var project struct {
		Services map[string]service `yaml:"services"`
	}
	if err := yaml.Unmarshal(out, &project); err != nil {
		t.Fatal(err)
	}
	return project.Services
}

// volumeSource returns what a volume mounts. Version 1 of Docker Compose prints a string, version 2 an object.
func volumeSource(volume any) string {
	if object, ok := volume.(map[string]any); ok {
		source, _ := object["source"].(string)
		return source
	}
	text, _ := volume.(string)
	source, _, _ := strings.Cut(text, ":")
	return source
}

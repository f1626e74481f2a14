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
		Tmpfs          map[string]string // options by path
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
}

func (s *stack) testRestrictions(t *testing.T) {
	var containers []container
	if err := json.Unmarshal([]byte(docker(t, append([]string{"inspect"}, s.containers("")...)...)), &containers); err != nil {
		t.Fatal(err)
	}
	if len(containers) < 8 {
		t.Fatalf("%d containers run, want at least 8", len(containers))
	}
	for _, c := range containers {
		name := c.Config.Labels["com.docker.compose.service"]
		host := c.HostConfig
		checkUser(t, name, c.Config.User)
		if !host.ReadonlyRootfs || !slices.Contains(host.CapDrop, "ALL") || !slices.Contains(host.SecurityOpt, "no-new-privileges:true") {
			t.Errorf("%s: want a read-only root, no capabilities and no new privileges, got %+v", name, host)
		}
		if host.Memory == 0 || host.NanoCpus == 0 || host.PidsLimit == nil || *host.PidsLimit <= 0 {
			t.Errorf("%s: want limits of memory, CPUs and processes, got %+v", name, host)
		}

		// A tmpfs counts as memory, and nginx writes what clients send to it if an operator turns buffering on.
		for path, options := range host.Tmpfs {
			if name == "nginx" && !strings.Contains(options, "size=") {
				t.Errorf("nginx: the tmpfs %s has the options %q, want a size", path, options)
			}
		}
	}
}

func checkUser(t *testing.T, name, user string) {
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
	for _, name := range []string{"gateway", "nginx", "config", "jaeger", "grafana", "k6"} {
		if _, ok := services[name]; !ok {
			t.Errorf("docker-compose.yml has no service %s", name)
		}
	}
	for name, s := range services {
		if s.Build == nil {
			checkUser(t, name, s.User)
		}
		if !s.ReadOnly || !slices.Contains(s.CapDrop, "ALL") {
			t.Errorf("%s: want a read-only root and no capabilities, got %+v", name, s)
		}

		// The limits of a program that no test runs would be a guess.
		wantsLimits := name != "grafana" && name != "k6"
		for key, limit := range map[string]any{"mem_limit": s.Memory, "cpus": s.CPUs, "pids_limit": s.PIDs} {
			if isSet := limit != nil; isSet != wantsLimits {
				t.Errorf("%s: %s is %v, want a limit: %t", name, key, limit, wantsLimits)
			}
		}

		for _, v := range s.Volumes {
			if source := volumeSource(v); filepath.IsAbs(source) {
				if _, err := os.Stat(source); err != nil {
					t.Errorf("%s mounts a file that does not exist: %v", name, err)
				}
			}
		}
	}
}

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

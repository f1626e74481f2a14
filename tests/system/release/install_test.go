package release

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// newestVersion returns the first version in the changelog, such as 1.2.0 or 1.0.0-rc.1.
func newestVersion(t *testing.T) string {
	t.Helper()
	match := regexp.MustCompile(`(?m)^## (\d+\.\d+\.\d+\S*)`).FindStringSubmatch(read(t, "CHANGELOG.md"))
	if match == nil {
		t.Fatal("CHANGELOG.md names no version")
	}
	return match[1]
}

// installLine returns the command in a section of a page.
func installLine(t *testing.T, page, section string) string {
	t.Helper()
	blocks := harness.CommandBlocks(t, harness.Path(page), section)
	if len(blocks) != 1 || strings.Count(blocks[0], "\n") != 1 {
		t.Fatalf("the section %q has the commands %q, want one line", section, blocks)
	}
	return blocks[0]
}

// shell runs commands as a step of a workflow does, and returns what they print.
func shell(t *testing.T, dir, commands string, env ...string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", "-e", "-c", commands)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// mustShell is like shell, but ends the test if the commands fail.
func mustShell(t *testing.T, dir, commands string, env ...string) string {
	t.Helper()
	out, err := shell(t, dir, commands, env...)
	if err != nil {
		t.Fatalf("%s: %v\n%s", commands, err, out)
	}
	return out
}

// Every file that names the version of the release has the newest one of the changelog.
func TestVersionsAgree(t *testing.T) {
	t.Parallel()

	want := newestVersion(t)

	// The group of each pattern is a version.
	const inGuides = `(?:gateway[-:]|@v|/v|VERSION=)(\d+\.\d+\.\d+(?:-rc\.\d+)?)`
	for file, pattern := range map[string]string{
		"Makefile":                   `(?m)^VERSION .* echo ([^)]+)\)`,
		"README.md":                  `This is (\d\S*\d)`,
		"docker-compose.yml":         `GATEWAY_VERSION:-([^}]+)`,
		"docs/start/install.md":      `This is (\d\S*\d)`,
		"deploy/helm/Chart.yaml":     `(?m)^(?:version|appVersion): (.+)`,
		"deploy/RELEASING.md":        inGuides,
		"docs/operate/kubernetes.md": inGuides,
	} {
		t.Run(testutil.CaseName(file), func(t *testing.T) {
			matches := regexp.MustCompile(pattern).FindAllStringSubmatch(read(t, file), -1)
			if len(matches) == 0 {
				t.Errorf("%s names no version", file)
			}
			for _, match := range matches {
				if match[1] != want {
					t.Errorf("%s has %q, want the version %s of CHANGELOG.md", file, match[0], want)
				}
			}
		})
	}
}

// `go install` rejects some modules that `go build` accepts, such as one with a replace directive.
func TestInstallWithGo(t *testing.T) {
	t.Parallel()
	harness.RequireRelease(t)
	harness.Require(t, "installation with Go", "bash", "git")

	version := newestVersion(t)
	dir := t.TempDir()
	repository := filepath.Join(dir, "gateway.git")
	publishTree(t, repository, "v"+version)

	// The libraries come from the machine's module cache, or from its usual proxy.
	goEnv := strings.Fields(mustShell(t, harness.Path("."), "go env GOMODCACHE GOPROXY"))
	proxies := "file://" + goEnv[0] + "/cache/download," + goEnv[1]

	// With the flags of `make build`, all libraries are compiled already. The rest compiles faster without
	// optimization.
	flags := "-modcacherw -trimpath -ldflags=-w '-gcflags=" + module + "/...=-N -l'"

	mustShell(t, dir, installLine(t, "docs/start/install.md", "With Go"),
		"GOBIN="+dir,
		"GOMODCACHE="+filepath.Join(dir, "modules"), // a new one, so that this tree never passes for a real release
		"GOFLAGS="+flags,
		"CGO_ENABLED=0",
		"GOPROXY="+proxies,
		"GOSUMDB=off", // the public database has no checksum of this tree

		// Go fetches the gateway with Git, and Git finds it in the local repository or nowhere.
		"GONOPROXY="+module,
		"GIT_ALLOW_PROTOCOL=file",
		"GIT_CONFIG_COUNT=1",
		"GIT_CONFIG_KEY_0=url.file://"+repository+".insteadOf",
		"GIT_CONFIG_VALUE_0=https://"+module,
	)

	checkInstalled(t, filepath.Join(dir, "gateway"), version)
}

// publishTree creates a Git repository whose only commit has the files of this tree, and a tag.
func publishTree(t *testing.T, repository, tag string) {
	t.Helper()
	mustShell(t, harness.Path("."), `
		git init --quiet --bare "$REPOSITORY"
		export GIT_DIR=$REPOSITORY GIT_WORK_TREE=$PWD
		git add --all
		git -c user.name=test -c user.email=test@example.com commit --quiet --no-gpg-sign --message "$TAG"
		git tag --no-sign "$TAG"`,
		"REPOSITORY="+repository, "TAG="+tag)
}

// checkInstalled checks that a program has this version, and needs no other file to write a valid configuration.
func checkInstalled(t *testing.T, program, version string) {
	t.Helper()
	got := mustShell(t, ".", `"$PROGRAM" version`, "PROGRAM="+program)
	if !strings.HasPrefix(got, "gateway "+version+" (") {
		t.Errorf("got %q, want the version %s", got, version)
	}
	mustShell(t, t.TempDir(), `"$PROGRAM" init; "$PROGRAM" check`, "PROGRAM="+program)
}

// The command of the installation guide installs the archive of `make release`, and rejects one that has been changed.
func TestInstallArchive(t *testing.T) {
	t.Parallel()
	harness.RequireRelease(t)
	harness.Require(t, "installation of an archive", "bash", "curl", "sha256sum", "tar")

	match := regexp.MustCompile(`gateway-(\S+)-linux-amd64`).FindStringSubmatch(read(t, "dist/SHA256SUMS"))
	if match == nil {
		t.Fatal("dist/SHA256SUMS has no archive for linux/amd64")
	}
	name, version := match[0], match[1] // between two releases, the version also names the commit
	install := installLine(t, "deploy/RELEASING.md", "As an archive")

	// The archive has a working program, and the files that an operator needs.
	toIntactRelease := serveRelease(t, version, "")
	dir := t.TempDir()
	mustShell(t, dir, toIntactRelease.Replace(install))
	unpacked := filepath.Join(dir, name)
	checkInstalled(t, filepath.Join(unpacked, "gateway"), version)
	mustShell(t, unpacked, "ls config.schema.json deploy/systemd/gateway.service deploy/machines/config.yaml "+
		"deploy/nginx/remove-headers.inc")

	// The Helm chart is at its documented address, and SHA256SUMS covers it.
	helmInstall := installLine(t, "deploy/RELEASING.md", "In Kubernetes")
	chartURL := toIntactRelease.Replace(strings.Fields(helmInstall)[3]) // helm install NAME URL
	mustShell(t, dir, "curl -fO "+chartURL+" && sha256sum -c --ignore-missing SHA256SUMS | grep 'tgz: OK'")

	// tar accepts an additional zero byte, so only the checksum can find this change.
	toChangedRelease := serveRelease(t, version, "\x00")
	dir = t.TempDir()
	output, err := shell(t, dir, toChangedRelease.Replace(install))
	if err == nil {
		t.Errorf("a changed archive was accepted:\n%s", output)
	}
	if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
		t.Errorf("a changed archive was unpacked:\n%s", output)
	}
}

// serveRelease serves the files in dist at the paths that they have on GitHub, and appends extraBytes to each .tar.gz
// file. The replacer makes a command of the guide use this server and this version.
func serveRelease(t *testing.T, version, extraBytes string) *strings.Replacer {
	t.Helper()
	pattern := strings.TrimPrefix(module, "github.com") + "/releases/download/v" + version + "/{file}"
	files := http.NewServeMux()
	files.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		content, err := os.ReadFile(filepath.Join(harness.Path("dist"), r.PathValue("file")))
		if err != nil {
			http.NotFound(w, r)
			return
		}
		if strings.HasSuffix(r.URL.Path, ".tar.gz") {
			content = append(content, extraBytes...)
		}
		w.Write(content)
	})

	server := httptest.NewServer(files)
	t.Cleanup(server.Close)
	return strings.NewReplacer("https://github.com", server.URL, newestVersion(t), version)
}

package cli_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// initFile runs `gateway init` for a new file. It returns the file's path, and what the command has printed.
func initFile(t *testing.T, name string) (path, output string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), name)
	return path, expectOutput(t, exitOK, `^Wrote `, "init", path)
}

func TestInitWritesAPrivateFileThatIsFitForProduction(t *testing.T) {
	t.Parallel()

	path, _ := initFile(t, "config.yaml")

	expectOutputWithEnv(t, []string{"GATEWAY_ENV=production"}, exitOK, anyOutput, "check", "--strict", path)
	if got := testutil.Must(os.Stat(path)).Mode().Perm(); got != 0o600 {
		t.Errorf("the file has the mode %o, want 600", got)
	}
}

func TestInitCreatesNewSecretsAndPrintsNone(t *testing.T) {
	t.Parallel()
	secretLine := regexp.MustCompile(`(?m)^  (?:secret|token): (\S+)$`)

	secrets := map[string]bool{}
	for range 2 {
		path, output := initFile(t, "config.yaml")
		for _, match := range secretLine.FindAllStringSubmatch(string(testutil.Must(os.ReadFile(path))), -1) {
			secrets[match[1]] = true
			if strings.Contains(output, match[1]) {
				t.Errorf("the output has a secret:\n%s", output)
			}
		}
	}

	if len(secrets) != 4 { // a JWT secret and an admin token in each of two files
		t.Errorf("got the secrets %v, want 4 different ones", secrets)
	}
}

func TestInitOverwritesNothing(t *testing.T) {
	t.Parallel()
	path := writeConfig(t, protectedRoute)
	link, target := path+".link", path+".missing"
	if err := os.Symlink(target, link); err != nil {
		t.Fatal(err)
	}

	expectOutput(t, exitFailure, `gateway.yaml exists, and is left as it is`, "init", path)
	expectOutput(t, exitFailure, `gateway.yaml.link exists`, "init", link)

	if got := string(testutil.Must(os.ReadFile(path))); got != protectedRoute {
		t.Errorf("the file has become %q, want %q", got, protectedRoute)
	}
	if _, err := os.Stat(target); err == nil {
		t.Error("the secrets were written through the link")
	}
}

func TestInitQuotesTheFileInItsCommands(t *testing.T) {
	t.Parallel()

	path, output := initFile(t, "ann's $HOME.yaml")

	want := " --config '" + filepath.Dir(path) + `/ann'\''s $HOME.yaml'` + "\n"
	if !strings.Contains(output, want) {
		t.Errorf("got\n%s\nwant the line %s", output, want)
	}
}

func TestGatewayInAnEmptyDirectorySaysWhatToDo(t *testing.T) {
	t.Parallel()
	var output testutil.Buffer
	cmd := harness.Command(nil)
	cmd.Dir = t.TempDir()
	cmd.Stderr = &output

	code := harness.Spawn(t, cmd).ExitCode()

	want := regexp.MustCompile(`(?s)config.yaml: no such file.* init\n.* proxy --to`)
	if code != exitFailure || !want.MatchString(output.String()) {
		t.Errorf("got exit code %d and\n%s\nwant %d and %s", code, output.String(), exitFailure, want)
	}
}

func TestAdviceForAMissingFileNamesIt(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "other.yaml")

	expectOutput(t, exitFailure, ` init --config \S+/other.yaml\n`, "--config", path)
}

// `gateway init` is no help if the configuration exists.
func TestOtherMissingFilesGetNoAdviceToInit(t *testing.T) {
	t.Parallel()
	path := writeConfig(t, "api_keys_file: keys.yaml\n"+protectedRoute)

	got := harness.Run(t, nil, "run", path).Stderr

	if !strings.Contains(got, "keys.yaml") || strings.Contains(got, " init") {
		t.Errorf("got\n%s\nwant an error about keys.yaml alone", got)
	}
}

package results

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// published are the files that the experiments write. They do not make a tree dirty, so that all experiments can run
// one after the other on one commit.
var published = []string{
	"tests/system/bench/*/RESULTS.md", "tests/system/bench/report.json",
	"README.md", "docs/concepts/benchmarks.md", "docs/images/*.svg",
}

// Commit returns the commit of the working tree. The error says why results would not belong to that commit.
func Commit() (string, error) {
	head, err := exec.Command("git", "rev-parse", "--short=12", "HEAD").Output()
	if err != nil {
		return "unknown", fmt.Errorf("cannot determine the commit: %w", err)
	}
	commit := strings.TrimSpace(string(head))
	status := []string{"status", "--porcelain", "--", ":/"}
	for _, path := range published {
		status = append(status, ":(top,exclude)"+path)
	}
	changes, err := exec.Command("git", status...).Output()
	if err != nil {
		return "unknown", fmt.Errorf("cannot list the changes of the working tree: %w", err)
	}
	if len(changes) > 0 {
		return commit + "-dirty", fmt.Errorf("commit these changes before publishing results:\n%s", changes)
	}
	return commit, nil
}

// oldest has the oldest major and minor versions of the optional proxies that make a fair comparison.
var oldest = map[string][]int{"caddy": {2, 11}, "traefik": {3, 7}}

var versionArgument = map[string]string{
	"nginx":        "-v",
	"haproxy":      "-v",
	"caddy":        "version",
	"traefik":      "version",
	"redis-server": "--version",
	"h2load":       "--version",
}

// Version returns the version of a program, or "" if it is not installed or is outdated.
func Version(program string) string {
	output, _ := exec.Command(program, versionArgument[program]).CombinedOutput() // empty if it is not installed
	return parseVersion(program, string(output))
}

func parseVersion(program, output string) string {
	match := regexp.MustCompile(`(\d+)\.(\d+)\.\d+(\+\S+)?`).FindStringSubmatch(output)
	if match == nil {
		return ""
	}
	major, _ := strconv.Atoi(match[1])
	minor, _ := strconv.Atoi(match[2])
	if slices.Compare([]int{major, minor}, oldest[program]) < 0 {
		return ""
	}
	return match[0]
}

// Machine describes the hardware.
func Machine() string {
	cpuinfo, _ := os.ReadFile("/proc/cpuinfo") // only Linux has it
	_, rest, _ := strings.Cut(string(cpuinfo), "model name\t: ")
	model, _, _ := strings.Cut(rest, "\n")
	return fmt.Sprintf("%d cores (%s), %s/%s", runtime.NumCPU(), model, runtime.GOOS, runtime.GOARCH)
}

// Run is one run of an experiment.
type Run struct {
	Conditions string // a paragraph with the commit, the time, the command, the machine and the versions

	tb   testing.TB
	file string
}

// Begin starts a run that uses these programs, and will publish its results in file unless that is empty. It fails at
// once if the results could not be published.
func Begin(tb testing.TB, file, command string, programs ...string) Run {
	tb.Helper()
	if file != "" && testing.Testing() && testing.Short() {
		tb.Fatal("a short run does not check its results, so it cannot publish them")
	}
	commit, err := Commit()
	if err != nil && file != "" {
		tb.Fatal(err)
	}
	versions := []string{runtime.Version()}
	for _, program := range programs {
		if version := Version(program); version != "" {
			versions = append(versions, program+" "+version)
		}
	}
	return Run{
		tb:   tb,
		file: file,
		Conditions: fmt.Sprintf("Commit %s, %s, `%s`.\nMachine: %s; %s.\n",
			commit, time.Now().UTC().Format("2006-01-02 15:04 UTC"), command, Machine(), strings.Join(versions, ", ")),
	}
}

// Publish replaces the run's file. If the run has failed, it only prints the document.
func (r Run) Publish(document string) {
	r.tb.Helper()
	switch {
	case r.file == "":
	case r.tb.Failed():
		fmt.Printf("%s\nThe run has failed, so %s stays as it is.\n", document, r.file)
	default:
		if err := os.WriteFile(r.file, []byte(document), 0o644); err != nil {
			r.tb.Fatal(err)
		}
	}
}

// PublishSections replaces marked sections of the run's file, unless the run has failed; see [Replace].
func (r Run) PublishSections(sections map[string]string) {
	r.tb.Helper()
	if r.file == "" || r.tb.Failed() {
		return
	}
	document, err := ReplaceInFile(r.file, sections)
	if err != nil {
		r.tb.Fatal(err)
	}
	r.Publish(document)
}

// Command report runs selected scenarios of the experiments in tests/system/bench and stores the measurements in
// tests/system/bench/report.json. From that file it renders the plots and tables of the benchmarks page and the README.
//
//	go run -C tests/system ./bench/report                     measure all parts, then render
//	go run -C tests/system ./bench/report accuracy overload   measure these parts again, and keep the others
//	go run -C tests/system ./bench/report -quick              try it out, without changing any file
//	go run -C tests/system ./bench/report -render             only render
//
// The file is saved after each part, and a part that fails does not stop the others. Nothing is rendered until
// all parts have passed, at one commit and with the same programs.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const dataFile = "tests/system/bench/report.json"

// part is an experiment that can be repeated on its own.
type part struct {
	name        string
	command     []string
	full, quick string // more flags for each mode
}

var parts = []part{
	{"requests", goRun("proxies", "requests"), "-write", "-quick"},
	{"customers", goRun("proxies", "customers"), "-write", "-quick"},
	{"accuracy", goTest("accuracy", "Accuracy/^(leases|Redis_killed),_(even|skewed)"), "", "-attempts=1"},
	{"faults", goTest("faults", "Faults/^(rolling_restart|forty_reloads|node_killed)$"), "", "-rate=60"},
	// With four trials at once, each batch has every setup once. A batch of gateways alone can saturate the machine.
	{
		"overload", goRun("overload", "^([0-9.]+ × load|the capacity.*|healthy.*): (gateway|.*max)"),
		"-parallel=4", "-quick",
	},
	{"protocols", goRun("proxies", "protocols"), "-write", "-quick"},
	{"transfers", goRun("proxies", "transfers"), "-write", "-quick"},
}

func goRun(experiment, only string) []string {
	return []string{"go", "run", "-C", "tests/system", "./bench/" + experiment, "-only", only}
}

func goTest(experiment, only string) []string {
	return []string{
		"go", "test", "-C", "tests/system", "./bench/" + experiment,
		"-v", "-vet=off", "-run=^$", "-benchtime=1x", "-bench", only,
	}
}

// run is the result of a part. Each has its own conditions, because it may be newer than the others.
type run struct {
	Date     string               `json:"date"`
	Commit   string               `json:"commit"`
	Machine  string               `json:"machine"`
	Programs map[string]string    `json:"programs"`         // the version of each
	Failed   bool                 `json:"failed,omitempty"` // a check failed, or the experiment ended early
	Values   map[string][]float64 `json:"values"`           // by [results.Key]
}

var (
	quick      = flag.Bool("quick", false, "measure as briefly as possible, to check that the report works")
	renderOnly = flag.Bool("render", false, "render the stored measurements without measuring")
)

func main() {
	flag.Parse()
	if err := os.Chdir(harness.Path(".")); err != nil {
		log.Fatal(err)
	}
	if err := update(); err != nil {
		log.Fatal(err)
	}
}

// update measures the parts that the arguments name, and writes the pages.
func update() error {
	path := dataFile
	if *quick {
		dir, err := os.MkdirTemp("", "bench")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		path = filepath.Join(dir, "report.json")
	}
	if !*renderOnly {
		selected, err := selectParts(flag.Args())
		if err != nil {
			return err
		}
		if err := measure(path, selected, inspect); err != nil {
			return err
		}
	}
	if *quick {
		return nil
	}
	runs, err := load(path)
	if err != nil {
		return err
	}
	files, err := render(runs)
	for path, text := range files {
		err = errors.Join(err, os.WriteFile(path, []byte(text), 0o644))
	}
	return err
}

// selectParts returns the parts with these names, or all parts if there are no names.
func selectParts(names []string) (selected []part, err error) {
	if len(names) == 0 {
		return parts, nil
	}
	var known []string
	for _, p := range parts {
		known = append(known, p.name)
	}
	for _, name := range names {
		i := slices.Index(known, name)
		if i < 0 {
			return nil, fmt.Errorf("a part must be one of %s, got %q", strings.Join(known, ", "), name)
		}
		selected = append(selected, parts[i])
	}
	return selected, nil
}

// inspect returns the conditions of a run. It fails if a program is missing or the tree is dirty, before any time is
// spent on measuring.
func inspect() (run, error) {
	programs := map[string]string{"go": strings.TrimPrefix(runtime.Version(), "go")}
	for _, program := range []string{"nginx", "haproxy", "redis-server", "h2load", "caddy", "traefik"} {
		switch version := results.Version(program); {
		case version != "":
			programs[program] = version
		case program == "caddy" || program == "traefik":
			log.Printf("%s is left out, because no current version is installed", program)
		default:
			return run{}, fmt.Errorf("the report needs %s (see tests/system/bench/README.md)", program)
		}
	}
	commit, err := results.Commit()
	if err != nil && !*quick {
		return run{}, err
	}
	today := time.Now().UTC().Format(time.DateOnly)
	return run{Date: today, Commit: commit, Machine: results.Machine(), Programs: programs}, nil
}

// measure runs the parts, and updates the data file after each. Measurements that fail a check are stored too, and
// marked. A part that measures nothing keeps its previous run.
func measure(path string, selected []part, conditions func() (run, error)) error {
	runs, err := load(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var failures []error
	for _, p := range selected {
		log.Printf("measuring %s", p.name)
		r, err := conditions() // each part builds the gateway again
		if err != nil {
			return errors.Join(append(failures, err)...)
		}
		if r.Values, err = p.measure(); err != nil {
			r.Failed = true
			failures = append(failures,
				fmt.Errorf("%s failed (repeat it with make bench-report ARGS=%[1]s): %w", p.name, err))
		}
		if len(r.Values) > 0 {
			runs[p.name] = r
			failures = append(failures, save(path, runs))
		}
	}
	return errors.Join(failures...)
}

// measure returns what the experiment has recorded, even if it fails.
func (p part) measure() (map[string][]float64, error) {
	file, err := os.CreateTemp("", "bench")
	if err != nil {
		return nil, err
	}
	defer os.Remove(file.Name())
	defer file.Close()
	mode := p.full
	if *quick {
		mode = p.quick
	}
	cmd := exec.Command(p.command[0], slices.Concat(p.command[1:], strings.Fields(mode))...)
	cmd.Env = append(os.Environ(), results.FileVariable+"="+file.Name(), "CGO_ENABLED=0")
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	runErr := cmd.Run()
	values := map[string][]float64{}
	for decoder := json.NewDecoder(file); err == nil && decoder.More(); {
		err = decoder.Decode(&values)
	}
	return values, errors.Join(runErr, err)
}

// load returns the runs by the name of their part.
func load(path string) (map[string]run, error) {
	runs := map[string]run{}
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &runs)
	}
	return runs, err
}

// save writes one measurement per line, for readable diffs.
func save(path string, runs map[string]run) error {
	text, err := json.MarshalIndent(runs, "", "  ")
	if err != nil {
		return err
	}
	text = regexp.MustCompile(`\n +([-\d\]])`).ReplaceAll(text, []byte("$1"))
	return os.WriteFile(path, append(text, '\n'), 0o644)
}

package state_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/internal/state"
)

// open opens a file that is closed with the test at the latest.
func open(tb testing.TB, options state.Options) *state.File {
	tb.Helper()
	file, err := state.Open(options)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = file.Close() })
	return file
}

// write sets a key in the table "users". An empty value deletes it.
func write(tb testing.TB, file *state.File, key, value string) {
	tb.Helper()
	if err := file.Write(state.Record{Table: "users", Key: key, Value: []byte(value)}); err != nil {
		tb.Fatal(err)
	}
}

// readAll returns the table "users".
func readAll(tb testing.TB, file *state.File) map[string]string {
	tb.Helper()
	all := map[string]string{}
	err := file.Each("users", func(key string, value []byte) error {
		all[key] = string(value)
		return nil
	})
	if err != nil {
		tb.Fatal(err)
	}
	return all
}

func expectUsers(t *testing.T, file *state.File, want map[string]string) {
	t.Helper()
	if got := readAll(t, file); !maps.Equal(got, want) {
		t.Errorf("%s has %v, want %v", file.Path(), got, want)
	}
}

// leaveFile runs a node that sets ann to "revoked" and stops, and returns the path of its file.
func leaveFile(t *testing.T, options state.Options) string {
	t.Helper()
	file := open(t, options)
	write(t, file, "ann", "revoked")
	if err := file.Close(); err != nil {
		t.Fatal(err)
	}
	return file.Path()
}

func expectError(t *testing.T, err error, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if err == nil || !strings.Contains(err.Error(), part) {
			t.Errorf("got the error %v, want one with %q", err, part)
		}
	}
}

func TestWritesSurviveARestart(t *testing.T) {
	for name, keys := range map[string][]secret.String{"plain": nil, "sealed": {"key"}} {
		t.Run(name, func(t *testing.T) {
			options := state.Options{Dir: t.TempDir(), Keys: keys}
			file := open(t, options)
			write(t, file, "ann", "old")
			write(t, file, "ann", "new")
			write(t, file, "bob", "deleted")
			write(t, file, "bob", "")
			err := errors.Join(
				file.Write(state.Record{Table: "usage 1", Key: "ann", Value: []byte("1")}),
				file.Write(state.Record{Table: "usage 2", Key: "ann", Value: []byte("2")}),
				file.DropTable("usage 1"),
				file.Close(),
			)
			if err != nil {
				t.Fatal(err)
			}

			restarted := open(t, options)

			expectUsers(t, restarted, map[string]string{"ann": "new"})
			if value, err := restarted.Get("usage 2", "ann"); string(value) != "2" {
				t.Errorf("got %q, %v, want 2", value, err)
			}
			if value, err := restarted.Get("users", "bob"); value != nil || err != nil {
				t.Errorf("got %q, %v for a deleted key", value, err)
			}
			if tables, err := restarted.Tables("usage "); !slices.Equal(tables, []string{"usage 2"}) {
				t.Errorf("got the tables %q, %v, want only usage 2", tables, err)
			}
			if restarted.ID() != file.ID() {
				t.Errorf("the ID has changed from %s to %s", file.ID(), restarted.ID())
			}
		})
	}
}

func TestFilesArePrivate(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "state")
	leaveFile(t, state.Options{Dir: dir})

	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has the mode %v", path, info.Mode())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestFirstKeyLeavesNoPlainText(t *testing.T) {
	dir := t.TempDir()
	path := leaveFile(t, state.Options{Dir: dir})

	file := open(t, state.Options{Dir: dir, Keys: []secret.String{"key"}})

	expectUsers(t, file, map[string]string{"ann": "revoked"})
	contents, err := os.ReadFile(path)
	if err != nil || bytes.Contains(contents, []byte("revoked")) || bytes.Contains(contents, []byte("\x03ann")) {
		t.Errorf("the sealed file still has the record as plain text, or is unreadable: %v", err)
	}
}

func TestKeyRotation(t *testing.T) {
	dir := t.TempDir()
	file := open(t, state.Options{Dir: dir, Keys: []secret.String{"old"}})
	write(t, file, "ann", "revoked")

	if err := file.UseKeys([]secret.String{"new", "old"}); err != nil {
		t.Fatal(err)
	}
	write(t, file, "bob", "blocked")
	_ = file.Close()

	_, err := state.Open(state.Options{Dir: dir, Keys: []secret.String{"old"}})
	expectError(t, err, file.Path(), "sealed with a cluster.secret_key that this node does not have")
	_, err = state.Open(state.Options{Dir: dir})
	expectError(t, err, file.Path(), "sealed with a cluster.secret_key that this node does not have")

	restarted := open(t, state.Options{Dir: dir, Keys: []secret.String{"new"}})
	expectUsers(t, restarted, map[string]string{"ann": "revoked", "bob": "blocked"})
}

func TestStartWithWrongKeyKeepsTheFile(t *testing.T) {
	dir := t.TempDir()
	right := state.Options{Dir: dir, Keys: []secret.String{"right"}, CanStartAfresh: true}
	leaveFile(t, right)

	afresh := open(t, state.Options{Dir: dir, Keys: []secret.String{"typo"}, CanStartAfresh: true})
	expectUsers(t, afresh, map[string]string{})
	_ = afresh.Close()

	expectUsers(t, open(t, right), map[string]string{"ann": "revoked"})
}

// The spare lacks all changes since it was left, so it must not stand in for the file that the key does not open.
func TestWrongKeyDoesNotSelectAnOlderSpare(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	old := state.Options{Dir: t.TempDir(), Keys: []secret.String{"old"}, Now: func() time.Time { return now }}
	file := open(t, old)
	other := open(t, old) // it is in use, and so keeps the old key
	now = now.Add(time.Second)
	if err := errors.Join(file.UseKeys([]secret.String{"new", "old"}), file.Close(), other.Close()); err != nil {
		t.Fatal(err)
	}

	_, err := state.Open(old)

	expectError(t, err, file.Path(), "sealed with a cluster.secret_key that this node does not have")
	if got := open(t, state.Options{Dir: old.Dir, Keys: []secret.String{"new"}}).Path(); got != file.Path() {
		t.Errorf("the new key opens %s, want %s", got, file.Path())
	}
}

// A rolling update leaves a spare behind. A key that is replaced may have leaked, so it must not open that one either.
func TestKeyRotationResealsTheSpares(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	options := state.Options{Dir: t.TempDir(), Keys: []secret.String{"old"}, Now: func() time.Time { return now }}
	spare := open(t, options)
	file := open(t, options)
	write(t, spare, "ann", "revoked")
	_ = spare.Close()
	now = now.Add(time.Second)

	if err := errors.Join(file.UseKeys([]secret.String{"new", "old"}), file.Close()); err != nil {
		t.Fatal(err)
	}

	options.Keys = []secret.String{"new"}
	if got := open(t, options).Path(); got != file.Path() {
		t.Errorf("the next node takes %s, want the latest file %s", got, file.Path())
	}
	expectUsers(t, open(t, options), map[string]string{"ann": "revoked"})
}

func TestHungWriteIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var delay time.Duration
		slowClock := func() time.Time { // a write reads the clock
			time.Sleep(delay)
			return time.Now()
		}
		file := open(t, state.Options{Dir: t.TempDir(), Now: slowClock})
		delay = 2 * state.WriteTimeout

		go func() { _ = file.Write() }()

		time.Sleep(state.WriteTimeout)
		if err := file.Err(); !errors.Is(err, state.ErrHung) {
			t.Errorf("during the write, got %v, want %v", err, state.ErrHung)
		}
		time.Sleep(delay)
		if err := file.Err(); err != nil {
			t.Errorf("after the write, got %v", err)
		}
	})
}

func TestOnlyNodeDoesNotStartBesideAnother(t *testing.T) {
	options := state.Options{Dir: t.TempDir(), IsOnlyNode: true}
	running := open(t, options)

	_, err := state.Open(options)

	expectError(t, err, "already running, and has locked "+running.Path())
}

func TestFailedStartLeavesTheLatestFileAsItWas(t *testing.T) {
	options := state.Options{Dir: t.TempDir()}
	running := open(t, options)
	write(t, running, "ann", "revoked")

	// One start fails beside the running node, and one after it has ended.
	if err := errors.Join(open(t, options).Abandon(), running.Close(), open(t, options).Abandon()); err != nil {
		t.Fatal(err)
	}

	expectUsers(t, open(t, options), map[string]string{"ann": "revoked"})
}

func TestStartOnANewPortCanFailBeforeTheOldNodeStops(t *testing.T) {
	dir := t.TempDir()
	old := open(t, state.Options{Dir: dir, Gateway: state.Gateway{Address: ":80"}})
	write(t, old, "ann", "revoked")
	moved := state.Options{Dir: dir, Gateway: state.Gateway{Address: ":81"}}

	if err := errors.Join(open(t, moved).Abandon(), old.Close()); err != nil {
		t.Fatal(err)
	}

	expectUsers(t, open(t, moved), map[string]string{"ann": "revoked"})
}

func TestNodesOnOneVolumeHaveTheirOwnFiles(t *testing.T) {
	options := state.Options{Dir: t.TempDir()}

	files := make([]*state.File, 3)
	errs := make([]error, len(files))
	var starting sync.WaitGroup
	for i := range files {
		starting.Go(func() { files[i], errs[i] = state.Open(options) })
	}
	starting.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}

	for i, file := range files {
		write(t, file, "node", fmt.Sprint(i))
	}
	for i, file := range files {
		expectUsers(t, file, map[string]string{"node": fmt.Sprint(i)})
		_ = file.Close()
	}
}

// In a rolling update, the new container starts while the old one has the first file.
func TestNodeTakesTheLatestFileAndReadsTheSpares(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	options := state.Options{Dir: t.TempDir(), Now: func() time.Time { return now }}
	old := open(t, options)
	latest := open(t, options)
	running := open(t, options)
	write(t, old, "node", "old")
	now = now.Add(time.Second)
	write(t, latest, "node", "latest")
	write(t, running, "node", "running")
	_ = old.Close()
	_ = latest.Close()

	file := open(t, options)

	expectUsers(t, file, map[string]string{"node": "latest"})
	var spares []string
	err := file.EachSpare(func(spare *state.File) error {
		spares = append(spares, readAll(t, spare)["node"])
		return nil
	})
	if err != nil || !slices.Equal(spares, []string{"old"}) {
		t.Errorf("got the spares %q, %v, want only the old one", spares, err)
	}
}

func TestWhichGatewayGetsTheState(t *testing.T) {
	existingConfig := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(existingConfig, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	const removedConfig = "/removed/config.yaml"
	staging := map[string]string{"JWT_SECRET": "1"}
	production := map[string]string{"JWT_SECRET": "2"}

	tests := []struct {
		name          string
		first, second state.Gateway
		adopts        state.Adoption
		firstRuns     bool

		wantState bool
	}{
		{
			name:      "a new secret is the same gateway",
			first:     state.Gateway{Config: existingConfig, Address: ":80", Variables: staging},
			second:    state.Gateway{Config: existingConfig, Address: ":80", Variables: production},
			wantState: true,
		},
		{
			name:      "a new port and a new variable are the same gateway",
			first:     state.Gateway{Config: existingConfig, Address: ":80"},
			second:    state.Gateway{Config: existingConfig, Address: ":81", Variables: staging},
			wantState: true,
		},
		{
			name:   "another port with another secret is another gateway",
			first:  state.Gateway{Config: existingConfig, Address: ":80", Variables: staging},
			second: state.Gateway{Config: existingConfig, Address: ":81", Variables: production},
		},
		{
			name:      "another port beside a running node is another gateway",
			first:     state.Gateway{Config: existingConfig, Address: ":80"},
			second:    state.Gateway{Config: existingConfig, Address: ":81"},
			firstRuns: true,
		},
		{
			name:   "another label is another gateway",
			first:  state.Gateway{Config: existingConfig, Label: "shop"},
			second: state.Gateway{Config: existingConfig, Label: "blog"},
			adopts: state.AdoptAny,
		},
		{
			name:   "a user's next project is another gateway",
			first:  state.Gateway{Config: removedConfig},
			second: state.Gateway{Config: existingConfig},
		},
		{
			name:      "a service's file can move",
			first:     state.Gateway{Config: removedConfig},
			second:    state.Gateway{Config: existingConfig},
			adopts:    state.AdoptRemoved,
			wantState: true,
		},
		{
			name:   "a second file in a service's directory is another gateway",
			first:  state.Gateway{Config: existingConfig},
			second: state.Gateway{Config: "/other/config.yaml"},
			adopts: state.AdoptRemoved,
		},
		{
			name:      "a file that names its directory can be copied",
			first:     state.Gateway{Config: existingConfig},
			second:    state.Gateway{Config: "/release-2/config.yaml"},
			adopts:    state.AdoptAny,
			wantState: true,
		},
		{
			name:   "another file with another port is another gateway in any directory",
			first:  state.Gateway{Config: removedConfig, Address: ":80"},
			second: state.Gateway{Config: existingConfig, Address: ":81"},
			adopts: state.AdoptAny,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			dir := t.TempDir()
			first := open(t, state.Options{Dir: dir, Gateway: test.first, Adopts: test.adopts})
			write(t, first, "ann", "revoked")
			if !test.firstRuns {
				_ = first.Close()
			}

			second := open(t, state.Options{Dir: dir, Gateway: test.second, Adopts: test.adopts})

			if hasState := len(readAll(t, second)) > 0; hasState != test.wantState {
				t.Errorf("the second gateway has the state: %t, want %t", hasState, test.wantState)
			}
		})
	}
}

// Damage to a free page changes nothing. Any other damage must be an error, and never an older or a partial state.
func TestDamageIsAnErrorOrHarmless(t *testing.T) {
	options := state.Options{Dir: t.TempDir()}
	file := open(t, options)
	var records []state.Record
	for i := range 200 {
		records = append(records, state.Record{Table: "users", Key: fmt.Sprint("user-", i), Value: []byte("revoked")})
	}
	if err := file.Write(records...); err != nil {
		t.Fatal(err)
	}
	write(t, file, "last", "revoked")
	want := readAll(t, file)
	_ = file.Close()
	intact, err := os.ReadFile(file.Path())
	if err != nil {
		t.Fatal(err)
	}

	damaged := map[string][]byte{
		"empty":     {},
		"text":      []byte("not a database"),
		"all zeros": make([]byte, len(intact)),
	}
	random := rand.New(rand.NewPCG(1, 2))
	for start := 0; start < len(intact); start += os.Getpagesize() {
		damaged[fmt.Sprint("cut at ", start+1)] = intact[:start+1]

		zeroed := slices.Clone(intact)
		clear(zeroed[start : start+os.Getpagesize()])
		damaged[fmt.Sprint("zeros from ", start)] = zeroed

		for _, offset := range []int{start + random.IntN(80), start + random.IntN(os.Getpagesize())} {
			flipped := slices.Clone(intact)
			flipped[offset] ^= 1 << random.IntN(8)
			damaged[fmt.Sprint("a bit at ", offset)] = flipped
		}
	}

	for name, contents := range damaged {
		t.Run(name, func(t *testing.T) {
			// A new file, because bbolt keeps its lock when it panics while opening one.
			if err := errors.Join(os.Remove(file.Path()), os.WriteFile(file.Path(), contents, 0o600)); err != nil {
				t.Fatal(err)
			}

			reopened, err := state.Open(options)
			if err != nil {
				expectError(t, err, file.Path()+" is damaged")
				return
			}
			defer reopened.Close()
			if got := readAll(t, reopened); !maps.Equal(got, want) {
				t.Errorf("got %d records and no error, want %d", len(got), len(want))
			}
		})
	}
}

func TestFileOfALaterFormatIsRefused(t *testing.T) {
	options := state.Options{Dir: t.TempDir()}
	path := leaveFile(t, options)
	db, err := bbolt.Open(path, 0, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(db.Update(state.WriteLaterHeader), db.Close()); err != nil {
		t.Fatal(err)
	}

	_, err = state.Open(options)

	expectError(t, err, path+" is from a later release")
}

func TestWithoutADirectoryWritesFail(t *testing.T) {
	for dir, want := range map[string]string{
		"":                    "there is no state directory",
		os.DevNull + "/state": "cannot write to the state directory /dev/null/state",
	} {
		file := open(t, state.Options{Dir: dir})

		expectUsers(t, file, map[string]string{})
		expectError(t, file.Err(), want)
		expectError(t, file.Write(state.Record{Table: "users", Key: "ann", Value: []byte("revoked")}), want)
	}
}

func TestReadOnlyDirectoryIsStillRead(t *testing.T) {
	options := state.Options{Dir: t.TempDir()}
	leaveFile(t, options)

	// Unlike a file's mode, a link to nowhere also keeps root from creating the lock.
	lock := filepath.Join(options.Dir, "lock")
	if err := errors.Join(os.Remove(lock), os.Symlink("missing/lock", lock)); err != nil {
		t.Fatal(err)
	}

	file := open(t, options)

	expectUsers(t, file, map[string]string{"ann": "revoked"})
	expectError(t, file.Write(), "cannot write to the state directory")
}

func TestWriteToADeletedFileFails(t *testing.T) {
	file := open(t, state.Options{Dir: t.TempDir()})
	if err := os.Remove(file.Path()); err != nil {
		t.Fatal(err)
	}

	err := file.Write(state.Record{Table: "users", Key: "ann", Value: []byte("revoked")})

	expectError(t, err, "was deleted or replaced")
	expectError(t, file.Err(), "was deleted or replaced")
}

func TestFileThatIsCutWhileInUseIsAnError(t *testing.T) {
	file := open(t, state.Options{Dir: t.TempDir()})
	write(t, file, "ann", "revoked")
	if err := os.Truncate(file.Path(), int64(2*os.Getpagesize())); err != nil {
		t.Fatal(err)
	}

	_, readErr := file.Get("users", "ann")
	writeErr := file.Write(state.Record{Table: "users", Key: "bob", Value: []byte("revoked")})

	expectError(t, readErr, "a page is unreadable")
	expectError(t, writeErr, "a page is unreadable")
	expectError(t, file.Write(), "a page is unreadable") // and does not hang
}

// BenchmarkWrite shows that a change costs about the same in a large file as in a small one.
func BenchmarkWrite(b *testing.B) {
	for _, size := range []int{100, 100_000} {
		b.Run(fmt.Sprint(size, " records"), func(b *testing.B) {
			file := open(b, state.Options{Dir: b.TempDir(), Keys: []secret.String{"key"}})
			records := make([]state.Record, size)
			for i := range records {
				records[i] = state.Record{Table: "users", Key: fmt.Sprint(i), Value: make([]byte, 150)}
			}
			if err := file.Write(records...); err != nil {
				b.Fatal(err)
			}

			for i := 0; b.Loop(); i++ {
				write(b, file, fmt.Sprint(i%size), "changed")
			}
		})
	}
}

// A release that derives another name would start without the state of the one before.
func TestNameOfTheSubdirectoryStaysTheSame(t *testing.T) {
	gateway := state.Gateway{Config: "/etc/gateway/config.yaml", Label: "gateway", Address: "0.0.0.0:8080"}

	file := open(t, state.Options{Dir: t.TempDir(), Gateway: gateway})

	if got, want := filepath.Base(file.Dir()), "config-cb04c893a5c1"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

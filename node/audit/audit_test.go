package audit

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"
	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/replicated/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/internal/testutil"
)

func TestEachNodeLogsEachChangeOnce(t *testing.T) {
	t.Parallel()
	now, network := time.Unix(1_700_000_000, 0), replicatedtest.Network{}
	start := func(name string) (*Log, *testutil.Buffer) {
		lines := &testutil.Buffer{}
		return New(network.Add(func() time.Time { return now }), name, zerolog.New(lines).Level(zerolog.ErrorLevel)), lines
	}
	first, firstLines := start("first")
	second, secondLines := start("second")
	const changes = maxEvents + 10
	difference := strings.Repeat("é", maxShown) + "the end"
	for i := range changes {
		first.Record(Change{Who: "ann", Action: "push", Subject: fmt.Sprint(i), New: difference})
		network.Sync()
		now = now.Add(time.Second)
	}
	later, laterLines := start("later")
	network.Sync()
	for _, l := range []*Log{first, second, later} {
		recent := l.Recent()
		if c := recent[0]; len(recent) != maxEvents || c.Subject != fmt.Sprint(changes-1) || c.Through != "first" || len(c.New) > maxShown {
			t.Errorf("%s has %d changes, and the first is %.200v", l.self, len(recent), fmt.Sprint(c))
		}
	}
	for lines, want := range map[*testutil.Buffer]int{firstLines: changes, secondLines: changes, laterLines: 0} {
		if got := lines.Count("changed by an administrator", difference); got != want {
			t.Errorf("got %d lines with the whole difference, want %d", got, want)
		}
	}
}

func TestDiff(t *testing.T) {
	t.Parallel()
	f := func(before, after, wantRemoved, wantAdded string) {
		t.Helper()
		var a, b map[string]any
		if yaml.Unmarshal([]byte(before), &a) != nil || yaml.Unmarshal([]byte(after), &b) != nil {
			t.Fatal("invalid YAML")
		}
		if removed, added := Diff(a, b); removed != wantRemoved || added != wantAdded {
			t.Errorf("got %q and %q, want %q and %q", removed, added, wantRemoved, wantAdded)
		}
	}
	f(`{a: {b: 1, c: 2}}`, `{a: {b: 3, c: 2}}`, "a.b: 1", "a.b: 3")
	f(`{routes: [{path: /b}]}`, `{routes: [{path: /a, stream: false}, {path: /b}]}`, "", "routes[/a].path: /a")
	f(`{routes: [{path: /a, auth: true}, {path: /a, auth: true}]}`, `{routes: [{path: /a, auth: true}, {path: /a}]}`, "routes[/a #2].auth: true", "")
}

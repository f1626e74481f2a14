package quotaid

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"
)

var noon = time.Date(2027, 1, 15, 12, 0, 0, 0, time.UTC)

// onRoute describes an unnamed monthly quota of a route.
func onRoute(path, number, upstream string) Quota {
	q := Quota{DefaultID: path + "|user/quota-month", Per: "month", Setting: path, KeyBy: []string{"user"}}
	q.Traits.Owners.Add(path)
	q.Traits.AddPaths(path)
	q.Traits.Numbers.Add(number)
	q.Traits.Upstreams.Add(upstream)
	return q
}

// load returns the table after a node has loaded these quotas, and the ID of the first one.
func load(t *testing.T, table Table, now time.Time, quotas ...Quota) (_ Table, firstID string) {
	t.Helper()
	assigned, err := table.Assign(nil, quotas, now)
	if err != nil {
		t.Fatal(err)
	}

	if len(assigned) > 0 {
		firstID = assigned[0].ID
	}
	return table.With(assigned, now), firstID
}

func TestQuotaOnAnotherPathNeedsTheSameResource(t *testing.T) {
	inPlan := Quota{DefaultID: "free|user/quota-month", Per: "month", KeyBy: []string{"user"}}
	inPlan.Traits.Owners.Add("plan:free")
	inPlan.Traits.Numbers.Add("5")

	tests := []struct {
		name     string
		after    Quota
		inherits bool
	}{
		{"number and upstream", onRoute("/find", "5", "app"), false},
		{"the number of a plan", inPlan, false},
		{"number and last segment", onRoute("/v2/search/*", "5", "other"), true},
		{"upstream and last segment", onRoute("/v2/search/:id", "9", "app"), true},
		{"only the number", onRoute("/export", "5", "other"), false},
		{"only the upstream", onRoute("/v1/export", "9", "app"), false},
		{"only the last segment", onRoute("/v2/search", "9", "other"), false},
	}
	for _, test := range tests {
		table, oldID := load(t, Table{}, noon, onRoute("/v1/search", "5", "app"))

		_, id := load(t, table, noon, test.after)

		if got := id == oldID; got != test.inherits {
			t.Errorf("%s: got the ID %s, want inherits = %t", test.name, id, test.inherits)
		}
	}
}

func TestMergingTwoCountsIsRefused(t *testing.T) {
	a := onRoute("/a/orders", "5", "app")
	b := onRoute("/b/orders", "5", "app")
	merged := onRoute("/c/orders", "5", "app")
	table, _ := load(t, Table{}, noon, a, b)

	_, err := table.Assign(nil, []Quota{merged}, noon)
	if err == nil || !strings.Contains(err.Error(), "the new quota beside both") {
		t.Fatalf("got the error %v, want one that says how to start at 0", err)
	}

	table, _ = load(t, table, noon, a, b, merged)
	if _, id := load(t, table, noon, merged); id != merged.DefaultID {
		t.Errorf("got the ID %s after the advised edits, want %s", id, merged.DefaultID)
	}
}

// A new node that finds an empty Redis assigns default IDs. The nodes that know of an edit must win.
func TestEarlierAssignmentWinsAMerge(t *testing.T) {
	moved := onRoute("/b/orders", "5", "app")
	informed, want := load(t, Table{}, noon, onRoute("/a/orders", "5", "app"))
	informed, _ = load(t, informed, noon, moved)

	later := noon.Add(time.Hour)
	ignorant, _ := load(t, Table{Revision: 10}, later, moved)

	merged := informed.Merge(ignorant, later)
	if _, id := load(t, merged, later, moved); id != want {
		t.Errorf("got the ID %s, want %s", id, want)
	}
	if reverse := ignorant.Merge(informed, later); !bytes.Equal(merged.Encode(), reverse.Encode()) {
		t.Errorf("the order matters: got %s and %s", merged.Encode(), reverse.Encode())
	}
}

// Another node can start with an outdated file, which lacks a quota that this node is about to edit.
func TestRunningQuotaCanBeEditedAfterAnotherNodeHasRemovedIt(t *testing.T) {
	table, want := load(t, Table{}, noon, onRoute("/a/orders", "5", "app"))
	running := table.Quotas
	table, _ = load(t, table, noon)

	assigned, err := table.Assign(running, []Quota{onRoute("/b/orders", "5", "app")}, noon)
	if err != nil || assigned[0].ID != want {
		t.Errorf("got %+v and %v, want the ID %s", assigned, err, want)
	}
}

func TestRemovedQuotasExpire(t *testing.T) {
	table, _ := load(t, Table{}, noon, onRoute("/a/orders", "5", "app"))
	table, _ = load(t, table, noon, onRoute("/b/orders", "5", "app"))

	table = table.Merge(table, noon.Add(retention+time.Hour))

	if len(table.Quotas) != 1 || table.Quotas[0].Setting != "/b/orders" {
		t.Errorf("got %+v, want only the quota of /b", table.Quotas)
	}
}

// Its counts are still stored. Without its ID, every customer would get the whole credit again.
func TestRemovedLifetimeQuotaIsNeverForgotten(t *testing.T) {
	original := onRoute("/a/orders", "5", "app")
	original.Per = "lifetime"
	moved := onRoute("/b/orders", "5", "app")
	moved.Per = "lifetime"
	table, want := load(t, Table{}, noon, original)
	table, _ = load(t, table, noon, moved)
	table, _ = load(t, table, noon)

	yearsLater := noon.AddDate(10, 0, 0)
	table = table.Merge(table, yearsLater)

	if _, id := load(t, table, yearsLater, moved); id != want {
		t.Errorf("got the ID %s for the restored quota, want %s", id, want)
	}
}

func TestRemovedQuotaIsRememberedAsLongAsItsHistory(t *testing.T) {
	original := onRoute("/a/orders", "5", "app")
	original.HistoryDays = 400
	moved := onRoute("/b/orders", "5", "app")
	moved.HistoryDays = 400
	table, want := load(t, Table{}, noon, original)
	table, _ = load(t, table, noon, moved)
	table, _ = load(t, table, noon)

	yearLater := noon.AddDate(1, 0, 0)
	if _, id := load(t, table.Merge(table, yearLater), yearLater, moved); id != want {
		t.Errorf("got the ID %s for the restored quota, want %s", id, want)
	}
}

func TestDiffPromisesNoEndOfAMixedLifetimeCount(t *testing.T) {
	before := Quota{ID: "name:credits", Name: "credits", Per: "lifetime"}
	after := before
	after.CostFrom = "bytes"
	after.Name = "coins" // needs no warning, because the overrides stay

	got := Diff([]Quota{before}, []Quota{after})

	want := []string{
		"the quota credits gets another cost_from: " +
			"its counts never reset, so they add up both kinds of cost from now on",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got the warnings %q, want %q", got, want)
	}
}

// onPaths describes an unnamed monthly quota of a route with several paths.
func onPaths(paths ...string) Quota {
	q := onRoute(strings.Join(paths, " "), "5", "app")
	q.Traits = Traits{}
	q.Traits.AddPaths(paths...)
	return q
}

func TestResolveBreaksTiesAndWarns(t *testing.T) {
	tests := []struct {
		name          string
		before, after []Quota
		wantOwners    []string // whose default IDs the quotas of after get
		wantWarning   string
	}{
		{
			name:        "split",
			before:      []Quota{onPaths("/a", "/b")},
			after:       []Quota{onPaths("/b"), onPaths("/a")},
			wantOwners:  []string{"/a /b", "/a"},
			wantWarning: "/b and /a could both continue the count of the quota in the old /a /b: the former does",
		},
		{
			name:        "merge",
			before:      []Quota{onPaths("/a"), onPaths("/b")},
			after:       []Quota{onPaths("/a", "/b")},
			wantOwners:  []string{"/a"},
			wantWarning: "the old /a or of the quota in the old /b: it continues the former",
		},
		{
			name:        "the first choice would end a count",
			before:      []Quota{onPaths("/a", "/b"), onPaths("/c", "/d")},
			after:       []Quota{onPaths("/b", "/c"), onPaths("/a", "/e")},
			wantOwners:  []string{"/c /d", "/a /b"},
			wantWarning: "could both continue",
		},
	}
	for _, test := range tests {
		running, _ := Table{}.Resolve(nil, test.before, noon)

		for range 2 { // in both orders
			quotas, warnings := Table{}.Resolve(running, test.after, noon)

			for i, owner := range test.wantOwners {
				if want := owner + "|user/quota-month"; quotas[i].ID != want {
					t.Errorf("%s: quota %d has the ID %s, want %s", test.name, i, quotas[i].ID, want)
				}
			}
			if len(warnings) != 1 || !strings.Contains(warnings[0], test.wantWarning) {
				t.Errorf("%s: got the warnings %q, want %q", test.name, warnings, test.wantWarning)
			}
			slices.Reverse(running)
		}
		if _, err := (Table{}).Assign(running, test.after, noon); err == nil {
			t.Errorf("%s: Assign accepts the edit, want an error", test.name)
		}
	}
}

func TestDiffWarnsOfARouteThatJoinsAnotherCount(t *testing.T) {
	named := func(name string, owners ...string) Quota {
		q := Quota{Name: name, ID: "name:" + name}
		q.Traits.Owners.Add(owners...)
		return q
	}

	got := Diff([]Quota{named("x", "/a", "/b"), named("y", "/c")}, []Quota{named("x", "/a"), named("y", "/b", "/c")})

	if len(got) != 1 || !strings.Contains(got[0], "moves from the quota x to the quota y") {
		t.Errorf("got %q, want one warning about the move", got)
	}
}

// Tables are stored in Redis and on disks, so this text must open in every later release. Never change it.
func TestStoredTableOpens(t *testing.T) {
	const stored = `{"revision":2,"quotas":[{"default_id":"/b|user/quota-month","per":"month",` +
		`"id":"/a|user/quota-month","assigned_at":"2027-01-15T12:00:00Z","generation":1,"setting":"/b",` +
		`"key_by":["user"],"time_zone":"UTC","traits":{"numbers":[2226203566],"upstreams":[3379458255]}}]}`

	table, err := Decode([]byte(stored))
	if err != nil || string(table.Encode()) != stored {
		t.Fatalf("got %s and %v, want the stored text", table.Encode(), err)
	}

	if _, id := load(t, table, noon, onRoute("/b", "5", "app")); id != "/a|user/quota-month" {
		t.Errorf("an edited quota has the ID %s, want the stored one", id)
	}
}

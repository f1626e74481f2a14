package fairmap

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// add adds a key whose group is its first word, and trims the map to size values. Keys that contain "pinned" are
// pinned.
func add(m *Map[string], size int, key string) {
	group, _, _ := strings.Cut(key, " ")
	m.Add(group, key, key)

	worth := func(value string) Worth {
		if strings.Contains(value, "pinned") {
			return Pinned
		}
		return Useful
	}
	m.Trim(size, worth, func(string) {})
}

func has(m *Map[string], key string) bool { return m.Get([]byte(key)) == key }

// Values are evicted from the largest group, so Ann's stays although it is the oldest and is never used.
func TestFloodEvictsOnlyItsOwnGroup(t *testing.T) {
	t.Parallel()
	const size = 100
	m := New[string]()

	add(m, size, "users ann")
	for i := range 5000 {
		add(m, size, fmt.Sprint("flood ", i))
	}

	if !has(m, "users ann") || m.Len() != size {
		t.Errorf("got %d values, with Ann's: %t; want %d and true", m.Len(), has(m, "users ann"), size)
	}
}

// Eviction spares a value that was used since it last looked at it. Use counts as such a use, and Get does not.
func TestOnlyUseProtectsAValue(t *testing.T) {
	t.Parallel()
	const size = 100
	m := New[string]()

	add(m, size, "users used")
	add(m, size, "users read")
	for i := range 5000 {
		add(m, size, fmt.Sprint("users ", i))
		m.Use([]byte("users used"))
		m.Get([]byte("users read"))
	}

	if !has(m, "users used") || has(m, "users read") {
		t.Errorf("got %q, want the value that was used, and not the one that was read", slices.Sorted(m.All()))
	}
}

func TestMapGrowsForPinnedValuesAndShrinksAgain(t *testing.T) {
	t.Parallel()
	const size, pinned = 100, 300
	m := New[string]()

	// Pinned values are never evicted, but the others stay limited: there are never more than size of them.
	for i := range pinned {
		add(m, size, fmt.Sprint("users pinned ", i))
	}
	for i := range 5000 {
		add(m, size, fmt.Sprint("users ", i))
		if m.Len() < pinned || m.Len() > size+pinned {
			t.Fatalf("got %d values, want %d to %d", m.Len(), pinned, size+pinned)
		}
	}

	// Once nothing is pinned, each addition evicts up to two values. So 300 additions remove an excess of up to 300.
	for i := range pinned {
		m.Add("users", fmt.Sprint("later ", i), "")
		m.Trim(size, func(string) Worth { return Useful }, func(string) {})
	}
	if m.Len() != size {
		t.Errorf("got %d values without pins, want %d", m.Len(), size)
	}
}

func TestDeletingTheLargestGroupMakesAnotherOneEvict(t *testing.T) {
	t.Parallel()
	m := New[string]()
	for _, key := range []string{"small 1", "medium 1", "medium 2", "large 1", "large 2", "large 3"} {
		add(m, 10, key) // room for all six
	}

	for key := range m.All() {
		if strings.HasPrefix(key, "large") {
			m.Delete(key)
		}
	}

	// Four values are one too many, and "medium" is now the largest group.
	add(m, 3, "new 1")

	if !has(m, "small 1") || !has(m, "new 1") || m.Len() != 3 {
		t.Errorf("got %q, want one value of each group", slices.Sorted(m.All()))
	}
}

// countingLock counts how often it is released.
type countingLock struct{ releases int }

func (l *countingLock) Lock()   {}
func (l *countingLock) Unlock() { l.releases++ }

// A long iteration must let others use the map, so it releases the lock after every valuesPerLock values.
func TestYieldingReleasesTheLock(t *testing.T) {
	t.Parallel()
	var lock countingLock

	values := slices.Collect(Yielding(&lock, slices.Values(make([]int, 4*valuesPerLock))))

	if len(values) != 4*valuesPerLock || lock.releases != 4 {
		t.Errorf("got %d values and %d releases, want %d and 4", len(values), lock.releases, 4*valuesPerLock)
	}
}

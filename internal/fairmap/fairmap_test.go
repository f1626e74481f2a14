package fairmap

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

type value struct{ Node[*value] }

// add adds a key whose group is its first word, and trims the map to size values. Keys that contain "pinned" are
// pinned.
func add(m *Map[*value], size int, key string) {
	group, _, _ := strings.Cut(key, " ")
	m.Add(group, key, &value{})

	worth := func(v *value) Worth {
		if strings.Contains(v.Key, "pinned") {
			return Pinned
		}
		return Useful
	}
	m.Trim(size, worth, func(*value) {})
}

func has(m *Map[*value], key string) bool { return m.Get([]byte(key)) != nil }

func sortedKeys(m *Map[*value]) (keys []string) {
	for v := range m.All() {
		keys = append(keys, v.Key)
	}
	slices.Sort(keys)
	return keys
}

// Values are evicted from the largest group, so Ann's stays although it is the oldest and is never used.
func TestFloodEvictsOnlyItsOwnGroup(t *testing.T) {
	t.Parallel()
	const size = 100
	m := New[*value]()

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
	m := New[*value]()

	add(m, size, "users used")
	add(m, size, "users read")
	for i := range 5000 {
		add(m, size, fmt.Sprint("users ", i))
		m.Use([]byte("users used"))
		m.Get([]byte("users read"))
	}

	if !has(m, "users used") || has(m, "users read") {
		t.Errorf("got %q, want the value that was used, and not the one that was read", sortedKeys(m))
	}
}

func TestMapGrowsForPinnedValuesAndShrinksAgain(t *testing.T) {
	t.Parallel()
	const size, pinned = 100, 300
	m := New[*value]()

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
		m.Add("users", fmt.Sprint("later ", i), &value{})
		m.Trim(size, func(*value) Worth { return Useful }, func(*value) {})
	}
	if m.Len() != size {
		t.Errorf("got %d values without pins, want %d", m.Len(), size)
	}
}

func TestDeletingTheLargestGroupMakesAnotherOneEvict(t *testing.T) {
	t.Parallel()
	m := New[*value]()
	for _, key := range []string{"small 1", "medium 1", "medium 2", "large 1", "large 2", "large 3"} {
		add(m, 10, key) // room for all six
	}

	for v := range m.All() {
		if strings.HasPrefix(v.Key, "large") {
			m.Delete(v.Key)
		}
	}

	// Four values are one too many, and "medium" is now the largest group.
	add(m, 3, "new 1")

	if !has(m, "small 1") || !has(m, "new 1") || m.Len() != 3 {
		t.Errorf("got %q, want one value of each group", sortedKeys(m))
	}
}

// Other goroutines evict values while a long loop has released its lock. The loop must still reach all that remain.
func TestAllMissesNothingWhileValuesAreDeleted(t *testing.T) {
	t.Parallel()
	const size = 300
	m := New[*value]()
	for i := range size {
		add(m, size, fmt.Sprint("users ", i))
	}

	isSeen := map[string]bool{}
	for v := range m.All() {
		if !has(m, v.Key) {
			t.Errorf("got %q, which was deleted", v.Key)
		}
		isSeen[v.Key] = true

		if other := fmt.Sprint("users ", len(isSeen)*7%size); has(m, other) {
			m.Delete(other)
		}
	}

	for _, key := range sortedKeys(m) {
		if !isSeen[key] {
			t.Errorf("the loop has missed %q", key)
		}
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

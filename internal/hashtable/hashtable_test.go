package hashtable

import (
	"math/rand/v2"
	"testing"
)

type member struct {
	Link[*member]

	key uint64
}

// Random keys are added and deleted. After each step, the table must agree with a Go map about another random key.
func TestTableAgreesWithAMap(t *testing.T) {
	t.Parallel()
	const keys = 2000

	for name, hash := range map[string]func(key uint64) uint64{
		"different hashes": func(key uint64) uint64 { return key * 0x9e3779b97f4a7c15 >> 17 },
		"many collisions":  func(key uint64) uint64 { return key % 37 },
	} {
		t.Run(name, func(t *testing.T) {
			random := rand.New(rand.NewPCG(1, 2))
			table := New(func(m *member) uint64 { return hash(m.key) })
			want := map[uint64]*member{}

			for step := range 20 * keys {
				key := random.Uint64N(keys)
				if m, exists := want[key]; exists {
					table.Delete(m)
					delete(want, key)
				} else {
					want[key] = &member{key: key}
					table.Add(want[key])
				}

				key = random.Uint64N(keys)
				got := table.Find(hash(key), func(m *member) bool { return m.key == key })
				if got != want[key] || table.Len() != len(want) {
					t.Fatalf("step %d, key %d: got %v of %d members, want %v of %d",
						step, key, got, table.Len(), want[key], len(want))
				}
			}
		})
	}
}

package footprint

import (
	"reflect"
	"testing"
)

type pair struct {
	isSet      bool
	key, value []byte
}

type message struct {
	next    *message
	numbers []uint32
	first   pair
	pairs   []pair
}

// A reused value keeps the whole capacity of its slices, and what the elements beyond their length refer to.
func TestCapacityIsMeasured(t *testing.T) {
	t.Parallel()
	sizeOf := Func[message]()
	pairSize := int(reflect.TypeFor[pair]().Size())
	used := []pair{{isSet: true, key: make([]byte, 10)}, {value: make([]byte, 1000)}}

	f := func(name string, value message, wantBytes int) {
		t.Helper()
		if got := sizeOf(&value); got != wantBytes {
			t.Errorf("%s: got %d bytes, want %d", name, got, wantBytes)
		}
	}

	f("empty", message{}, 0)
	f("large elements", message{numbers: make([]uint32, 1, 5)}, 5*4) // a capacity of 5, and 4 bytes each
	f("a nested struct", message{first: pair{value: make([]byte, 0, 7)}}, 7)
	// The two pairs of used, and their key and value.
	f("a truncated slice", message{pairs: used[:0]}, 2*pairSize+10+1000)
	f("an ignored pointer", message{next: &message{pairs: used}}, 0)
}

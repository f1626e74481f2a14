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

func TestCapacityIsMeasured(t *testing.T) {
	t.Parallel()
	sizeOf := Func[message]()
	pairSize := int(reflect.TypeFor[pair]().Size())
	used := []pair{{isSet: true, key: make([]byte, 10)}, {value: make([]byte, 1000)}}

	for name, c := range map[string]struct {
		value message
		want  int
	}{
		"empty":              {message{}, 0},
		"large elements":     {message{numbers: make([]uint32, 1, 5)}, 20},
		"a nested struct":    {message{first: pair{value: make([]byte, 0, 7)}}, 7},
		"a truncated slice":  {message{pairs: used[:0]}, 2*pairSize + 1010},
		"an ignored pointer": {message{next: &message{pairs: used}}, 0},
	} {
		if got := sizeOf(&c.value); got != c.want {
			t.Errorf("%s: got %d bytes, want %d", name, got, c.want)
		}
	}
}

package buffers

import "testing"

func TestBuffersAreLimited(t *testing.T) {
	t.Parallel()
	b := Pool{Size: 8, Max: 2}
	for range 2 {
		first := b.Get()
		second := b.Get()
		third := b.Get()
		if first == nil || second == nil || first == second || len(*first) != 8 || third != nil {
			t.Fatalf("got %v, %v and %v, want two buffers of 8 bytes", first, second, third)
		}
		b.Put(first)
		b.Put(second)
	}
}

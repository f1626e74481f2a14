package buffers

import "testing"

func TestBuffersAreLimited(t *testing.T) {
	t.Parallel()
	pool := Pool{Size: 8, Max: 2}

	// The second round shows that Put makes room again.
	for range 2 {
		first := pool.Get()
		second := pool.Get()
		if first == nil || second == nil || first == second {
			t.Fatalf("got %v and %v, want two different buffers", first, second)
		}
		if len(*first) != 8 {
			t.Errorf("got a buffer of %d bytes, want 8", len(*first))
		}
		if third := pool.Get(); third != nil {
			t.Fatalf("got a third buffer %v, want nil", third)
		}

		pool.Put(first)
		pool.Put(second)
	}
}

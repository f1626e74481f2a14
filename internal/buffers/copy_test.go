package buffers

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
)

// parts is a reader that limits each Read to the next of its sizes. It records the buffer sizes.
type parts struct {
	sizes   []int
	buffers []int // in KiB
}

func (p *parts) Read(b []byte) (int, error) {
	if len(p.sizes) == 0 {
		return 0, io.EOF
	}
	n := min(p.sizes[0], len(b))
	p.sizes = p.sizes[1:]
	p.buffers = append(p.buffers, len(b)>>10)
	return n, nil
}

// The buffers have 2, 16 and 64 KiB. Copy starts with the smallest. After each read, it takes the smallest that this
// read would fill less than half. The tests of Copy are not parallel, because they share its buffers.
func TestCopyHasALargeBufferOnlyForLargeParts(t *testing.T) {
	type testCase struct {
		sizes   []int // the most bytes that each Read returns
		wantKiB []int // the size of the buffer for each Read
	}
	f := func(name string, test testCase) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			src := &parts{sizes: test.sizes}
			if _, err := Copy(io.Discard, src); err != nil || !slices.Equal(src.buffers, test.wantKiB) {
				t.Errorf("parts of %v bytes: got buffers of %v KiB and %v, want %v",
					test.sizes, src.buffers, err, test.wantKiB)
			}
		})
	}

	const event, much = 100, 1 << 20 // bytes
	f("small parts", testCase{sizes: []int{event, event}, wantKiB: []int{2, 2}})
	f("large parts", testCase{sizes: []int{much, much, much, much}, wantKiB: []int{2, 16, 64, 64}})
	// 4000 bytes are more than half of 2 KiB, but less than half of 16.
	f("large then small", testCase{sizes: []int{much, much, 4000, event, event}, wantKiB: []int{2, 16, 64, 16, 2}})

	// While other copies hold all large buffers, the medium one has to do.
	for range largeCopyBuffers.Max {
		defer largeCopyBuffers.Put(largeCopyBuffers.Get())
	}
	f("pool exhausted", testCase{sizes: []int{much, much, much}, wantKiB: []int{2, 16, 16}})
}

func TestCopyReportsItsEndAndReturnsItsBuffer(t *testing.T) {
	text := strings.Repeat("0123456789", 20_000) // 200 kB, so that Copy gets to a large buffer
	failure := errors.New("failure")

	type testCase struct {
		dst       io.Writer
		src       io.Reader
		wantBytes int
		wantErr   error
	}
	f := func(name string, test testCase) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			if got, err := Copy(test.dst, test.src); int(got) != test.wantBytes || !errors.Is(err, test.wantErr) {
				t.Errorf("%s: got %d and %v, want %d and %v", name, got, err, test.wantBytes, test.wantErr)
			}

			if copied, ok := test.dst.(*bytes.Buffer); ok && copied.String() != text {
				t.Error("the copy differs")
			}
			if inUse := largeCopyBuffers.inUse.Load(); inUse != 0 {
				t.Errorf("%s: %d buffers are still in use", name, inUse)
			}
		})
	}

	f("the last part comes with the end", testCase{
		dst:       &bytes.Buffer{},
		src:       iotest.DataErrReader(strings.NewReader(text)),
		wantBytes: len(text),
	})
	f("reading fails", testCase{
		dst:       io.Discard,
		src:       io.MultiReader(strings.NewReader(text), iotest.ErrReader(failure)),
		wantBytes: len(text),
		wantErr:   failure,
	})

	// The receiver fails after 10,000 bytes.
	r, w := io.Pipe()
	defer w.Close()
	go func() {
		_, _ = io.CopyN(io.Discard, r, 10_000)
		r.CloseWithError(failure)
	}()
	f("writing fails", testCase{dst: w, src: strings.NewReader(text), wantBytes: 10_000, wantErr: failure})
}

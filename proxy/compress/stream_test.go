package compress

import (
	"fmt"
	"testing"
)

// The numbers from 1 to 3000 repeat no long string, but have few different characters. Both encoders must save a third
// even so, which takes more than a search for repetitions.
func TestTextWithoutRepetitionsIsCompressed(t *testing.T) {
	var text []byte
	for i := 1; i <= 3000; i++ {
		text = fmt.Appendln(text, i)
	}
	for coding, newEncoder := range map[string]func() any{"gzip": newGzipEncoder, "zstd": newZstdEncoder} {
		t.Run(coding, func(t *testing.T) {
			const isLast = true
			e := newEncoder().(*encoder)
			e.write(text, isLast)

			if got, limit := e.out.Len(), len(text)*2/3; got > limit {
				t.Errorf("%s: %d bytes became %d, want at most %d", coding, len(text), got, limit)
			}
		})
	}
}

package compress

import (
	"fmt"
	"testing"
)

func TestTextWithoutRepetitionsIsCompressed(t *testing.T) {
	var text []byte
	for i := 1; i <= 3000; i++ {
		text = fmt.Appendln(text, i)
	}
	for coding, newEncoder := range map[string]func() any{"gzip": newGzipEncoder, "zstd": newZstdEncoder} {
		t.Run(coding, func(t *testing.T) {
			e := newEncoder().(*encoder)
			e.write(text, true)
			if got, limit := e.out.Len(), len(text)*2/3; got > limit {
				t.Errorf("%s: %d bytes became %d, want at most %d", coding, len(text), got, limit)
			}
		})
	}
}

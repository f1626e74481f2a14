package transport

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// fasthttp indexes the names in Trailer while it parses a header, which takes 2 MiB for 40,000 of them.
func TestLongTrailerListIsRejectedBeforeItIsParsed(t *testing.T) {
	t.Parallel()
	names := strings.Repeat("abc,", 300) // more than maxListedNames, which is 256

	f := func(name, fields string, want error) {
		t.Helper()
		text := "HTTP/1.1 200 OK\r\n" + fields + "\r\n\r\n"

		// An upstream chooses where its packets end, so deliver each byte alone.
		_, err := io.ReadAll(&headerReader{source: iotest.OneByteReader(strings.NewReader(text))})

		if !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", name, err, want)
		}
	}
	f("one line", "tRAILER: "+names, header.ErrResponseTooLarge)
	f("a folded line", "Trailer: a\r\n "+names, header.ErrResponseTooLarge)
	// The reader counts commas, of which these lines have 400.
	f("many lines", strings.Repeat("Trailer: a,b,c\r\n", 200)+"Server: a", header.ErrResponseTooLarge)
	f("cache tags after a short list", "Trailer: a,b\r\nCache-Tag: "+names, nil) // only Trailer counts
}

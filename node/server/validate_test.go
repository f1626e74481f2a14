package server

import (
	"bufio"
	"net/http"
	"strings"
	"testing"
)

// No header that the server accepts may be, for net/http, a chunked one with a Content-Length. That would allow request
// smuggling.
func FuzzValidateHeaderLines(f *testing.F) {
	// A valid header, one with both framings, a folded line, and a line that ends without CR.
	f.Add("Host: a\r\nContent-Length: 1\r\n\r\n")
	f.Add("Host: a\r\nTransfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n")
	f.Add("A: b\r\n c\r\n\r\n")
	f.Add("A: b\n\r\n")

	f.Fuzz(func(t *testing.T, raw string) {
		if validateHeaderLines([]byte(raw)) != nil {
			return
		}
		req, err := http.ReadRequest(bufio.NewReader(strings.NewReader("GET / HTTP/1.1\r\n" + raw)))
		if err != nil {
			return // net/http rejects it as well
		}

		if len(req.TransferEncoding) > 0 && strings.Contains(strings.ToLower(raw), "\ncontent-length:") {
			t.Errorf("%q has both Content-Length and Transfer-Encoding", raw)
		}
	})
}

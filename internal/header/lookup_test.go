package header

import (
	"bufio"
	"io/fs"
	"net/textproto"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"
)

func TestLookupsFindEverySpellingOfAName(t *testing.T) {
	t.Parallel()

	const request = "GET / HTTP/1.1\r\nHost: a\r\nx-tag:\r\nX-TAG: b\r\naccePT: c\r\n\r\n"
	var h fasthttp.RequestHeader
	if err := h.Read(bufio.NewReader(strings.NewReader(request))); err != nil {
		t.Fatal(err)
	}

	if got := Get(&h, "Accept"); string(got) != "c" {
		t.Errorf("Accept is %q, want c", got)
	}
	if got := Values(&h, "X-Tag"); len(got) != 2 || string(got[1]) != "b" {
		t.Errorf("X-Tag is %q, want an empty value and b", got)
	}
	if got := h.Peek("accept"); string(got) != "c" {
		t.Errorf("after Values, Peek returns %q, want c", got)
	}
}

// A lookup with any other name finds nothing, so a check of that header would silently pass.
func TestAllLookupsHaveCanonicalNames(t *testing.T) {
	t.Parallel()

	lookup := regexp.MustCompile(`header\.(?:Get|OfResponse|Values)\([^,()]+, ([^,()]+)\)`)
	found := 0

	checkFile := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" {
			return err
		}

		source, err := os.ReadFile(path)
		for _, call := range lookup.FindAllStringSubmatch(string(source), -1) {
			found++

			name, isLiteral := strings.CutPrefix(call[1], `"`)
			name = strings.TrimSuffix(name, `"`)
			if !isLiteral || name != textproto.CanonicalMIMEHeaderKey(name) {
				t.Errorf("%s: %s needs a literal name in canonical form", path, call[0])
			}
		}
		return err
	}

	// Only the folders with source code, because other tests create and delete files beside them.
	for _, folder := range []string{"auth", "cluster", "cmd", "internal", "limiter", "node", "proxy", "telemetry"} {
		if err := filepath.WalkDir(filepath.Join("../..", folder), checkFile); err != nil {
			t.Error(err)
		}
	}
	if found == 0 {
		t.Error("found no lookups")
	}
}

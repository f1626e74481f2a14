package pipeline

import (
	"bufio"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"
)

// It is not parallel, because allocations are counted for the whole process.
func TestReadingCredentialsDoesNotAllocate(t *testing.T) {
	pipeline, _ := newTestPipeline(t, `
jwt: {secret: a-secret-that-only-the-tests-use-0123456}
jwt_cookie: session
jwt_query: access_token
routes: [{path: /, auth_required: true, respond: {}}]`)

	route := pipeline.Snapshot().Routes[0]
	header := &fasthttp.RequestHeader{}
	raw := "GET / HTTP/1.1\r\n" +
		"Host: a\r\n" +
		"Authorization: Bearer x.y.z\r\n" +
		"X-API-Key: the-key\r\n" +
		"Cookie: a=b; session=token\r\n" +
		"Accept: */*\r\n" +
		"\r\n"
	if err := header.Read(bufio.NewReader(strings.NewReader(raw))); err != nil {
		t.Fatal(err)
	}

	var reader credentials
	reader.begin(header, pipeline.Snapshot(), "")

	// The measurement means something only if read finds all three.
	got, err := reader.read(route)
	hasAll := string(got.Authorization) == "Bearer x.y.z" &&
		string(got.APIKey) == "the-key" &&
		string(got.Cookie) == "token"
	if err != nil || !hasAll {
		t.Fatalf("got %q, %q, %q and %v, want all three credentials", got.Authorization, got.APIKey, got.Cookie, err)
	}

	readAll := func() {
		reader.begin(header, pipeline.Snapshot(), "?a=1&b=2")
		_, _ = reader.read(route)
	}
	if n := testing.AllocsPerRun(100, readAll); n > 0 {
		t.Errorf("got %g allocations, want none", n)
	}
}

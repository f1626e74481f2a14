package credentials

import (
	"bufio"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

// It is not parallel, because allocations are counted for the whole process.
func TestReadingCredentialsDoesNotAllocate(t *testing.T) {
	snapshot := &routes.Snapshot{Settings: &routes.Settings{
		APIKeyAuth: config.Default().APIKeyAuth,
		JWTCookie:  "session",
		JWTQuery:   "access_token",
	}}
	route := &routes.Route{Config: &config.Route{AuthRequired: true}}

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

	var reader Set
	reader.Begin(header, snapshot, "")

	// The measurement means something only if Read finds all three.
	got, err := reader.Read(route)
	hasAll := string(got.Authorization) == "Bearer x.y.z" &&
		string(got.APIKey) == "the-key" &&
		string(got.Cookie) == "token"
	if err != nil || !hasAll {
		t.Fatalf("got %q, %q, %q and %v, want all three credentials", got.Authorization, got.APIKey, got.Cookie, err)
	}

	readAll := func() {
		reader.Begin(header, snapshot, "?a=1&b=2")
		_, _ = reader.Read(route)
	}
	if n := testing.AllocsPerRun(100, readAll); n > 0 {
		t.Errorf("got %g allocations, want none", n)
	}
}

package router

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// hostWithPort is a request whose only value is its host.
type hostWithPort string

func (h hostWithPort) Value(reqvalue.Name) string { return string(h) }

// The client has asked for shop:8080. {host} includes that port, unless the template continues the host or has a port.
func TestTextAfterHostReplacesThePort(t *testing.T) {
	t.Parallel()
	for template, want := range map[string]string{
		"https://{host}/a":             "https://shop:8080/a",
		"https://www.{host}/a":         "https://www.shop:8080/a",
		"https://{host}:8443/a":        "https://shop:8443/a",
		"https://{host}.cdn.example/a": "https://shop.cdn.example/a",
	} {
		t.Run(testutil.CaseName(template), func(t *testing.T) {
			r, err := NewRedirect("/old", template)
			if err != nil {
				t.Fatal(err)
			}
			if got := r.Location("", "/old", "", hostWithPort("shop:8080")); got != want {
				t.Errorf("%s leads to %s, want %s", template, got, want)
			}
		})
	}
}

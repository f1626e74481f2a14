package header

import (
	"bufio"
	"os"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestClassOf(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]Class{
		"X-Real-IP":               Forwarding,
		"x_real.ip":               Forwarding,
		"X-Forwarded-Anything":    URLOverride,
		"CDN-Cache-Control":       Freshness,
		"X-Real-IP2":              0,
		"Accept":                  0,
		"":                        0,
		strings.Repeat("x", 1000): 0,
	} {
		t.Run(testutil.CaseName(name), func(t *testing.T) {
			if got := ClassOf(name); got != want {
				t.Errorf("%.20s: got %b, want %b", name, got, want)
			}
		})
	}

	for name, class := range table {
		if ClassOf(name) != class || (class.Has(Credential) && !IsCredential(name)) {
			t.Errorf("%s cannot be found, or is not recognized as a credential", name)
		}
	}
}

func TestIsCredential(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]bool{
		"X-Auth":            true,
		"Private-Token":     true,
		"X-Signature":       true,
		"apikey":            true,
		"REMOTE_USER":       true,
		"Sec-Fetch-User":    false,
		"Sec-WebSocket-Key": false,
		"User-Agent":        false,
	} {
		t.Run(name, func(t *testing.T) {
			if got := IsCredential(name); got != want {
				t.Errorf("%s: got %t, want %t", name, got, want)
			}
		})
	}
}

func TestFieldsLeavesCookiesAsTheyAre(t *testing.T) {
	t.Parallel()
	const request = "GET / HTTP/1.1\r\nHost: a\r\nCookie: a={\"b\":1}\r\nX: 1\r\nCookie: c\r\n\r\n"
	var h, copied fasthttp.RequestHeader
	if err := h.Read(bufio.NewReader(strings.NewReader(request))); err != nil {
		t.Fatal(err)
	}

	Copy(&copied, &h, func([]byte, Class) bool { return false })
	for _, h := range []*fasthttp.RequestHeader{&h, &copied} {
		if got := string(Cookies(h)); got != `a={"b":1}; c` || string(h.Peek("X")) != "1" {
			t.Errorf("got %s", h)
		}
	}
}

func TestFieldsDoesNotParseCookies(t *testing.T) {
	const cookies = 1000
	var h fasthttp.RequestHeader
	Add(&h, cookieName, []byte(strings.Repeat("a=b; ", cookies)))
	allocations := testing.AllocsPerRun(1, func() {
		runtime.GC() // two collections empty fasthttp's pools, which would hide the allocations
		runtime.GC()
		for range Fields(&h) {
			continue
		}
	})
	if allocations >= cookies {
		t.Errorf("got %.0f allocations for %d cookies", allocations, cookies)
	}
}

// The gateway accepts these headers from a trusted proxy, so our load balancers must strip them from client requests.
func TestLoadBalancersRemoveURLOverrides(t *testing.T) {
	t.Parallel()
	read := func(path string) string {
		text, err := os.ReadFile("../../" + path)
		if err != nil {
			t.Fatal(err)
		}
		return strings.ToLower(string(text))
	}

	_, answer, _ := strings.Cut(read("docs/faq.md"), "## what do i set behind cloudflare")
	_, list, _ := strings.Cut(answer, "remove: [")
	list, _, _ = strings.Cut(list, "]")
	removed := strings.Fields(strings.ReplaceAll(list, ",", " "))

	// Each of these files sets the headers in one block, beside the first directive for Host.
	nginxFiles := []struct{ path, module string }{
		{path: "deploy/nginx/request-headers.inc", module: "proxy"},
		{path: "deploy/nginx/request-headers.inc", module: "grpc"},
		{path: "docs/operate/load-balancer.md", module: "proxy"},
	}

	for name, class := range table {
		if !class.Has(URLOverride) {
			continue
		}
		if MatchesOneOf([]byte(name), removed) == class.Has(Forwarding) {
			t.Errorf("%s: docs/faq.md must remove exactly the URL overrides that the gateway does not set itself", name)
		}

		for _, file := range nginxFiles {
			_, location, _ := strings.Cut(read(file.path), file.module+"_set_header host ")
			location, _, _ = strings.Cut(location, "}")
			location = strings.Replace(location, "include /etc/nginx/conf.d/remove-headers.inc;",
				read("deploy/nginx/remove-headers.inc"), 1)
			if line := file.module + "_set_header " + name + " "; strings.Count(location, line) != 1 {
				t.Errorf("%s, with the file that it includes, must have one line %s", file.path, line)
			}
		}

		for _, path := range []string{"deploy/machines/haproxy.cfg", "docs/operate/load-balancer.md"} {
			var patterns []string
			for _, rule := range regexp.MustCompile(`del-header (\S+) -m reg`).FindAllStringSubmatch(read(path), -1) {
				patterns = append(patterns, rule[1])
			}
			if len(patterns) == 0 || !regexp.MustCompile(strings.Join(patterns, "|")).MatchString(name) {
				t.Errorf("HAProxy in %s does not remove %s", path, name)
			}
		}
	}
}

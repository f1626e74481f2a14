package admin

import (
	"io/fs"
	"net/http"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The pages follow their Content-Security-Policy and work behind a proxy with a path prefix. All files
// that they load can be read without a token.
func TestPages(t *testing.T) {
	t.Parallel()
	reference := regexp.MustCompile(`(?:href|src|action)="([^"]*)"`)
	imported := regexp.MustCompile(`from "\./([^"]*)"`)
	d := start(t, adminToken)
	there := func(from, file string) {
		t.Helper()
		if resp := d.send("GET "+pagePath+file, ""); resp.Code != 200 || resp.Header.Get("Content-Type") != contentTypes[path.Ext(file)] {
			t.Errorf("%s loads %s, which returns %d %q", from, file, resp.Code, resp.Header.Get("Content-Type"))
		}
	}
	files, err := fs.Glob(pageFiles, "page/*")
	if err != nil || len(files) < 8 {
		t.Fatalf("only %v: %v", files, err)
	}
	for _, name := range files {
		text := string(readPage(path.Base(name)))
		for _, m := range imported.FindAllStringSubmatch(text, -1) {
			there(name, m[1])
		}
		if path.Ext(name) != ".html" {
			continue
		}
		for _, forbidden := range []string{"<style", "style=", "<script>", "javascript:", " onclick", " onload"} {
			if strings.Contains(text, forbidden) {
				t.Errorf("%s holds %s", name, forbidden)
			}
		}
		for _, m := range reference.FindAllStringSubmatch(text, -1) {
			if strings.HasPrefix(m[1], "/") || strings.Contains(m[1], ":") {
				t.Errorf("%s refers to %q, which is not relative", name, m[1])
			}
			if file, ok := strings.CutPrefix(m[1], "page/"); ok {
				there(name, file)
			}
		}
	}
	for _, hidden := range []string{"page.html", "login.html", "nothing.js", "..%2Fauth.go", ""} {
		if resp := d.send("GET "+pagePath+hidden, ""); resp.Code == 200 && resp.Header.Get("Content-Type") == contentTypes[".html"] {
			t.Errorf("%s%s is a file of the page: %d", pagePath, hidden, resp.Code)
		}
	}
}

func TestPageRequiresTheToken(t *testing.T) {
	t.Parallel()
	f := func(s *testPort, want int, contains string) {
		t.Helper()
		t.Run(testutil.CaseName(contains), func(t *testing.T) {
			t.Helper()
			resp := s.send("GET /", "")
			if resp.Code != want || !strings.Contains(resp.Body, contains) {
				t.Errorf("%d %.80q, want %d with %q", resp.Code, resp.Body, want, contains)
			}
		})
	}
	f(start(t, ""), 200, "<h1>Gateway cluster</h1>")
	f(start(t, adminToken), 401, "admin token required")
	if resp := start(t, adminToken).send("GET /events", ""); resp.Code != http.StatusUnauthorized {
		t.Errorf("events without a token: %d", resp.Code)
	}
}

func TestViewerGetsNoSettingsOfRoutes(t *testing.T) {
	t.Parallel()
	access := team()
	s := startWith(t, Options{
		Access: func() *config.AdminAccess { return access },
		RouteDetail: func(_ int, withSettings bool) (status.RouteDetail, bool) {
			return status.RouteDetail{Settings: withSettings}, true
		},
	})
	for role, want := range map[string]string{"viewer": `"settings": false`, "operator": `"settings": true`} {
		t.Run(role, func(t *testing.T) {
			if got := s.send("GET /routes/0", "", "Authorization: Bearer "+role).Body; !strings.Contains(got, want) {
				t.Errorf("%s gets the settings: %q, want %q", role, got, want)
			}
		})
	}
}

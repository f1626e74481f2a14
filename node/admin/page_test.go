package admin

import (
	"io/fs"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/admin/status"
)

// The pages follow their Content-Security-Policy and work behind a proxy with a path prefix. All files
// that they load can be read without a token.
func TestPagesAreSelfContained(t *testing.T) {
	t.Parallel()
	reference := regexp.MustCompile(`(?:href|src|action)="([^"]*)"`)
	imported := regexp.MustCompile(`from "\./([^"]*)"`)
	port := start(t, adminToken)
	expectFile := func(from, file string) {
		t.Helper()
		resp := port.send("GET "+pagePath+file, "")
		if got := resp.Header.Get("Content-Type"); resp.Code != 200 || got != contentTypes[path.Ext(file)] {
			t.Errorf("%s loads %s, which returns %d %q", from, file, resp.Code, got)
		}
	}

	files, err := fs.Glob(pageFiles, "page/*")
	if err != nil || len(files) < 8 { // a rough minimum, so that the loop below is not empty
		t.Fatalf("got %v and %v, want at least 8 files", files, err)
	}

	for _, name := range files {
		text := string(readPage(path.Base(name)))
		for _, match := range imported.FindAllStringSubmatch(text, -1) {
			expectFile(name, match[1])
		}
		if path.Ext(name) != ".html" {
			continue
		}

		// The policy forbids inline styles and scripts.
		for _, forbidden := range []string{"<style", "style=", "<script>", "javascript:", " onclick", " onload"} {
			if strings.Contains(text, forbidden) {
				t.Errorf("%s holds %s", name, forbidden)
			}
		}

		// An absolute URL would miss the path prefix of a proxy, or load from another site.
		for _, match := range reference.FindAllStringSubmatch(text, -1) {
			if strings.HasPrefix(match[1], "/") || strings.Contains(match[1], ":") {
				t.Errorf("%s refers to %q, which is not relative", name, match[1])
			}
			if file, ok := strings.CutPrefix(match[1], "page/"); ok {
				expectFile(name, file)
			}
		}
	}

	// The HTML pages are not among the files that anybody can read. An unknown, escaping or empty name finds nothing
	// either.
	for _, hidden := range []string{"page.html", "login.html", "nothing.js", "..%2Fauth.go", ""} {
		if resp := port.send("GET "+pagePath+hidden, ""); resp.Code != 404 {
			t.Errorf("%s%s: got status %d, want 404", pagePath, hidden, resp.Code)
		}
	}
}

func TestPageRequiresTheToken(t *testing.T) {
	t.Parallel()
	open := start(t, noToken)
	open.check(exchange{request: "GET /", wantStatus: 200, wantText: "<h1>Gateway cluster</h1>"})

	locked := start(t, adminToken)
	locked.check(exchange{request: "GET /", wantStatus: 401, wantText: "admin token required"})
	locked.check(exchange{request: "GET /events", wantStatus: 401})
}

// The settings of a route can have tokens in their URLs, so they need the same role as GET /config.
func TestViewerGetsNoSettingsOfRoutes(t *testing.T) {
	t.Parallel()
	port := startWith(t, Options{
		Access: withTeam(),

		// In place of the settings, the response says whether the port has asked for them.
		RouteDetail: func(_ int, withSettings bool) (status.RouteDetail, bool) {
			return status.RouteDetail{Settings: withSettings}, true
		},
	})

	for role, want := range map[string]string{"viewer": `"settings": false`, "operator": `"settings": true`} {
		t.Run(role, func(t *testing.T) {
			if got := port.send("GET /routes/0", "", bearer(role)).Body; !strings.Contains(got, want) {
				t.Errorf("%s gets the settings: %q, want %q", role, got, want)
			}
		})
	}
}

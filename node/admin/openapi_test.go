package admin

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// TestEveryRouteWithEveryRole compares neededRoles with the routes. TestResponsesMatchTheDocument checks requests and
// responses.
func TestEveryEndpointIsInTheOpenAPIDocument(t *testing.T) {
	t.Parallel()
	const file = "openapi.yaml"
	read := func(name string) string {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	var doc struct{ Paths map[string]map[string]any }
	if err := yaml.Unmarshal([]byte(read(file)), &doc); err != nil {
		t.Fatal(err)
	}
	roles := map[string]any{}
	for path, item := range doc.Paths {
		for method, value := range item {
			if operation, ok := value.(map[string]any); ok {
				roles[strings.ToUpper(method)+" "+path] = operation["x-role"]
			}
		}
	}
	notAPI := regexp.MustCompile(` /(|login|logout|metrics|page/.*|debug/pprof/.*)$`)
	for route, needed := range neededRoles {
		role := string(needed)
		pattern := regexp.MustCompile(`:(\w+)`).ReplaceAllString(route, "{$1}")
		if roles[pattern] != role && !notAPI.MatchString(pattern) {
			t.Errorf("%s must have %s with x-role: %s, got %v", file, pattern, role, roles[pattern])
		}
		delete(roles, pattern)
	}
	for pattern := range roles {
		t.Errorf("%s has %s, which has no handler", file, pattern)
	}

	sources, _ := filepath.Glob("*.go")
	readsParameter := regexp.MustCompile(`c\.Query\("(\w+)"`)
	for _, source := range sources {
		for _, match := range readsParameter.FindAllStringSubmatch(read(source), -1) {
			if !regexp.MustCompile(`name: ` + match[1] + `,?\s+in: query`).MatchString(read(file)) {
				t.Errorf("%s lacks the query parameter %s, which %s reads", file, match[1], source)
			}
		}
	}
}

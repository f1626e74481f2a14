package admin

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// The test searches the source of this package for calls such as c.Query("limit"), and openapi.yaml for their names.
// TestEveryRouteWithEveryRole compares the document's endpoints with the routes. TestResponsesMatchTheDocument checks
// requests and responses.
func TestEveryQueryParameterIsInTheOpenAPIDocument(t *testing.T) {
	t.Parallel()
	const file = "openapi.yaml"
	read := func(name string) string {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}

	sources, _ := filepath.Glob("*.go")
	readsParameter := regexp.MustCompile(`\w\.Query\("(\w+)"`)
	found := 0
	for _, source := range sources {
		for _, match := range readsParameter.FindAllStringSubmatch(read(source), -1) {
			found++
			if !regexp.MustCompile(`name: ` + match[1] + `,?\s+in: query`).MatchString(read(file)) {
				t.Errorf("%s lacks the query parameter %s, which %s reads", file, match[1], source)
			}
		}
	}
	if found == 0 {
		t.Error("found no code that reads a query parameter")
	}
}

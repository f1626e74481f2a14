package docs

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var (
	mdLink   = regexp.MustCompile(`\]\(([^()\s]+)\)`)
	mdCode   = regexp.MustCompile("`[^`\n]*`")
	mdFences = regexp.MustCompile("(?ms)^```.*?^```[^\n]*$")
	mdHead   = regexp.MustCompile(`(?m)^#{1,6} +(.+)$`)
)

// pages returns the text of every Markdown file. The keys are paths from the root of the repository.
func pages(t *testing.T) map[string]string {
	t.Helper()
	return files(t, ".md")
}

// files is like pages, for the files whose names end with suffix.
func files(t *testing.T, suffix string) map[string]string {
	t.Helper()
	out := map[string]string{}
	err := filepath.WalkDir(harness.Path("."), func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains([]string{".git", "bin", "dist", "node_modules"}, d.Name()):
			return filepath.SkipDir
		case !strings.HasSuffix(path, suffix):
			return nil
		}
		text, err := os.ReadFile(path)
		out[filepath.ToSlash(testutil.Must(filepath.Rel(harness.Path("."), path)))] = string(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(out) < 3 {
		t.Fatalf("found only %d files named *%s", len(out), suffix)
	}
	return out
}

// anchors returns the anchors of the headings of a page, as GitHub builds them.
func anchors(text string) map[string]bool {
	out := map[string]bool{}
	for _, m := range mdHead.FindAllStringSubmatch(mdFences.ReplaceAllString(text, ""), -1) {
		slug := strings.Map(func(r rune) rune {
			switch {
			case r == ' ':
				return '-'
			case unicode.IsLetter(r), unicode.IsDigit(r), r == '-', r == '_':
				return unicode.ToLower(r)
			}
			return -1
		}, m[1])
		out[slug] = true
	}
	return out
}

// Every relative link in the documentation leads to an existing file, and its anchor to a heading.
func TestDocumentationLinks(t *testing.T) {
	t.Parallel()

	all := pages(t)
	checked := 0
	for page, text := range all {
		prose := mdCode.ReplaceAllString(mdFences.ReplaceAllString(text, ""), "``") // code can look like a link
		for _, match := range mdLink.FindAllStringSubmatch(prose, -1) {
			link := match[1]
			path, anchor, _ := strings.Cut(link, "#")
			if strings.Contains(path, "://") || strings.HasPrefix(path, "mailto:") {
				continue
			}
			checked++

			target := page // of a link that has only an anchor
			if path != "" {
				target = filepath.ToSlash(filepath.Join(filepath.Dir(page), path))
			}

			if _, err := os.Stat(harness.Path(target)); err != nil {
				t.Errorf("%s links to %s, which does not exist", page, link)
				continue
			}
			if anchor != "" && !anchors(all[target])[anchor] {
				t.Errorf("%s links to %s, but %s has no such heading", page, link, target)
			}
		}
	}

	if checked < 30 { // far fewer than the documentation has
		t.Errorf("found only %d links, so the pattern for links is broken", checked)
	}
}

func TestIndexLinksToEveryPage(t *testing.T) {
	t.Parallel()

	all := pages(t)
	for page := range all {
		name, isDoc := strings.CutPrefix(page, "docs/")
		if isDoc && name != "README.md" && !strings.Contains(all["docs/README.md"], "]("+name+")") {
			t.Errorf("docs/README.md has no link to %s", name)
		}
	}
}

// Error messages, comments and alerts name pages too.
func TestPagesNamedInCodeExist(t *testing.T) {
	t.Parallel()

	all := pages(t)
	pageAndAnchor := regexp.MustCompile(`((?:tests/)?docs/[\w/-]+\.md)(?:#([\w-]+))?`)

	for _, suffix := range []string{".go", ".yaml", ".yml"} {
		for file, source := range files(t, suffix) {
			for _, match := range pageAndAnchor.FindAllStringSubmatch(source, -1) {
				page, anchor := match[1], match[2] // the anchor is optional
				text, exists := all[page]
				if !exists || (anchor != "" && !anchors(text)[anchor]) {
					t.Errorf("%s names %s, which does not exist", file, match[0])
				}
			}
		}
	}
}

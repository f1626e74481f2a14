package docs

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// TestFAQ starts a gateway with the configuration of each answer, and follows the steps that testdata/faq.txt has under
// the same question.
func TestFAQ(t *testing.T) {
	t.Parallel()
	binaries := filepath.Dir(harness.RequireRelease(t))
	harness.Require(t, "commands of the guides", "unshare", "ip", "ss", "bash", "curl", "jq", "openssl")

	_, answers := splitQuestions(read(t, "docs/faq.md"))
	// The steps before the first question are a setup that all questions share.
	setup, checks := splitQuestions(read(t, "tests/system/docs/testdata/faq.txt"))
	// A check whose answer is gone would never run.
	for question := range checks {
		if !yamlBlock.MatchString(answers[question]) {
			t.Errorf("docs/faq.md has no configuration for %q", question)
		}
	}

	// The answers name hosts of a real network. The steps start their upstreams on these ports instead.
	toLoopback := strings.NewReplacer(
		"app:8080", "127.0.0.1:9001",
		"sandbox:8080", "127.0.0.1:9002",
		"globex:8080", "127.0.0.1:9002",
		"10.0.0.0/24", "127.0.0.1",
	)
	for question, answer := range answers {
		config := yamlBlock.FindStringSubmatch(answer)
		if config == nil {
			continue // an answer without a configuration
		}

		t.Run(question, func(t *testing.T) {
			t.Parallel()
			if checks[question] == "" {
				t.Fatal("testdata/faq.txt does not check this answer")
			}

			steps := []step{{file: "gateway.yaml", text: toLoopback.Replace(config[1])}}
			steps = append(steps, parseSteps(setup+checks[question])...)

			term := openTerminal(t, binaries)
			for _, s := range steps {
				if err := term.follow(s); err != nil {
					t.Fatalf("%s%v\n%s", s.text, err, term.logs())
				}
			}
		})
	}
}

var yamlBlock = regexp.MustCompile("(?ms)^```yaml\n(.*?)^```$")

// splitQuestions returns the text before the first second-level heading, and the text below each such heading.
func splitQuestions(page string) (introduction string, byQuestion map[string]string) {
	sections := strings.Split(page, "\n## ")

	byQuestion = make(map[string]string)
	for _, section := range sections[1:] {
		question, text, _ := strings.Cut(section, "\n")
		byQuestion[question] = text
	}
	return sections[0], byQuestion
}

package docs

import (
	"strings"
	"testing"
)

// [TestGuides] runs the commands of the FAQ. Its answers for Helm and Compose quote the pages that the release suites
// follow.
func TestFAQQuotesTheGuides(t *testing.T) {
	t.Parallel()
	faq := read(t, "docs/faq.md")
	for answer, source := range map[string]string{
		`env: [{name: API_URL, value: "http://api.shop:8080"}]`: "docs/operate/kubernetes.md",
		`imagePullSecrets: [{name: registry}]`:                  "docs/operate/kubernetes.md",
		`JWT_SECRET_FILE: /run/secrets/jwt_secret`:              "docs/operate/compose.md",
		`JWT_SECRET: ""`: "docs/operate/compose.md",
		`SHOP_URL=http://host.docker.internal:9000`: "docs/operate/compose.md",
	} {
		if !strings.Contains(faq, answer) || !strings.Contains(read(t, source), answer) {
			t.Errorf("docs/faq.md and %s must both contain %s", source, answer)
		}
	}
	if !strings.Contains(read(t, "docker-compose.yml"), `extra_hosts: ["host.docker.internal:host-gateway"]`) {
		t.Error("docker-compose.yml does not define host.docker.internal, which Linux lacks")
	}
}

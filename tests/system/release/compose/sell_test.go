package compose

import (
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const sellGuide = "docs/guides/sell-an-api.md"

// testSellAnAPI does the tasks of the guide on three nodes, with the guide's file and commands.
func testSellAnAPI(t *testing.T) {
	harness.Require(t, "commands of the guides", "curl", "jq")
	s := startSeller(t, "")

	// The commands for Acme must not affect this customer, whose quota is null in the JSON.
	other := s.shell("gateway keys add other --claim org=acme-labs --claim plan=enterprise")
	if resp := s.get("/api/orders", other); resp.Status != http.StatusOK {
		t.Fatalf("got status %d for a new key, want 200: %s", resp.Status, resp.Body)
	}
	s.get("/api/orders", s.shell("gateway keys add no-org")).CheckProblem(t, http.StatusForbidden, "forbidden")

	add := s.blocks("Add a customer", 3)
	web := s.shell("{\n" + add[0] + "} > /dev/null\necho $KEY")
	s.env = append(s.env, "KEY="+web)
	s.waitForOutput(add[1], `"used":1,"limit":1000,`)
	batch := s.shell(add[2])
	rotated := s.shell("gateway keys rotate acme-batch")
	acme := []string{web, batch, rotated}

	s.shell(s.blocks("Upgrade a customer", 1)[0])
	s.waitForUsage(`"used":1,"limit":100000,`, acme...)

	raise := s.blocks("Raise a limit", 2)
	s.shell(raise[0])
	s.waitForUsage(`"used":1,"limit":150000,`, acme...)
	s.shell(raise[1])
	s.waitForUsage(`"used":1,"limit":100000,`, acme...)

	block := s.blocks("Block a customer", 2)
	s.shell(block[0])
	for _, key := range acme {
		for range 3 { // nginx sends each request to the next node
			s.get("/api/orders", key).CheckProblem(t, http.StatusForbidden, "blocked")
		}
	}
	s.waitForUsage(`"used":1,"limit":null,`, other)
	s.shell(block[1])
	s.waitForUsage(`"used":1,"limit":100000,`, acme...)

	find := s.blocks("Find customers near their quota", 2)
	s.waitForOutput(find[1], `^$`)
	s.shell(find[0])
	s.waitForOutput(find[1], `^acme 4 of 5$`)

	export := s.blocks("Export the usage", 2)
	s.waitForOutput(export[0], `\nacme,4,calls,pro,5\nacme-labs,1,calls,enterprise,unlimited$`)
	s.shell("! {\n" + export[1] + "}") // this Redis has not counted the previous month
	s.shell(`jq -e '.limit == "calls" and .callers == []' new.json`)

	s.checkBackup(s.blocks("Back up", 1)[0])

	s.restoreAfterTotalLoss()
	s.waitForUsage(`"used":4,"limit":5,`, acme...)
}

// seller is a stack with the shell of somebody who follows the guide.
type seller struct {
	*stack

	functions string // the shell functions that the guide has defined so far
}

// startSeller appends more to the guide's file, which ends with its routes.
func startSeller(t *testing.T, more string) *seller {
	t.Helper()

	s := &seller{stack: newStack(t, "selltest", 2)}
	s.write("gateway.yaml", harness.QuotasAtNoon(documentedFile(t, sellGuide, "gateway.yaml"))+more)
	s.replace("gateway.yaml", "redis: {", "redis: {timeout_ms: 1000, ") // for a busy machine

	for line := range strings.Lines(harness.CommandBlocks(t, harness.Path(sellGuide), "Start it")[0]) {
		if strings.HasPrefix(line, "docker compose up") {
			s.run(strings.TrimSpace(line)) // leaves out the large images
		} else {
			s.shell(line)
		}
	}

	s.waitForNginx()
	s.testMembers(t)
	return s
}

// blocks returns the sh blocks in a section of the guide, which must have count of them.
func (s *seller) blocks(heading string, count int) []string {
	s.t.Helper()

	page := string(testutil.Must(os.ReadFile(harness.Path(sellGuide))))
	_, section, _ := strings.Cut(page, "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")

	var blocks []string
	for _, match := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, match[1])
	}
	if len(blocks) != count {
		s.t.Fatalf("%s has %d sh blocks under %q, want %d", sellGuide, len(blocks), heading, count)
	}
	return blocks
}

// shell runs commands that must succeed, and returns their output. Later calls can use the functions that they define.
func (s *seller) shell(commands string) string {
	s.t.Helper()

	commands = strings.ReplaceAll(commands, "docker compose", strings.Join(composeCommand(), " "))
	commands = strings.ReplaceAll(commands, "http://127.0.0.1:8080", s.URL)
	output := s.run("set -e\n" + s.functions + commands)

	for line := range strings.Lines(commands) {
		if strings.Contains(line, "() {") {
			s.functions += line
		}
	}
	return strings.TrimSpace(output)
}

func (s *seller) get(path, key string) harness.Response {
	s.t.Helper()
	return harness.Request(s.t, "GET", s.URL+path, "", "X-API-Key", key)
}

// waitForOutput repeats commands until their output matches, because nodes report usage in the background.
func (s *seller) waitForOutput(commands, pattern string) {
	s.t.Helper()

	want := regexp.MustCompile(pattern)
	testutil.Eventually(s.t, commands+"prints "+pattern, func() bool { return want.MatchString(s.shell(commands)) })
}

// waitForUsage waits until the response of /usage contains want for each API key.
func (s *seller) waitForUsage(want string, keys ...string) {
	s.t.Helper()

	for _, key := range keys {
		testutil.Eventually(s.t, "/usage has "+want, func() bool {
			return strings.Contains(s.get("/usage", key).Body, want)
		})
	}
}

// checkBackup checks that the command saves a snapshot on the host, and keeps it if the next backup fails.
func (s *seller) checkBackup(command string) {
	s.t.Helper()

	s.shell(command)
	backup := s.shell("cat backup-*.rdb")
	if !strings.HasPrefix(backup, "REDIS") || !strings.Contains(backup, "acme") {
		s.t.Errorf("got a backup of %d bytes that starts with %.20q, want a snapshot with acme", len(backup), backup)
	}

	s.shell("redis config set requirepass unknown-to-the-backup")
	s.shell("! {\n" + command + "}")
	if s.shell("cat backup-*.rdb") != backup {
		s.t.Error("a failed backup has changed the last good one")
	}
}

// restoreAfterTotalLoss deletes all containers and volumes, and starts the stack again from the backup.
func (s *seller) restoreAfterTotalLoss() {
	s.t.Helper()

	s.shell("docker compose down -v")
	s.shell("mv backup-*.rdb backup.rdb")
	for _, commands := range harness.CommandBlocks(s.t, harness.Path("docs/operate/compose.md"), "Restore a backup") {
		s.shell(commands)
	}

	s.run("docker compose up -d --scale gateway=3")
	s.waitForNginx()
}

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

// testSellAnAPI does the tasks of the guide on three nodes, with the guide's file and commands. The customer Acme has
// three API keys, which share one quota. The numbers are those of the guide: the quota is 1,000 on the default plan,
// 100,000 on pro, and unlimited on enterprise.
func testSellAnAPI(t *testing.T) {
	harness.Require(t, "commands of the guides", "curl", "jq")
	seller := startSeller(t)

	// The commands for Acme must not affect this customer, whose quota is null in the JSON.
	other := seller.shell("gateway keys add other --claim org=acme-labs --claim plan=enterprise")
	if resp := seller.get("/api/orders", other); resp.Status != http.StatusOK {
		t.Fatalf("got status %d for a new key, want 200: %s", resp.Status, resp.Body)
	}

	// Nobody could be billed for a key without an organization.
	withoutOrg := seller.shell("gateway keys add no-org")
	seller.get("/api/orders", withoutOrg).CheckProblem(t, http.StatusForbidden, "forbidden")

	// Acme gets a key with the default plan and sends one request. Then it gets a second key, and rotates that.
	add := seller.blocks("Add a customer", 3)
	addAndUseKey, showUsage, addSecondKey := add[0], add[1], add[2]
	web := seller.shell("{\n" + addAndUseKey + "} > /dev/null\necho $KEY")
	seller.env = append(seller.env, "KEY="+web)
	seller.waitForOutput(showUsage, `"used":1,"limit":1000,`)

	batch := seller.shell(addSecondKey)
	rotated := seller.shell("gateway keys rotate acme-batch")
	acme := []string{web, batch, rotated}

	// The plan "pro" has a larger quota, and the usage stays.
	seller.shell(seller.blocks("Upgrade a customer", 1)[0])
	seller.waitForUsage(`"used":1,"limit":100000,`, acme...)

	// The guide overrides the quota with 150,000, and then ends the override.
	raise := seller.blocks("Raise a limit", 2)
	setOverride, unsetOverride := raise[0], raise[1]
	seller.shell(setOverride)
	seller.waitForUsage(`"used":1,"limit":150000,`, acme...)
	seller.shell(unsetOverride)
	seller.waitForUsage(`"used":1,"limit":100000,`, acme...)

	// Credits are bought in advance.
	seller.waitForOutput(seller.blocks("Sell prepaid credits", 1)[0], `"name":"credits","used":\d+,"limit":101,`)

	// A block applies to all of Acme's keys on all nodes, and blocked requests are not billed.
	block := seller.blocks("Block a customer", 2)
	addBlocks, deleteBlocks := block[0], block[1]
	seller.shell(addBlocks)
	for _, key := range acme {
		for range 3 { // nginx sends each request to the next node
			seller.get("/api/orders", key).CheckProblem(t, http.StatusForbidden, "blocked")
		}
	}
	seller.waitForUsage(`"used":1,"limit":null,`, other) // the other customer is not blocked
	seller.shell(deleteBlocks)
	seller.waitForUsage(`"used":1,"limit":100000,`, acme...)

	// Nobody is at 80 % of a quota, until the guide lowers Acme's to 5 and sends 3 more requests.
	find := seller.blocks("Find customers near their quota", 2)
	approachQuota, listNearQuota := find[0], find[1]
	seller.waitForOutput(listNearQuota, `^$`)
	seller.shell(approachQuota)
	seller.waitForOutput(listNearQuota, `^acme 4 of 5$`)

	// The rows of the history add up to that.
	seller.waitForOutput(seller.blocks("Show the usage by day", 1)[0], `/api/\* .* 4\n.*"used":4}]$`)

	// The columns are the caller, its usage, the name of the limit, the plan and the quota.
	export := seller.blocks("Export the usage", 2)
	exportThisMonth, exportPreviousMonth := export[0], export[1]
	seller.waitForOutput(exportThisMonth, `\nacme,4,calls,pro,5\nacme-labs,1,calls,enterprise,unlimited$`)
	seller.shell("! {\n" + exportPreviousMonth + "}") // it must fail: this Redis has not counted that month

	// The export that the guide has rejected is valid, but empty.
	seller.shell(`jq -e '.limit == "calls" and .callers == []' new.json`)

	// A backup has the keys, the usage and the lowered quota.
	seller.checkBackup(seller.blocks("Back up", 1)[0])
	seller.restoreAfterTotalLoss()
	seller.waitForUsage(`"used":4,"limit":5,`, acme...)
}

// seller is a stack with the shell of somebody who follows the guide.
type seller struct {
	*stack

	functions string // the shell functions that the guide has defined so far
}

// startSeller starts the stack as the guide says. moreRoutes are appended to its file, which ends with the routes.
func startSeller(t *testing.T, moreRoutes ...string) *seller {
	t.Helper()

	s := &seller{stack: newStack(t, "selltest", 2)}
	config := harness.QuotasAtNoon(documentedFile(t, sellGuide, "gateway.yaml"))
	s.write("gateway.yaml", config+strings.Join(moreRoutes, "\n"))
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

// get sends a request with an API key through nginx, on a new connection.
func (s *seller) get(path, key string) harness.Response {
	s.t.Helper()
	return harness.Request(s.t, "GET", s.URL+path, "", "X-API-Key", key, "Connection", "close")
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

package cli_test

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const historyRoutes = `
defaults: {respond: {}, auth_required: true}
routes:
  - path: /a
    rate_limit: {name: calls, key_by: user, quota: 100, per: month, time_zone: UTC, history_days: 40,
      split_by: "query:project"}
`

// startWithHistory starts a node with historyRoutes. The API key ann has sent two requests on 2026-11-10, and one on
// the next day, which is today for the node.
func startWithHistory(t *testing.T) operator {
	t.Helper()
	clock := testutil.NewClock(time.Date(2026, time.November, 10, 12, 0, 0, 0, time.UTC))
	admin := operator{harness.StartWithClock(t, configWithoutRedis(historyRoutes), clock.Now), t}
	key := admin.succeeds("keys add ann", anyOutput)

	admin.Get("/a?project=shop", "Authorization", "Bearer "+key)
	admin.Get("/a?project==1", "Authorization", "Bearer "+key)
	clock.Advance(24 * time.Hour)
	admin.Get("/a?project=shop", "Authorization", "Bearer "+key)

	return admin
}

func TestLimitsHistoryPrintsATable(t *testing.T) {
	t.Parallel()
	admin := startWithHistory(t)

	admin.succeeds("limits history calls", `^KEY +DAY +ROUTE +SPLIT +USED
key:ann +2026-11-10 +/a +=1 +1
key:ann +2026-11-10 +/a +shop +1
key:ann +2026-11-11 +/a +shop +1
2026-11-01 to 2026-11-11 \(provisional\): 3 rows
counting since 2026-11-10T12:00:00Z
$`)
	admin.fails("limits history calls --period previous --from 2026-11-09", `period: must not be used together`)
	admin.fails("limits history calls --period last", `period: must be `)
	admin.succeeds("limits history calls key:ann --by day --from 2026-11-09 --to 2026-11-10",
		`USED\nkey:ann +2026-11-10 [ -]+2\n2026-11-09 to 2026-11-10.*: 1 row\n`)
	admin.succeeds("limits history calls bob", `: 0 rows\n`)
}

func TestLimitsHistoryExportsWhatTheAdminPortDoes(t *testing.T) {
	t.Parallel()
	admin := startWithHistory(t)
	admin.Token = adminToken

	file := admin.succeeds("limits history calls --by split --csv", ": 2 rows")
	if want := "key,day,route,split,used\nkey:ann,,,'=1,1\nkey:ann,,,shop,2"; file != want {
		t.Errorf("--csv: got\n%s\nwant\n%s", file, want)
	}

	printed := admin.succeeds("limits history calls --json", `"rows"`)
	response := admin.AdminRequest("GET", "/limits/calls/history", "").Body
	compact := func(text string) string { return strings.Join(strings.Fields(text), "") }
	if compact(printed) != compact(response) {
		t.Errorf("--json: got\n%s\nwant\n%s", printed, response)
	}
}

// A script that writes bills must notice that the numbers may be too low.
func TestLimitsHistoryWithAWarningIsAPartialSuccess(t *testing.T) {
	t.Parallel()
	admin := startWithHistory(t)
	hashedKey := secret.Hash("ann")

	for _, format := range []string{"", "--csv", "--json"} {
		admin.run("limits history calls "+hashedKey+" "+format, exitPartial, `(?s)^(KEY|key|\{).*warning: if a list`)
	}
}

func TestLimitsHistoryRefusesBadArguments(t *testing.T) {
	t.Parallel()
	admin := startOperatorWithoutRedis(t, historyRoutes)

	tests := []struct {
		args     []string
		wantCode int
		want     string
	}{
		// An empty argument is probably a shell variable that is not set.
		{[]string{"calls", ""}, exitUsage, "KEY must not be empty; for all callers, leave it out"},
		{[]string{"calls", "--from", ""}, exitUsage, "--from must not be empty"},
		{[]string{"calls", "--to", ""}, exitUsage, "--to must not be empty"},
		{[]string{"calls", "--by", ""}, exitUsage, "--by must not be empty"},

		{nil, exitUsage, "NAME"},
		{[]string{"calls", "--csv", "--json"}, exitUsage, "csv"},
		{[]string{"calls", "--by", "week"}, exitFailure, "must be some of key, day, route, split"},
		{[]string{"other"}, exitFailure, "see gateway limits list"},
	}
	for _, test := range tests {
		t.Run(strings.Join(test.args, " "), func(t *testing.T) {
			args := append([]string{"limits", "history"}, test.args...)
			expectOutputWithEnv(t, admin.env(), test.wantCode, regexp.QuoteMeta(test.want), args...)
		})
	}
}

func TestDiffWarnsIfLessHistoryIsKept(t *testing.T) {
	t.Parallel()
	const (
		before  = "jwt: {secret: s}" + historyRoutes
		change  = `[-+~] routes.*rate_limit.*\n`
		warning = "warning: affects customers: the quota calls "
	)

	// Each case replaces "from" in the file by "to".
	tests := []struct{ name, from, to, want string }{
		{name: "more days", from: "history_days: 40", to: "history_days: 400", want: change},
		{name: "another split", from: "query:project", to: "user", want: change},
		{
			name: "fewer days",
			from: "history_days: 40",
			to:   "history_days: 7",
			want: change + warning + "gets fewer history_days: .* export them first\n",
		},
		{
			name: "no history",
			from: ", history_days: 40,\n      split_by: \"query:project\"",
			to:   "",
			want: change + change + warning + "loses history_days: .* export them first\n",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			after := strings.Replace(before, test.from, test.to, 1)
			pattern := "^" + test.want + `\d changes?\n$`

			expectOutput(t, exitOK, pattern, "diff", writeConfig(t, before), writeConfig(t, after))
		})
	}
}

func TestLimitsListDescribesAQuotaWithHistory(t *testing.T) {
	t.Parallel()
	admin := startOperatorWithoutRedis(t, historyRoutes)

	admin.succeeds("limits list", `calls .* user +100 requests in each calendar month for each user\n`)
}

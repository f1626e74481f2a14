package browser

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/go-api-gateway-pro/gateway/limiter/quota/history"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// historyReads is an expression for how often the page has read a history.
const historyReads = `performance.getEntriesByType("resource").filter((r) => r.name.includes("/history?")).length`

// startAPIWithLimits starts a node whose routes /a and /b share a rate_limit.
func startAPIWithLimits(t *testing.T, rateLimit string) *paidAPI {
	t.Helper()
	requireBrowser(t)
	redis := harness.StartRedis(t)
	node := harness.Start(t, harness.Config{
		Token: adminToken,
		Redis: redis.Addr,
		Sections: fmt.Sprintf(`
routes:
  - {path: /a, respond: {}, auth_required: true, rate_limit: %[1]s}
  - {path: /b, respond: {}, auth_required: true, rate_limit: %[1]s}
`, rateLimit),
	}.YAML())
	node.Token = adminToken
	harness.WaitForRedis(t, node)
	return &paidAPI{t: t, node: node, redis: redis}
}

// hasRow returns an expression that is true if the table of the history has a row with exactly these cells.
func hasRow(cells ...string) string {
	return fmt.Sprintf(`[...document.querySelectorAll("#history tr")].some((row) => row.innerText.trim() === %q)`,
		strings.Join(cells, "\t"))
}

// hasCount returns an expression that is true if this many elements match the selector.
func hasCount(selector string, want int) string {
	return fmt.Sprintf("document.querySelectorAll(%q).length === %d", selector, want)
}

func TestHistoryOfACaller(t *testing.T) {
	t.Parallel()
	api := startAPIWithLimits(t, `{name: calls, key_by: "claim:org", quota: 100, per: lifetime, strict: true,
      history_days: 40, split_by: "query:model", time_zone: Pacific/Kiritimati}`)
	const org = `<i>acme</i>&key=a#` // must be escaped in HTML and in URLs
	const model = "<img src=x>"
	send := func(requests int, org, path string) {
		for range requests {
			api.node.Get(path, "Authorization", "Bearer "+api.token(org, "default"))
		}
	}
	send(6, org, "/a?model="+url.QueryEscape(model))
	send(3, org, "/b?model=small")
	send(1, org, "/b")
	send(2, "other", "/a?model=small")

	p := api.openCustomers()
	p.click("#usage button")
	p.waitFor("the markup as text", hasRow("/a", model, "60 %", "6"))
	p.waitFor("a request without a model", hasRow("/b", "none", "10 %", "1")+" && "+hasRow("Total", "", "10"))
	p.waitFor("30 days in the quota's zone",
		has("#history-footer", "Pacific/Kiritimati")+" && "+hasCount(`#history-chart[aria-valuemax="29"]`, 1))
	p.fill("#history-group", "route")
	p.waitFor("the sum of a route", hasRow("/b", "40 %", "4"))

	link := p.eval[string](`document.querySelector("#history-download").href`)
	file := api.node.AdminRequest(http.MethodGet, strings.TrimPrefix(link, p.origin), "").Body
	if !strings.Contains(file, ",small,3\n") || strings.Contains(file, "other") {
		t.Errorf("the download is %q, want only the rows of %s", file, org)
	}

	// Neither an action nor a new state reads the history again, but a refund does.
	p.submit("raiseLimit", "is 200", "number", "200")
	p.waitFor("the same table", has(".buckets", "10 of 200")+" && "+hasRow("/b", "40 %", "4"))
	if got := p.eval[int](historyReads); got != 1 {
		t.Errorf("the page has read the history %d times, want once", got)
	}
	p.submit("resetUsage", "Refunded 10")
	p.waitFor("the refund", hasRow("Refunded by an operator", "", "-10")+" && "+hasRow("Total", "", "0"))
	p.waitFor("its bar", hasCount("#history [data-series=refunded]", 1))

	p.click("#caller .heading button") // Close
	p.fill("#search", "other")
	p.click("#search-form button")
	p.waitFor("the next caller's own history", hasRow("/a", "small", "100 %", "2"))
	p.expectNoProblems()

	api.redis.Stop()
	p.click("#history-refresh")
	p.waitFor("an error instead of old numbers", has("#history-notices", "unknown")+" && "+lacks("#history-result"))
}

// storePastDays writes the history of acme's monthly quota into Redis, for the 399 days before today. Weekends have no
// usage. Each other day has 20 rows, of which the model large on /a has used 1,000 or more. The oldest month has also
// used 77 without a day. It returns the number of days with usage, and all that was used.
func (a *paidAPI) storePastDays(today history.Day) (busyDays, total int) {
	a.t.Helper()
	ctx := a.t.Context()
	monthOf := func(day history.Day) string { return day.Noon(time.UTC).Format("2006-01") }

	var keys []string
	testutil.Eventually(a.t, "Redis has the history of acme", func() bool {
		keys = a.redis.Client.Keys(ctx, "*acme*:history").Val()
		return len(keys) == 1
	})
	prefix := strings.TrimSuffix(keys[0], monthOf(today)+"}:history")

	const withoutDay = 77
	counts := map[string]int{monthOf(today - 399): withoutDay}
	pipe := a.redis.Client.Pipeline()
	for day := today - 399; day < today; day++ {
		if weekday := day.Noon(time.UTC).Weekday(); weekday == time.Saturday || weekday == time.Sunday {
			continue
		}
		busyDays++

		rows := history.Rows{
			history.NewRowID(day, "/a", "large"):                       1000 + 5*int(day-today+399) + int(day)%9*100,
			history.NewRowID(day, "/b", history.Other):                 300,
			history.NewRowID(day, "/b", strings.Repeat("long", 128/4)): 200,
		}
		for i := range 17 {
			rows[history.NewRowID(day, "/b", fmt.Sprintf("tuned-%d-%d", day, i))] = 10
		}
		for id, used := range rows {
			pipe.HSet(ctx, prefix+monthOf(day)+"}:history", string(id), used)
			pipe.HIncrBy(ctx, prefix+monthOf(day)+"}:history", "total", int64(used))
			counts[monthOf(day)] += used
		}
	}
	testutil.Must(pipe.Exec(ctx))

	// A count begins with the tokens that were taken and refunded. The current month has one already.
	for month, used := range counts {
		key := prefix + month + "}:count"
		takenText, rest, _ := strings.Cut(cmp.Or(a.redis.Client.Get(ctx, key).Val(), "0 0"), " ")
		taken := testutil.Must(strconv.Atoi(takenText))
		testutil.Must(a.redis.Client.Set(ctx, key, fmt.Sprint(taken+used, " ", rest), time.Hour).Result())
		total += used
	}
	return busyDays, total
}

func TestHistoryOf400Days(t *testing.T) {
	t.Parallel()
	api := startAPIWithLimits(t, `{name: calls, key_by: "claim:org", quota: 100000, per: month, strict: true,
      history_days: 400, split_by: "query:model"}`)
	api.expect(3, api.token("acme", "default"), 200)

	var thisMonth struct{ To string }
	api.node.AdminRequest(http.MethodGet, "/limits/calls/history?key=acme", "").JSON(t, &thisMonth)
	today := testutil.Must(history.ParseDay(thisMonth.To))
	busyDays, total := api.storePastDays(today)

	p := api.openCustomers()
	p.click("#usage button")
	p.waitFor("this month", has("#history-date", today.Noon(time.UTC).Format("2006"))+" && "+has("#history-rows", "/a"))

	p.fill("#history-range", "previous")
	daysOfLastMonth := (today - history.Day(today.Noon(time.UTC).Day())).Noon(time.UTC).Day()
	p.waitFor("all days of the last month",
		hasCount(fmt.Sprintf(`#history-chart[aria-valuemax="%d"]`, daysOfLastMonth-1), 1))

	p.fill("#history-range", "all")
	wantTotal := total + 3 // with today's requests
	p.waitFor("the whole bill",
		fmt.Sprintf(`document.querySelector("#history-amount").innerText === (%d).toLocaleString("en")`, wantTotal))
	p.waitFor("gaps on weekends", hasCount("#history [data-series=used]", busyDays+1))
	p.waitFor("the usage without a day", hasRow("Earlier usage, without a day", "", "77"))
	p.waitFor("the first rows", hasCount("#history-rows tr", 10)+" && "+has("#history-rows", "other values"))
	p.screenshot("history-year")

	p.resize("dark", 320, 844)
	p.waitFor("no horizontal scrolling", `((e) => e.scrollWidth <= e.clientWidth)(document.querySelector("#caller"))`)
	p.runScript("scroll to the history", `document.querySelector("#history").scrollIntoView()`)
	p.screenshot("history-dark-phone")

	p.resize("dark", 1280, 900)
	p.click("#history-more")
	p.waitFor("more rows", hasCount("#history-rows tr", 110))

	// The keyboard selects a day, and the table then has only its rows.
	p.runScript("focus the chart", `document.querySelector("#history-chart").focus()`)
	p.press(kb.End)
	p.waitFor("today", hasRow("/a", "none", "100 %", "3")+" && "+hasCount(`#history [aria-valuetext$=": 3"]`, 1))
	p.click("#history-all-days")
	p.waitFor("all days again", hasCount("#history-rows tr", 10))

	// So does the pointer.
	p.fill("#history-range", "30")
	p.waitFor("30 days", hasCount(`#history-chart[aria-valuemax="29"]`, 1))
	p.run("click the chart", chromedp.Click("#history-chart"))
	p.waitFor("one day", has("#history-sums", "Total of "))
	p.screenshot("history-dark")
	p.expectNoProblems()
}

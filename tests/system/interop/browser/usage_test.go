package browser

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp/kb"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// The view Customers shows plans, shadow limits and usage. The page lists the usage only when the user asks for it.
func TestPageShowsCustomers(t *testing.T) {
	t.Parallel()
	requireBrowser(t)
	redis := harness.StartRedis(t)
	node := harness.Start(t, harness.Config{
		Token: adminToken,
		Redis: redis.Addr,
		Sections: `
plans: {default: {rps: 500}, pro: [], vip: []}
routes:
  - path: /search
    respond: {}
    auth_required: true
    rate_limit:
      - {name: searches, key_by: user, quota: 5, per: month, by_plan: {pro: 100, vip: 1000000}}
      - {name: candidate, key_by: user, rate: 30, per: day, shadow: true}
  - path: /lookup
    respond: {}
    auth_required: true
    rate_limit: {key_by: user, rps: 5, by_plan: {vip: 20}}
`,
	}.YAML())
	node.Token = adminToken
	harness.WaitForRedis(t, node)

	search := func(user, plan string, requests int) {
		expiry := time.Now().Add(time.Hour).Unix()
		claims := map[string]any{"iss": "api-gateway", "sub": user, "plan": plan, "exp": expiry}
		for range requests {
			node.Get("/search", "Authorization", "Bearer "+harness.SignToken(t, "HS256", harness.Secret, claims))
		}
	}
	search("acme", "pro", 40)              // 10 more than the shadow limit would allow
	search("<b>initech</b>", "default", 6) // 1 more than the quota

	p := openPage(t, "http://"+node.Admin+"/")
	p.logIn()
	// The markup in the name must appear as text.
	p.waitFor("the refusal in words", has("#refusals", "<b>initech</b>: monthly quota used up"))
	// The rate of the plan default belongs to no route, so it must not get a row there.
	p.waitFor("no plan among the routes", "!"+has("#routes", "plan default"))
	// A rate is strict only below 20 a second, and vip has exactly that.
	p.waitFor("for whom the rate is strict", has("#routes", "strict except for vip"))

	const listings = `performance.getEntriesByType("resource").filter((r) => r.name.includes("/usage?")).length`
	if got := p.eval[int](listings); got != 0 {
		t.Errorf("the page has listed the usage %d times before Customers was opened", got)
	}

	p.click("#customers-tab")
	// It would have refused 10 requests, all of acme.
	p.waitFor("the result of the shadow limit", has("#shadows", "10\tacme"))
	// The columns are the plans. Only default has a rate, and the quota is 5 on default and 100 on pro.
	p.waitFor("the plans",
		has("#plans", "requests a second per user\n\t500\tunlimited")+" && "+has("#plans", "\t5\t100"))

	p.fill("#usage-period", "previous")
	p.waitFor("nobody in the last month", has("#usage-footer", "0 callers"))
	p.fill("#usage-period", "current")
	p.waitFor("the used-up caller first", hasFirstCaller("<b>initech</b>", "5 of 5", "100%"))
	p.fill("#usage-order", "used")
	p.waitFor("the heaviest caller", hasFirstCaller("acme", "40 of 100", "40%"))
	p.waitFor("that the month is not over", has("#usage-footer", "provisional"))
	p.screenshots("usage")

	// The page receives two more states, but does not list the usage again.
	before := p.eval[int](listings)
	for _, name := range []string{"first", "second"} {
		node.AdminRequest(http.MethodPost, "/keys", `{"name": "`+name+`"}`)
		p.waitFor("another state", has("#keys", name))
	}
	if got := p.eval[int](listings); got != before {
		t.Errorf("the page has listed the usage %d times by itself", got-before)
	}

	// The link below the list downloads it as CSV.
	link := p.eval[string](`document.querySelector("#usage-footer a").href`)
	file := node.AdminRequest(http.MethodGet, strings.TrimPrefix(link, p.origin), "").Body
	// The apostrophe keeps a spreadsheet from taking the name for a formula.
	const wantFile = "key,used,limit,plan,quota\nacme,40,searches,pro,100\n'<b>initech</b>,5,searches,default,5\n"
	if file != wantFile {
		t.Errorf("the download is %q, want %q", file, wantFile)
	}

	p.click("#usage button") // the first row: acme
	p.waitFor("the number of the caller's plan", has("#caller-result", "40 of 100"))
	p.waitFor("that the caller's quota is strict", has("#caller-result", "strict"))
	p.screenshots("caller")
	p.press(kb.Escape)
	p.expectNoProblems()

	// The usage is in Redis. Without it, a refresh must not leave stale numbers on the page.
	redis.Stop()
	p.click("#refresh")
	p.waitFor("an error instead of the old list",
		has("#usage-notices", "▲ the usage is unknown")+` && !document.querySelector("#usage tr")`)
}

// The state that the page receives has only the 50 most recent keys (maxShownKeys). The filter must find all 65.
func TestFilterFindsEveryKey(t *testing.T) {
	t.Parallel()
	requireBrowser(t)
	node := harness.Start(t, harness.Config{Token: adminToken, Sections: `
routes:
  - path: /a
    respond: {}
`}.YAML())
	node.Token = adminToken
	for i := range 65 {
		key := fmt.Sprintf(`{"name": "shop%02d", "claims": {"org": "Org%02d"}}`, i, i)
		node.AdminRequest(http.MethodPost, "/keys", key)
	}

	p := openPage(t, "http://"+node.Admin+"/")
	p.logIn()
	p.click("#customers-tab")
	// Each key is a change, but a collapsed list has 5 rows.
	p.waitFor("a short audit log", `document.querySelectorAll("#changes li").length === 5`)

	// Keys of the same second are ordered by name, so at least one of these two is not among the recent ones.
	for _, number := range []string{"00", "64"} {
		p.eval[bool](`(document.querySelector("#search").value = "", true)`)
		p.click("#search")
		// Both words must match: one the name, and one the claim, in any case.
		p.press("shop org" + number)
		p.waitFor("the key", has("#keys tr:only-child", "shop"+number))
	}
	p.expectNoProblems()
}

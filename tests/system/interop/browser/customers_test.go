package browser

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	cdppage "github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// paidAPI is a node with a monthly quota of 5, or more on some plans.
type paidAPI struct {
	t     *testing.T
	node  *harness.Node
	redis *harness.Redis
}

// startPaidAPI starts a node whose route /a has a monthly quota for each keyBy: 5 on the plan default, 100 on pro, and
// no limit on enterprise.
func startPaidAPI(t *testing.T, keyBy string) *paidAPI {
	t.Helper()
	requireBrowser(t)
	redis := harness.StartRedis(t)
	node := harness.Start(t, harness.Config{
		Token: adminToken,
		Redis: redis.Addr,
		Sections: fmt.Sprintf(`
plans: {default: [], pro: [], enterprise: []}
routes:
  - path: /a
    respond: {}
    auth_required: true
    rate_limit:
      {name: calls, key_by: %q, quota: 5, per: month, by_plan: {pro: 100, enterprise: unlimited}, strict: true}
`, keyBy),
	}.YAML())
	node.Token = adminToken
	harness.WaitForRedis(t, node)
	return &paidAPI{t: t, node: node, redis: redis}
}

// token returns a JWT whose user and org both have the name.
func (a *paidAPI) token(name, plan string) string {
	expiry := time.Now().Add(time.Hour).Unix()
	claims := map[string]any{"iss": "api-gateway", "sub": name, "org": name, "plan": plan, "exp": expiry}
	return harness.SignToken(a.t, "HS256", harness.Secret, claims)
}

// addKey adds an API key with the claim org, and returns its secret.
func (a *paidAPI) addKey(name, org string) string {
	a.t.Helper()
	var added struct{ Key string }
	body := fmt.Sprintf(`{"name": %q, "claims": {"org": %q}}`, name, org)
	a.node.AdminRequest(http.MethodPost, "/keys", body).JSON(a.t, &added)
	return added.Key
}

// expect sends this many requests to /a with a JWT or an API key. Each must get the status want.
func (a *paidAPI) expect(requests int, token string, want int) {
	a.t.Helper()
	for range requests {
		if got := a.node.Get("/a", "Authorization", "Bearer "+token).Status; got != want {
			a.t.Fatalf("got status %d, want %d", got, want)
		}
	}
}

// openCustomers opens the view Customers of the cluster page, and logs in.
func (a *paidAPI) openCustomers() *page {
	a.t.Helper()
	p := openPage(a.t, "http://"+a.node.Admin+"/#customers")
	p.logIn()
	return p
}

// hasFirstCaller returns an expression that checks the first row of the usage, including how full its bar is.
func hasFirstCaller(name, amount, bar string) string {
	return fmt.Sprintf(`%s && %s && document.querySelector("#usage .bar").style.getPropertyValue("--bar") === %q`,
		has("#usage th", name), has("#usage .amount", amount), bar)
}

// An operator finds a small customer who is used up, raises the quota, blocks the customer, and undoes both.
func TestRaiseAndBlockACustomer(t *testing.T) {
	t.Parallel()
	api := startPaidAPI(t, "user")

	// These callers use about as much as the customer, or more, but are not at their limit. The 30 on pro would fill
	// the list, which shows 10 rows at first. "almost" has used 80 % of the default quota of 5, where the warning
	// begins.
	for i := range 30 {
		api.expect(6, api.token(fmt.Sprint("larger", i), "pro"), 200)
	}
	api.expect(4, api.token("almost", "default"), 200)
	api.expect(7, api.token("giant", "enterprise"), 200)

	const name = `<img src=x>&key=a#"` // must be escaped in HTML and in URLs
	customer := api.token(name, "default")
	api.expect(5, customer, 200)
	api.expect(1, customer, 429)

	p := api.openCustomers()
	p.waitFor("the customer first", hasFirstCaller(name, "5 of 5", "100%")+" && "+has("#usage tr", "used up"))
	p.waitFor("a mark from 80 %", has("#usage tr:nth-child(2) .warn", "80 %"))

	p.fill("#search", "giant")
	p.waitFor("no bar without a limit", has("#usage tr:only-child", "unlimited")+" && "+lacks("#usage .bar"))

	p.fill("#search", "img")
	p.click("#usage button") // opens the dialog of the only match
	p.waitFor("the refusal", has("#caller-result", "monthly quota used up"))

	p.openForm("raiseLimit")
	p.fill("#action [name=number]", "2") // less than the current quota of 5
	p.waitFor("that a lower number is refused", `document.querySelector("#action [name=number]:invalid")`)
	p.confirm("is 20 until", "number", "20")
	p.waitFor("the focus in the caller's dialog", `document.activeElement.closest("#caller")`)
	// The raise to 20 shows at once, and the customer is admitted again.
	p.waitFor("the allowance before another request", hasFirstCaller(name, "5 of 20", "25%"))
	api.expect(1, customer, 200)

	earliestEnd := time.Now().Add(24 * time.Hour)
	p.submit("blockCaller", "Blocked "+name, "end", "86400") // seconds: a day

	var blocks []struct{ Until time.Time }
	api.node.AdminRequest(http.MethodGet, "/blocks", "").JSON(t, &blocks)
	// The block lasts a day, so it cannot end earlier. The 25th hour is slack.
	if until := blocks[0].Until; until.Before(earliestEnd) || time.Until(until) > 25*time.Hour {
		t.Errorf("the block ends at %s, want in a day", until)
	}

	p.waitFor("the block", has("#usage tr", "blocked")+" && "+has("#blocks", name))
	api.expect(1, customer, 403)
	p.click("#caller .heading button") // Close

	p.submit("unblock", "Unblocked "+name)
	api.expect(1, customer, 200)
	p.submit("endOverride", "has ended") // ends the raise

	// The bill has the 5 requests of the plan, 1 after the raise and 1 after the block.
	p.waitFor("the plan's allowance, and the whole bill", hasFirstCaller(name, "7 of 5", "100%"))
	p.waitFor("empty lists", lacks("#overrides li, #blocks li"))
	api.expect(1, customer, 429)
	p.expectNoProblems()
}

func TestPanelNamesTheLimitThatRefused(t *testing.T) {
	t.Parallel()
	requireBrowser(t)
	node := harness.Start(t, harness.Config{
		Token: adminToken,
		Redis: harness.StartRedis(t).Addr,
		Sections: `
global_rate_limit: {key_by: global, rate: 3, per: day, strict: true}
plans:
  default: []
  pro: [{name: calls, key_by: user, quota: 2, per: month, strict: true}]
routes:
  - path: /a
    respond: {}
    auth_required: true
`,
	}.YAML())
	node.Token = adminToken
	harness.WaitForRedis(t, node)

	// heavy is refused by its own quota of 2. acme is refused because the others have used the global limit of 3.
	api := &paidAPI{t: t, node: node}
	api.expect(2, api.token("heavy", "pro"), 200)
	api.expect(1, api.token("heavy", "pro"), 429)
	api.expect(1, api.token("other", "pro"), 200)
	api.expect(1, api.token("acme", "pro"), 429)

	const raiseButton = "#caller-result .overview [data-action=raiseLimit]"
	p := api.openCustomers()
	p.fill("#search", "acme")
	p.click("#search-form button")
	// The dialog offers no raise, because acme's own quota has not refused it.
	p.waitFor("the global limit", has("#caller-result .notice", "global_rate_limit")+" && "+lacks(raiseButton))
	p.waitFor("the plan's limit, although it is unused", has("#caller-result > .buckets", "0 of 2"))
	p.click("#caller .heading button") // Close

	p.fill("#search", "heavy")
	p.click("#search-form button")
	p.waitFor("the caller's quota", has("#caller-result .notice", "calls")+" && "+has(raiseButton, "Raise a limit"))
	p.expectNoProblems()
}

// A lookup needs the limits, which come with the first state. An earlier one would never finish loading.
func TestSearchWaitsForTheFirstState(t *testing.T) {
	t.Parallel()
	p := startPaidAPI(t, "user").openCustomers()
	p.waitFor("the search", "!("+lacks("#search")+")")

	// The states arrive over an EventSource. After the reload, the page gets one that never delivers anything.
	p.call("silence the stream", cdppage.AddScriptToEvaluateOnNewDocument,
		cdppage.AddScriptToEvaluateOnNewDocumentParams{Source: `window.EventSource = class Silent { close() {} }`})
	p.run("reload without any state", chromedp.Reload())
	p.waitFor("the view", "!("+lacks("#customers-view")+")")
	if !p.eval[bool](lacks("#search, #refresh")) {
		t.Error("the page offers a lookup before it has a state")
	}
}

// The page blocks an org by its claim, which stops all its keys and users, and nobody else.
func TestCustomerWithSeveralKeys(t *testing.T) {
	t.Parallel()
	api := startPaidAPI(t, "claim:org")
	web := api.addKey("web", "acme")
	app := api.addKey("app", "acme")
	stranger := api.addKey("acme", "acme-east") // a key of another org, with the name of this one
	api.expect(3, web, 200)

	p := api.openCustomers()
	p.waitFor("words", has("#usage-about", "requests a month per org"))

	p.click("#usage button") // the first row: acme
	p.openForm("blockCaller")
	p.waitFor("what it covers", has("#action", "everybody whose claim org is acme"))
	p.confirm("Blocked org=acme")
	p.waitFor("the block", has("#usage tr", "blocked")+" && "+has("#blocks", "org=acme"))
	api.expect(1, api.token("acme", "default"), 403)
	api.expect(1, api.addKey("new", "acme"), 403)
	api.expect(1, web, 403)
	api.expect(1, app, 403)
	api.expect(1, stranger, 200)

	// After one key has moved to a larger plan, the org has used 3 + 47 of its 100 requests. 47 is chosen to make half.
	// The first button "Change plan" is that of the key app.
	p.submit("unblock", "Unblocked")
	p.submit("changePlan", "app is now on the plan pro", "plan", "pro")
	api.expect(47, app, 200)
	p.click("#caller .heading button") // Close
	p.click("#refresh")
	p.waitFor("that the key has kept its org", hasFirstCaller("acme", "50 of 100", "50%"))
	p.expectNoProblems()

	// Without Redis a block still works, but the page warns that it may be lost.
	api.redis.Stop()
	p.click("#usage button")
	p.submit("blockCaller", "not durable")
	api.expect(1, web, 403)
}

// Customers can choose the name of their org. What an operator does to the org "key:web" must not reach the key web.
func TestOrgThatIsNamedLikeAnAPIKey(t *testing.T) {
	t.Parallel()
	api := startPaidAPI(t, "claim:org")
	victim := api.addKey("web", "victim")
	claims := map[string]any{
		"iss": "api-gateway",
		"sub": "eve",
		"org": "key:web",
		"exp": time.Now().Add(time.Hour).Unix(),
	}
	imitator := harness.SignToken(t, "HS256", harness.Secret, claims)
	// Each org has a quota of 5.
	api.expect(4, victim, 200)
	api.expect(5, imitator, 200)

	p := api.openCustomers()
	p.click("#usage button") // the first row is the imitator, who is used up
	p.submit("raiseLimit", "is 20 until", "number", "20")
	p.submit("resetUsage", "Refunded 5")

	// The imitator has now used nothing, so the victim comes first.
	p.waitFor("the other bill, unchanged", hasFirstCaller("victim", "4 of 5", "80%"))
	api.expect(20, imitator, 200) // the whole raised quota, since its usage was reset
}

// The quota counts by org, but a block by user covers only the user of that name. An operator who enters the name of an
// org must not believe that the whole org is blocked.
func TestBlockingAnOrgAsAUserWarns(t *testing.T) {
	t.Parallel()
	api := startPaidAPI(t, "claim:org")
	api.expect(1, api.token("acme", "default"), 200) // the gateway knows the org of a JWT only from its usage

	api.openCustomers().submit("addBlock", "not everybody whose claim org is", "by", "user", "value", "acme")
}

func TestBlocksOfClaims(t *testing.T) {
	t.Parallel()
	api := startPaidAPI(t, "claim:org")
	const org = "<b>a=b</b>" // must stay text, and one value
	web := api.addKey("web", org)
	api.addKey("app", org)
	api.expect(1, web, 200)

	p := api.openCustomers()
	p.submit("addBlock", "Blocked org="+org, "by", "claim", "claim", "org", "value", org)
	p.waitFor("the block in the list", has("#blocks li", "org="+org)+" && "+has("#blocks small", "claim"))
	api.expect(1, web, 403)

	// The list leads to the org, and the org to its keys. A key's dialog says why it is blocked.
	p.click("#blocks .plain")
	p.waitFor("the blocked org", has("#caller-title", org)+" && "+has("#caller .notice", "blocked until"))
	p.click("#caller .rows .plain")
	p.waitFor("the reason", has("#caller .notice", "blocked as part of org="+org))
	p.click("#caller .heading button") // Close

	p.submit("unblock", "Unblocked org="+org)
	api.expect(1, web, 200)

	// The block of a single key shows at its org, and can be ended there.
	p.submit("addBlock", "Blocked key:web", "by", "user", "value", "key:web")
	p.waitFor("the blocked key", has("#usage tr", "1 of 2 keys blocked"))
	p.click("#usage button")
	p.submit("unblock", "Unblocked key:web")
	api.expect(1, web, 200)
	p.expectNoProblems()
}

func TestLifetimeQuotaHasNoPeriods(t *testing.T) {
	t.Parallel()
	api := startAPIWithLimits(t, `[
      {name: calls, key_by: "claim:org", quota: 1000, per: month, strict: true},
      {name: credits, key_by: "claim:org", quota: 5, per: lifetime, history_days: 90, strict: true}]`)
	acme := api.token("acme", "default")
	api.expect(5, acme, 200)
	api.expect(1, acme, 429)

	// The choice of the previous period must not carry over to a quota that has none.
	p := api.openCustomers()
	p.fill("#usage-period", "previous")
	p.fill("#usage-quota", "credits")
	p.waitFor("the credits", hasFirstCaller("acme", "5 of 5", "100%")+" && "+lacks("#usage-period"))
	p.waitFor("words", has("#usage-about", "requests per org, never reset"))

	p.click("#usage button")
	p.waitFor("no reset time", has(".buckets li", "credits")+" && !"+has(".buckets li", "resets in"))
	p.waitFor("days in place of periods", has("#history-range", "Last 30 days")+" && !"+has("#history-range", "month"))
	p.waitFor("the history", has("#history-amount", "5"))

	p.openForm("raiseLimit")
	p.waitFor("that it needs no end", has("#action [name=end] :checked", "never"))
	p.confirm("is 20 without an end", "number", "20")
	p.waitFor("the override", has(".buckets li", "override without an end")+" && "+has("#overrides", "without an end"))
	api.expect(1, acme, 200)

	p.submit("resetUsage", "Refunded")
	p.expectNoProblems()
}

// holdResponses delays the responses to the page's requests until release is called.
func (p *page) holdResponses() (release func()) {
	p.t.Helper()
	p.eval[bool](`((send) => {
		const released = new Promise((resolve) => { window.release = resolve; });
		window.fetch = (...request) => send(...request).finally(() => released);
		return true;
	})(window.fetch)`)
	return func() { p.eval[bool](`(release(), true)`) }
}

// While a response is late, the page shows no stale numbers, and does not lose a secret that is shown only once.
func TestSlowResponses(t *testing.T) {
	t.Parallel()
	api := startPaidAPI(t, "claim:org")
	api.expect(1, api.addKey("web", "acme"), 200)
	p := api.openCustomers()
	p.waitFor("this month", has("#usage", "acme"))

	release := p.holdResponses()
	p.fill("#usage-period", "previous")
	p.waitFor("no numbers of the wrong month", lacks("#usage tr"))

	// The key web is rotated, and that response is held too.
	p.openForm("rotateKey")
	p.click(".submit button")
	p.eval[bool](`(document.querySelector("#action")
		.addEventListener("close", () => { window.wasClosed = true; }), true)`)
	p.click(".submit button:last-child") // Close, while the new secret is on its way
	p.waitFor("that the user has tried to close the form", "window.wasClosed")

	release()
	// The form is open again, although the user has closed it.
	p.waitFor("the new secret", has("#action[open]", "Copy the key now"))
}

// Without Redis there is no list, but an operator can still act on a caller.
func TestAnonymousCallerWithoutRedis(t *testing.T) {
	t.Parallel()
	requireBrowser(t)
	node := harness.Start(t, harness.Config{
		Token: adminToken,
		Sections: `
routes:
  - path: /a
    respond: {}
    rate_limit: {key_by: "header:X-Team", rate: 1, per: day}
  - path: /b
    respond: {}
    rate_limit: {key_by: ip, quota: 1, per: month}
`,
	}.YAML())

	// The requests go to /a. They have no X-Team and no valid token, so the caller is known only by its address.
	api := &paidAPI{t: t, node: node}
	api.expect(1, "none", 200)
	api.expect(1, "none", 429)

	p := api.openCustomers()
	p.waitFor("the list of the quota of /b, which needs no Redis", has("#usage-footer", "0 callers"))
	p.fill("#search", "127.0.0.1")
	p.click("#search-form button")
	p.submit("raiseLimit", "is unlimited until", "number", "unlimited")
	api.expect(3, "none", 200) // more than the 1 a day of /a

	p.submit("blockCaller", "Blocked 127.0.0.1 until")
	api.expect(1, "none", 403)
	p.submit("unblock", "Unblocked")
	api.expect(1, "none", 200)

	// The block of a whole network can be ended from the dialog of one of its addresses.
	p.click("#caller .heading button") // Close
	p.submit("addBlock", "Blocked", "value", "127.0.0.0/24")
	// The search still has 127.0.0.1.
	p.click("#search-form button")
	p.submit("unblock", "Unblocked 127.0.0.0/24")
	p.expectNoProblems()
}

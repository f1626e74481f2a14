package admin

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// contentSecurityPolicy forbids inline scripts, resources of other origins and embedding in frames.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; " +
	"connect-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'"

var errOtherOrigin = fiber.NewError(fiber.StatusForbidden, "the Origin must match the origin of this page")

// authenticator finds out who sends a request, and checks the Host header.
type authenticator struct {
	names    []string // allowed in the Host header, besides IP addresses and localhost
	access   func() *config.AdminAccess
	compiled atomic.Pointer[accounts]
	throttle *loginThrottle
	logouts  *Logouts
	started  <-chan struct{} // see [Options.Started]
	now      func() time.Time
	log      zerolog.Logger
}

func newAuthenticator(opts Options) *authenticator {
	return &authenticator{
		names:    opts.AllowedHosts,
		access:   opts.Access,
		throttle: newLoginThrottle(),
		logouts:  opts.Logouts,
		started:  opts.Started,
		now:      opts.Now,
		// An attacker who tries many tokens must not fill the log.
		log: opts.Log.Sample(&zerolog.BurstSampler{Burst: 5, Period: time.Second}),
	}
}

// accounts returns the accounts of the running configuration. It compiles them again after a reload.
func (a *authenticator) accounts() *accounts {
	access := a.access()
	compiled := a.compiled.Load()
	if compiled == nil || compiled.AdminAccess != access {
		compiled = compileAccounts(access)
		a.compiled.Store(compiled)
	}

	return compiled
}

// credentials are the parts of a request that identify its user.
type credentials struct {
	conn   *conn
	header *fasthttp.RequestHeader
}

// credentialsOf returns the credentials of a request. They stay valid until the response has been sent.
func credentialsOf(c fiber.Ctx) credentials {
	return credentials{conn: connOf(c), header: &c.Request().Header}
}

// userKey is the key of the [user] in the locals of a request.
type userKey struct{}

// userOf returns the user of a request. If nobody is authenticated, it returns a user without a role.
func userOf(c fiber.Ctx) user { return fiber.Locals[user](c, userKey{}) }

// secureHeaders is the middleware that sets the security headers of every response. It sets them after the handler has
// run, to override the values that the handlers of built-in endpoints set.
func secureHeaders(c fiber.Ctx) error {
	err := c.Next()
	setSecurityHeaders(c)

	return err
}

func setSecurityHeaders(c fiber.Ctx) {
	c.Set(fiber.HeaderXContentTypeOptions, "nosniff")
	c.Set(fiber.HeaderCacheControl, "no-store")
	c.Set(fiber.HeaderXFrameOptions, "DENY")
	c.Set(fiber.HeaderReferrerPolicy, "same-origin") // with no-referrer, browsers send "Origin: null" with forms
	c.Set("Cross-Origin-Resource-Policy", "same-origin")
	c.Set("Cross-Origin-Opener-Policy", "same-origin")

	if c.GetRespHeader(fiber.HeaderContentSecurityPolicy) == "" { // the built-in /docs page has its own
		c.Set(fiber.HeaderContentSecurityPolicy, contentSecurityPolicy)
	}
}

// checkHost is the middleware that prevents DNS rebinding. It rejects unknown names in the Host header, because an
// attacker's DNS server could resolve them to this port.
func (a *authenticator) checkHost(c fiber.Ctx) error {
	host := c.Get(fiber.HeaderHost)
	if withoutPort, _, err := net.SplitHostPort(host); err == nil {
		host = withoutPort
	}

	_, err := netip.ParseAddr(strings.Trim(host, "[]"))
	isIP := err == nil
	isHost := func(name string) bool { return strings.EqualFold(host, name) }
	if isIP || isHost("localhost") || slices.ContainsFunc(a.names, isHost) {
		return c.Next()
	}

	connOf(c).setUser(user{})
	return fiber.NewError(fiber.StatusMisdirectedRequest,
		"the Host must be an IP address, localhost, admin.host or one of admin.allowed_hosts")
}

// requireUser is the middleware that authenticates a request. It rejects unknown users, except on the login page and
// in health checks. It also rejects changes that a page on another site may have sent.
//
// The port has read the whole body before this runs. So a user cannot authenticate, hold back the body, and complete
// the request after the account has been removed.
func (a *authenticator) requireUser(c fiber.Ctx) error {
	isRead := c.Method() == fiber.MethodGet || c.Method() == fiber.MethodHead

	// The page's scripts, style sheet and icon are not secret, and the login page needs some of them. An outdated
	// cookie must not delay the next login, so it is not checked here.
	isPublicRead := isRead && (strings.HasPrefix(c.Path(), pagePath) || config.IsHealthCheck(c.Path()))
	isPublic := c.Path() == "/login" || isPublicRead
	if isPublic && a.accounts().NeedsLogin() {
		connOf(c).setUser(user{})
		return c.Next()
	}

	u := a.authenticate(credentialsOf(c))
	if !connOf(c).setUser(u) {
		return fiber.ErrServiceUnavailable
	}

	if u.Method == authOpen && c.Path() == "/route" && !isFromOtherSite(c) {
		isRead = true // POST /route is only a dry run, so a read-only port allows it
	}

	switch {
	case u.Method == authOpen && !isRead:
		return fiber.NewError(fiber.StatusForbidden, "read-only without admin.token")
	case u.Method == authUnknown && isRead && strings.Contains(c.Get(fiber.HeaderAccept), "text/html"):
		return redirect(c, "login")
	case u.Method == authUnknown:
		c.Set(fiber.HeaderWWWAuthenticate, `Bearer realm="admin"`)
		return fiber.NewError(fiber.StatusUnauthorized, "admin token required")
	case u.Method != authToken && !isRead && !isSameOrigin(c):
		// Prevent CSRF. Unlike a bearer token, a browser adds cookies to cross-site requests by itself, including the
		// cookie of a single sign-on proxy.
		return errOtherOrigin
	}

	fiber.Locals(c, userKey{}, u)

	return c.Next()
}

// requireSameUser authenticates a request again after it has waited. It calls the next handler only if the user and the
// role are unchanged. In the meantime, the session may have ended, or a reload may have changed the account.
func (a *authenticator) requireSameUser(c fiber.Ctx) error {
	if a.authenticate(credentialsOf(c)) != userOf(c) {
		return fiber.NewError(fiber.StatusUnauthorized, "the session has ended")
	}

	return c.Next()
}

// requireRole returns a middleware that responds with 403 unless the user has the given role or a higher one.
func (a *authenticator) requireRole(role config.Role) fiber.Handler {
	return func(c fiber.Ctx) error {
		u := userOf(c)
		if u.Role.Includes(role) {
			return c.Next()
		}

		a.log.Warn().
			Str("who", u.Name).
			Stringer("address", a.accounts().clientIP(credentialsOf(c))).
			Str("endpoint", endpointOf(c)).
			Msg("administrator lacks a role")

		return fiber.NewError(fiber.StatusForbidden,
			fmt.Sprintf("this needs the role %s in admin.tokens, but %q has %s", role, u.Name, cmp.Or(u.Role, "none")))
	}
}

// authenticate returns the user that the credentials identify, or an unknown user. It only looks at the first of these
// that the request has: the header of a trusted proxy, the Authorization header, the session cookie. If no account is
// configured, everyone may read everything.
func (a *authenticator) authenticate(sent credentials) user {
	accounts := a.accounts()
	if !accounts.NeedsLogin() {
		return user{Role: config.RoleAdmin, Method: authOpen}
	}

	if u, found := accounts.namedByProxy(sent); found {
		return u
	}

	if header := string(sent.header.Peek(fiber.HeaderAuthorization)); header != "" {
		scheme, token, _ := strings.Cut(header, " ")
		if !strings.EqualFold(scheme, "Bearer") {
			return user{}
		}
		return a.checkToken(sent.conn, token).user(authToken)
	}

	_, account := a.checkSession(sent)
	return account.user(authCookie)
}

// checkSession returns the session in a request's cookie, and its account. The account is nil if there is no such
// cookie, or if the session has ended.
func (a *authenticator) checkSession(sent credentials) (session, *tokenAccount) {
	cookie := string(sent.header.Cookie(sessionCookie))
	if cookie == "" {
		return session{}, nil
	}

	// A starting node has not fetched the logouts yet. That takes a few seconds at most, even if Redis is down.
	select {
	case <-a.started:
	default:
		select {
		case <-a.started:
		case <-sent.conn.ctx.Done(): // only here, or a logout could be lost when its client disconnects
			return session{}, nil
		}
	}

	// Anybody can put a token into a cookie, so it is throttled like any other.
	s := a.accounts().openSession(cookie)
	account := a.checkToken(sent.conn, s.token)
	if !a.now().Before(s.expiry) || a.logouts.hasEnded(s) {
		return session{}, nil
	}
	return s, account
}

// isSameOrigin reports whether the request comes from a page of this port. It returns false without an Origin header.
func isSameOrigin(c fiber.Ctx) bool {
	origin, err := url.Parse(c.Get(fiber.HeaderOrigin))
	if err != nil || origin.Host == "" {
		return false
	}

	return (origin.Scheme == "http" || origin.Scheme == "https") && origin.Host == c.Get(fiber.HeaderHost)
}

// isFromOtherSite reports whether a browser has sent the request on behalf of a page from another origin.
func isFromOtherSite(c fiber.Ctx) bool {
	// Only browsers send this header. "none" means that the user has entered the address.
	site := c.Get("Sec-Fetch-Site")
	return site != "" && site != "same-origin" && site != "none"
}

// login responds to POST /login by exchanging a token for a session cookie. requireUser lets this path through without
// its CSRF check, so login checks the Origin itself.
func (a *authenticator) login(c fiber.Ctx) error {
	if !isSameOrigin(c) {
		return errOtherOrigin
	}

	// Read the token only from the form in the body. FormValue would also accept it in the URL, which proxies log.
	var token string
	if len(c.BodyRaw()) <= maxBodyBytes {
		token = string(c.Request().PostArgs().Peek("token"))
	}

	account := a.checkToken(connOf(c), token)
	if account == nil {
		c.Set(fiber.HeaderContentType, contentTypes[".html"])
		return c.Status(fiber.StatusUnauthorized).Send(loginFailedPage())
	}

	connOf(c).setUser(account.user(authToken)) // the first session of an account takes a while
	expiry := a.logouts.expiryOfNew(account.keys().accountID, a.now())
	setCookie(c, account.newSession(token, expiry), int(sessionTTL/time.Second))

	return redirect(c, "./")
}

// logout responds to POST /logout. It ends the session in the cookie on all nodes, even if a token or a proxy has
// authenticated the request. It writes no audit event, with which a viewer could evict all others.
func (s *Server) logout(c fiber.Ctx) error {
	if current, account := s.auth.checkSession(credentialsOf(c)); account != nil {
		change, err := s.opts.Logouts.end(current, s.opts.Now())
		if err != nil {
			return withStatus(fiber.StatusServiceUnavailable, fmt.Errorf("cannot end the session: %w", err))
		}

		// If the change is not durable yet, it is in effect anyway, and keeps spreading to the other nodes and Redis.
		s.opts.Shared.Commit(context.WithoutCancel(c.Context()), change)
	}

	setCookie(c, "", -1)
	return redirect(c, "login")
}

func whoami(c fiber.Ctx) error { return sendJSON(c, fiber.StatusOK, userOf(c)) }

// redirect redirects to a path that is relative to the root of this port. The Location is relative too, such as
// ../login, because a proxy may serve the port under a path prefix that this node does not know.
func redirect(c fiber.Ctx, to string) error {
	depth := max(strings.Count(c.Path(), "/")-1, 0)

	return c.Redirect().Status(fiber.StatusSeeOther).To(strings.Repeat("../", depth) + to)
}

// setCookie sets the session cookie for age seconds, or deletes it if age is negative. The cookie is Secure if the
// browser uses https. That is read from the Origin header, so it also works behind a proxy that terminates TLS.
//
// The cookie has no Path attribute, so browsers send it only to the directory of the login page and below. Other
// services behind the same proxy never receive it. Fiber's Cookie method is not used, because it would add Path=/.
func setCookie(c fiber.Ctx, value string, age int) {
	cookie := http.Cookie{
		Name:     sessionCookie,
		Value:    value,
		MaxAge:   age,
		HttpOnly: true,
		SameSite: http.SameSiteStrictMode,
		Secure:   strings.HasPrefix(c.Get(fiber.HeaderOrigin), "https://"),
	}
	c.Set(fiber.HeaderSetCookie, cookie.String())
}

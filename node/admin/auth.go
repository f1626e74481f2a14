package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// contentSecurityPolicy forbids inline scripts, resources of other origins and embedding in frames.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; " +
	"form-action 'self'; frame-ancestors 'none'; base-uri 'none'"

// maxLoginBytes bounds the body of a login.
const maxLoginBytes = 4 << 10

var (
	errOtherOrigin  = errors.New("the Origin must match the origin of this page")
	errSessionEnded = errors.New("the session has ended")
)

// authenticator finds out who sends a request, and checks the Host header.
type authenticator struct {
	names    []string // allowed in the Host header, besides IP addresses and localhost
	access   func() *config.AdminAccess
	compiled atomic.Pointer[accounts]
	throttle *loginThrottle
	now      func() time.Time
	log      zerolog.Logger
}

func newAuthenticator(opts Options) *authenticator {
	return &authenticator{
		names: opts.AllowedHosts, access: opts.Access, throttle: newLoginThrottle(), now: opts.Now,
		// An attacker who guesses tokens must not fill the log.
		log: opts.Log.Sample(&zerolog.BurstSampler{Burst: 5, Period: time.Second}),
	}
}

// accounts returns the accounts of the running configuration.
func (a *authenticator) accounts() *accounts {
	access, compiled := a.access(), a.compiled.Load()
	if compiled == nil || compiled.AdminAccess != access {
		compiled = compileAccounts(access)
		a.compiled.Store(compiled)
	}
	return compiled
}

// userKey is the key of the [user] in the context of a request.
type userKey struct{}

func userOf(r *http.Request) user {
	u, _ := r.Context().Value(userKey{}).(user)
	return u
}

// bodyTimeout keeps slow bodies from occupying all connections.
const bodyTimeout = 5 * time.Second

// requireAuth rejects requests with a Host header that is not allowed, and requests from unknown users.
func (a *authenticator) requireAuth(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		secureHeaders(w.Header())
		isRead := r.Method == http.MethodGet || r.Method == http.MethodHead
		u := a.authenticate(r)
		if u.Method == authOpen && r.URL.Path == "/route" && !isFromOtherSite(r) {
			isRead = true // its POST changes nothing
		}
		if r.ContentLength != 0 {
			_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyTimeout)) // net/http supports it
		}
		switch {
		case !a.acceptsHost(r.Host):
			writeError(w, http.StatusMisdirectedRequest, errors.New("the Host must be an IP address, localhost, admin.host or one of admin.allowed_hosts"))
		case u.Method == authOpen && !isRead:
			writeError(w, http.StatusForbidden, errors.New("read-only without admin.token"))
		case r.URL.Path == "/login", isRead && strings.HasPrefix(r.URL.Path, pagePath):
			next.ServeHTTP(w, r) // the files are not secret, and the login page needs them
		case u.Method == authUnknown && isRead && strings.Contains(r.Header.Get("Accept"), "text/html"):
			redirect(w, r, "login")
		case u.Method == authUnknown:
			w.Header().Set("WWW-Authenticate", `Bearer realm="admin"`)
			writeError(w, http.StatusUnauthorized, errors.New("admin token required"))
		case strings.HasPrefix(r.URL.Path, "/debug/") && isFromOtherSite(r):
			writeError(w, http.StatusForbidden, errors.New("cross-site requests for profiles are not allowed"))
		case u.Method != authToken && !isRead && !isSameOrigin(r):
			// Browsers send cookies, including a proxy's, with cross-site requests too.
			writeError(w, http.StatusForbidden, errOtherOrigin)
		default:
			known := r.WithContext(context.WithValue(r.Context(), userKey{}, u))
			known.Body = checkedBody{r.Body, func() bool { return a.authenticate(r) == u }}
			next.ServeHTTP(w, known)
		}
	})
}

// checkedBody fails at its end if the sender has lost the role in the meantime. Otherwise, an administrator could open
// a request, and finish it days after the removal of the token.
type checkedBody struct {
	io.ReadCloser

	isSameUser func() bool
}

// Read implements [io.Reader].
func (b checkedBody) Read(to []byte) (int, error) {
	n, err := b.ReadCloser.Read(to)
	if err == io.EOF && !b.isSameUser() {
		return 0, errSessionEnded
	}
	return n, err
}

// requireRole rejects requests from users with a lower role.
func (a *authenticator) requireRole(role config.Role, next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		u := userOf(r)
		if u.Role.Includes(role) {
			next(w, r)
			return
		}
		a.log.Warn().Str("who", u.Name).Stringer("address", a.accounts().clientIP(r)).Str("endpoint", r.Pattern).Msg("administrator lacks a role")
		writeError(w, http.StatusForbidden, fmt.Errorf("this needs the role %s in admin.tokens, but %q has %s", role, u.Name, cmp.Or(u.Role, "none")))
	}
}

// secureHeaders sets the security headers of every response. The built-in /docs page replaces the
// Content-Security-Policy.
func secureHeaders(h http.Header) {
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Frame-Options", "DENY")
	h.Set("Referrer-Policy", "same-origin") // with no-referrer, browsers send "Origin: null" with forms
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
}

// authenticate uses the first of these that a request has: the header of a trusted proxy, the Authorization header, the
// cookie. If there is no account, everyone can read everything.
func (a *authenticator) authenticate(r *http.Request) user {
	accounts := a.accounts()
	if !accounts.NeedsLogin() {
		return user{Role: config.RoleAdmin, Method: authOpen}
	}
	if u, found := accounts.namedByProxy(r); found {
		return u
	}
	if header := r.Header.Get("Authorization"); header != "" {
		scheme, given, _ := strings.Cut(header, " ")
		if !strings.EqualFold(scheme, "Bearer") {
			return user{}
		}
		return a.checkToken(r, given).user(authToken)
	}
	if cookie, err := r.Cookie(sessionCookie); err == nil {
		return accounts.withSession(cookie.Value, a.now()).user(authCookie)
	}
	return user{}
}

// acceptsHost rejects names that the DNS of an attacker could resolve to this port.
func (a *authenticator) acceptsHost(host string) bool {
	if h, _, err := net.SplitHostPort(host); err == nil {
		host = h
	}
	_, err := netip.ParseAddr(strings.Trim(host, "[]"))
	isHost := func(name string) bool { return strings.EqualFold(host, name) }
	return err == nil || isHost("localhost") || slices.ContainsFunc(a.names, isHost)
}

// isSameOrigin reports whether the request comes from a page of this port. Without an Origin header, it does not.
func isSameOrigin(r *http.Request) bool {
	origin, err := url.Parse(r.Header.Get("Origin"))
	return err == nil && (origin.Scheme == "http" || origin.Scheme == "https") && origin.Host != "" && origin.Host == r.Host
}

// isFromOtherSite reports whether a browser sends the request for a page of another origin. A link or an image is
// enough to start a profile, and without an admin token no login protects the port.
func isFromOtherSite(r *http.Request) bool {
	site := r.Header.Get("Sec-Fetch-Site") // only browsers send it; none: the user has entered the address
	return site != "" && site != "same-origin" && site != "none"
}

// login returns a session cookie for the token. It needs no authentication, so only the login page itself may send it.
func (a *authenticator) login(w http.ResponseWriter, r *http.Request) {
	if !isSameOrigin(r) {
		writeError(w, http.StatusForbidden, errOtherOrigin)
		return
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxLoginBytes)
	token := r.PostFormValue("token")
	account := a.checkToken(r, token)
	if account == nil {
		w.Header().Set("Content-Type", contentTypes[".html"])
		w.WriteHeader(http.StatusUnauthorized)
		_, _ = w.Write(loginFailedPage()) // fails only if the client has disconnected
		return
	}
	setCookie(w, r, account.newSession(token, a.now()), int(sessionTTL/time.Second))
	redirect(w, r, "./")
}

func (a *authenticator) logout(w http.ResponseWriter, r *http.Request) {
	setCookie(w, r, "", -1)
	redirect(w, r, "login")
}

// redirect redirects to a path below the root of this port. The Location is relative, because a proxy may have added a
// prefix that only the browser knows.
func redirect(w http.ResponseWriter, r *http.Request, to string) {
	w.Header().Set("Location", strings.Repeat("../", strings.Count(r.URL.Path, "/")-1)+to)
	w.WriteHeader(http.StatusSeeOther)
}

// setCookie sets the session cookie, or deletes it if age is negative. If the browser uses https, even through a load
// balancer that terminates TLS, the cookie is for https only. Without a Path attribute, browsers send it only below the
// directory of the login page. So other services behind the same proxy never receive it.
func setCookie(w http.ResponseWriter, r *http.Request, value string, age int) {
	http.SetCookie(w, &http.Cookie{
		Name: sessionCookie, Value: value, MaxAge: age, HttpOnly: true,
		SameSite: http.SameSiteStrictMode, Secure: strings.HasPrefix(r.Header.Get("Origin"), "https://"),
	})
}

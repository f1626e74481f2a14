package echoserver

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"strings"
)

// loginPage is a form that only asks for a name. A real login service would also ask for a password.
const loginPage = `<!doctype html><meta charset="utf-8"><title>Login</title>
<form method="post"><label>Your name <input name="user" required pattern="[a-z]+" autofocus></label>
<button>Log in</button></form>
`

const sessionCookie = "demo_session"

// loginService is an example of an authorization service for forward_auth. The gateway calls its /check for each
// request.
type loginService struct {
	key []byte // signs the session cookies
}

// NewLoginService returns the example login service that the shipped configuration uses. Anybody can log in with any
// name, so it must not be used in production.
func NewLoginService() http.Handler {
	s := loginService{key: make([]byte, 32)}
	_, _ = rand.Read(s.key) // never fails
	mux := http.NewServeMux()
	mux.HandleFunc("/check", s.check)
	mux.HandleFunc("GET /login", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(loginPage)) })
	mux.HandleFunc("POST /login", s.login)
	return mux
}

// check is the forward_auth endpoint. With a valid session cookie, it responds with 200 and the user's name in X-User.
// Otherwise, it responds with a redirect to the login page, which the gateway passes on to the client.
func (s loginService) check(w http.ResponseWriter, r *http.Request) {
	cookie, err := r.Cookie(sessionCookie)
	if err == nil {
		user, _, _ := strings.Cut(cookie.Value, ".")
		if hmac.Equal([]byte(cookie.Value), []byte(s.session(user))) {
			w.Header().Set("X-User", user)
			return
		}
	}

	http.Redirect(w, r, "/login", http.StatusFound)
}

// login responds to the login form by setting a session cookie.
func (s loginService) login(w http.ResponseWriter, r *http.Request) {
	user := r.PostFormValue("user")
	isLowerCase := strings.Trim(user, "abcdefghijklmnopqrstuvwxyz") == ""
	if user == "" || !isLowerCase {
		http.Error(w, "user: must be a name in lower-case letters", http.StatusBadRequest)
		return
	}

	http.SetCookie(w, &http.Cookie{
		Name:     sessionCookie,
		Value:    s.session(user),
		Path:     "/",
		HttpOnly: true,
		SameSite: http.SameSiteLaxMode,
	})
	http.Redirect(w, r, "/api/account/me", http.StatusSeeOther)
}

// session returns the value of a user's session cookie: the name, a dot, and the HMAC of the name in hex.
func (s loginService) session(user string) string {
	mac := hmac.New(sha256.New, s.key)
	mac.Write([]byte(user))
	return user + "." + hex.EncodeToString(mac.Sum(nil))
}

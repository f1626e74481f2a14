package echoserver

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"strings"
)

// loginPage lets everybody choose a name. A real login service also wants a password.
const loginPage = `<!doctype html><meta charset="utf-8"><title>Login</title>
<form method="post"><label>Your name <input name="user" required pattern="[a-z]+" autofocus></label> <button>Log in</button></form>
`

const sessionCookie = "demo_session"

// loginService is an example for forward_auth. The gateway asks /check about each request.
type loginService struct{ key []byte }

// NewLoginService returns the login service of the shipped configuration. Everybody can log in with any name.
func NewLoginService() http.Handler {
	s := loginService{make([]byte, 32)}
	_, _ = rand.Read(s.key) // never fails
	mux := http.NewServeMux()
	mux.HandleFunc("/check", s.check)
	mux.HandleFunc("GET /login", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(loginPage)) })
	mux.HandleFunc("POST /login", s.login)
	return mux
}

// check names the user. Without a session, the answer is for the client: it leads to the login page.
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

func (s loginService) login(w http.ResponseWriter, r *http.Request) {
	user := r.PostFormValue("user")
	if user == "" || strings.Trim(user, "abcdefghijklmnopqrstuvwxyz") != "" {
		http.Error(w, "user: must be a name in lower-case letters", http.StatusBadRequest)
		return
	}
	http.SetCookie(w, &http.Cookie{Name: sessionCookie, Value: s.session(user), Path: "/", HttpOnly: true, SameSite: http.SameSiteLaxMode})
	http.Redirect(w, r, "/api/account/me", http.StatusSeeOther)
}

// session returns the value of the cookie for a user.
func (s loginService) session(user string) string {
	mac := hmac.New(sha256.New, s.key)
	mac.Write([]byte(user))
	return user + "." + hex.EncodeToString(mac.Sum(nil))
}

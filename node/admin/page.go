package admin

import (
	"bytes"
	"embed"
	"net/http"
	"path"
	"strconv"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// pagePath is the URL path of the files that the pages load.
const pagePath = "/page/"

//go:embed page
var pageFiles embed.FS

//nolint:gochecknoglobals // a table
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".svg":  "image/svg+xml",
}

// readPage returns an embedded file. It panics if the file does not exist.
func readPage(name string) []byte {
	body, err := pageFiles.ReadFile("page/" + name)
	if err != nil {
		panic("BUG: embedded file is missing: " + err.Error())
	}
	return body
}

// loginFailedPage returns the login page with an error message.
func loginFailedPage() []byte {
	const reason = `<p class="wrong" role="alert">✕ That is not the admin token.</p>`
	return bytes.Replace(readPage("login.html"), []byte("<!-- error -->"), []byte(reason), 1)
}

// page responds with one of the pages.
func page(name string) http.HandlerFunc {
	body := readPage(name)
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", contentTypes[".html"])
		_, _ = w.Write(body) // fails only if the client has disconnected
	}
}

// pageFile responds to GET /page/{file}.
func pageFile(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("file")
	body, err := pageFiles.ReadFile("page/" + name)
	kind := contentTypes[path.Ext(name)]
	if err != nil || kind == "" || path.Ext(name) == ".html" {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", kind)
	_, _ = w.Write(body) // fails only if the client has disconnected
}

// routeDetail responds to GET /routes/{index}. The settings need the same role as GET /config.
func (s *Server) routeDetail(w http.ResponseWriter, r *http.Request) {
	if index, err := strconv.Atoi(r.PathValue("index")); err == nil {
		if detail, found := s.opts.RouteDetail(index, userOf(r).Role.Includes(config.RoleOperator)); found {
			s.writeJSON(w, http.StatusOK, detail)
			return
		}
	}
	err := check.Errorf("index", "must be the position of a route in GET /cluster, from 0, got %.20q", r.PathValue("index"))
	writeError(w, http.StatusNotFound, err)
}

package admin

import (
	"bytes"
	"embed"
	"path"
	"strconv"

	"github.com/gofiber/fiber/v3"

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

// page returns a handler that responds with the named HTML file.
func page(name string) fiber.Handler {
	body := readPage(name)
	return func(c fiber.Ctx) error {
		c.Set(fiber.HeaderContentType, contentTypes[".html"])
		return c.Send(body)
	}
}

// pageFile responds to GET /page/FILE with a script, the style sheet or the icon. It needs no login, so it does not
// serve the HTML files. Fiber's static middleware would serve those too, and keep a second copy of each file in its
// cache.
func pageFile(c fiber.Ctx) error {
	name := c.Params("file")
	body, err := pageFiles.ReadFile("page/" + name)
	contentType := contentTypes[path.Ext(name)]
	if err != nil || contentType == "" || path.Ext(name) == ".html" {
		return fiber.ErrNotFound
	}

	c.Set(fiber.HeaderContentType, contentType)

	return c.Send(body)
}

// routeDetail responds to GET /routes/INDEX. It includes the route's settings only for users who may also read GET
// /config.
func (s *Server) routeDetail(c fiber.Ctx) error {
	text, err := pathParam(c, "index")
	if err != nil {
		return err
	}

	withSettings := userOf(c).Role.Includes(config.RoleOperator)
	if index, err := strconv.Atoi(text); err == nil {
		if detail, found := s.opts.RouteDetail(index, withSettings); found {
			return sendJSON(c, fiber.StatusOK, detail)
		}
	}

	return withStatus(fiber.StatusNotFound,
		check.Errorf("index", "must be the position of a route in GET /cluster, from 0, got %.20q", text))
}

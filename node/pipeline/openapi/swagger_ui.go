package openapi

import (
	_ "embed"
	"strings"

	"github.com/swaggest/swgui/v5/static"
)

// Policy returns the Content-Security-Policy of a page that may also send requests to the hosts of a route. Swagger UI
// needs inline styles. Scripts must come from the gateway, but images must not: with one in a description, an upstream
// could send any GET request with the cookies of the reader.
func Policy(hosts []string) string {
	connect := "connect-src 'self'"
	for _, host := range hosts {
		if !strings.HasPrefix(host, "[") { // a policy cannot name IPv6 addresses
			connect += " " + host + ":*"
		}
	}
	return "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src data: blob:; media-src 'none'; " +
		"object-src 'none'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " + connect
}

//go:embed index.html
var index []byte

//go:embed init.js
var initScript []byte

// Asset is one file of the page.
type Asset struct {
	Path, ContentType, Encoding string
	Body                        []byte
}

// Assets returns all files of the Swagger UI page, which needs no others and no inline scripts. The library contains
// some of them only compressed. They are sent as they are, because all browsers support gzip.
func Assets() []Asset {
	const (
		html = "text/html; charset=utf-8"
		js   = "text/javascript; charset=utf-8"
		css  = "text/css; charset=utf-8"
	)
	return []Asset{
		{Path: "/docs", ContentType: html, Body: index},
		{Path: "/docs/init.js", ContentType: js, Body: initScript},
		{Path: "/docs/swagger-ui-bundle.js", ContentType: js, Encoding: "gzip", Body: readAsset("swagger-ui-bundle.js.gz")},
		{Path: "/docs/swagger-ui.css", ContentType: css, Encoding: "gzip", Body: readAsset("swagger-ui.css.gz")},
	}
}

func readAsset(name string) []byte {
	body, err := static.FS.ReadFile(name)
	if err != nil {
		panic("BUG: embedded asset is missing: " + err.Error())
	}
	return body
}

// Command plainfiber is the shortest proxy on Fiber that streams responses. It has no features, and the small default buffers of fasthttp.
// It shows how much memory the libraries need for downloads, with little room for garbage. UPSTREAM is a URL without a path.
//
//	plainfiber LISTEN UPSTREAM
package main

import (
	"crypto/tls"
	"log"
	"math"
	"os"
	"runtime/debug"
	"strings"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"
)

func main() {
	debug.SetGCPercent(10)
	scheme, addr, _ := strings.Cut(os.Args[2], "://")
	upstream := &fasthttp.HostClient{
		Addr: addr, IsTLS: scheme == "https", TLSConfig: &tls.Config{InsecureSkipVerify: true}, MaxConns: math.MaxInt32,
		StreamResponseBody: true, MaxResponseBodySize: 1, // larger bodies are streamed
	}
	app := fiber.New()
	app.Use(func(c fiber.Ctx) error {
		c.Request().URI().SetScheme(scheme)
		return upstream.Do(c.Request(), c.Response())
	})
	log.Fatal(app.Listen(os.Args[1], fiber.ListenConfig{DisableStartupMessage: true}))
}

// Command plainfiber is the shortest proxy on Fiber that streams responses. It has no features, and the small default buffers of fasthttp.
// It shows how much memory the libraries need for downloads.
//
//	plainfiber LISTEN UPSTREAM
package main

import (
	"log"
	"math"
	"os"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"
)

func main() {
	// Bodies above MaxResponseBodySize are streamed.
	upstream := &fasthttp.HostClient{Addr: os.Args[2], MaxConns: math.MaxInt32, StreamResponseBody: true, MaxResponseBodySize: 1}
	app := fiber.New()
	app.Use(func(c fiber.Ctx) error { return upstream.Do(c.Request(), c.Response()) })
	log.Fatal(app.Listen(os.Args[1], fiber.ListenConfig{DisableStartupMessage: true}))
}

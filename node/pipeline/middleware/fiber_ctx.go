package middleware

import (
	"bufio"
	"cmp"

	"github.com/gofiber/fiber/v3"
)

// fiberCtx overrides two methods of Fiber's context. Params returns the parameters of the gateway's route.
// SendStreamWriter recovers from panics, because Fiber runs the writer in its own goroutine, where a panic would crash
// the process.
//
// The other methods only return the wrapper instead of the embedded context, so that chained calls such as
// c.Status(200).SendStreamWriter(f) still reach the two overrides.
type fiberCtx struct{ *fiber.DefaultCtx }

// Status implements [fiber.Ctx].
func (c *fiberCtx) Status(status int) fiber.Ctx {
	c.DefaultCtx.Status(status)
	return c
}

// Type implements [fiber.Ctx].
func (c *fiberCtx) Type(extension string, charset ...string) fiber.Ctx {
	c.DefaultCtx.Type(extension, charset...)
	return c
}

// Params implements [fiber.Ctx].
func (c *fiberCtx) Params(name string, defaultValue ...string) string {
	req := &callOf(c).req
	return cmp.Or(req.Params(req.Path, name), cmp.Or(defaultValue...))
}

// Req implements [fiber.Ctx].
func (c *fiberCtx) Req() fiber.Req { return fiberReq{c.DefaultCtx.Req(), c} }

// Res implements [fiber.Ctx].
func (c *fiberCtx) Res() fiber.Res { return fiberRes{c.DefaultCtx.Res(), c} }

// SendStreamWriter implements [fiber.Ctx]. After a panic, the client sees an incomplete body.
func (c *fiberCtx) SendStreamWriter(write func(*bufio.Writer)) error {
	call := callOf(c)

	return c.DefaultCtx.SendStreamWriter(func(w *bufio.Writer) {
		err := call.catchPanic(func() error {
			write(w)
			return nil
		})
		call.hasWriterPanicked.Store(err != nil)
	})
}

// fiberReq delegates Params back to the context.
type fiberReq struct {
	fiber.Req
	ctx *fiberCtx
}

// Params implements [fiber.Req].
func (r fiberReq) Params(name string, defaultValue ...string) string {
	return r.ctx.Params(name, defaultValue...)
}

// fiberRes delegates the overridden response methods back to the context.
type fiberRes struct {
	fiber.Res
	ctx *fiberCtx
}

// Status implements [fiber.Res].
func (r fiberRes) Status(status int) fiber.Ctx { return r.ctx.Status(status) }

// Type implements [fiber.Res].
func (r fiberRes) Type(ext string, charset ...string) fiber.Ctx {
	return r.ctx.Type(ext, charset...)
}

// SendStreamWriter implements [fiber.Res].
func (r fiberRes) SendStreamWriter(f func(*bufio.Writer)) error {
	return r.ctx.SendStreamWriter(f)
}

package main

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
)

// A webhook that passes gets the name of its sender as its user.
func TestWebhooksNeedAFreshValidSignature(t *testing.T) {
	t.Parallel()
	const ( // the test vector in GitHub's documentation
		secret    = "It's a Secret to Everybody"
		body      = "Hello, World!"
		signature = "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17"
	)

	sign := func(prefix string) string {
		mac := hmac.New(sha256.New, []byte(secret))
		io.WriteString(mac, prefix+body)
		return fmt.Sprintf("%x", mac.Sum(nil))
	}

	fromGitHub := http.Header{"X-Hub-Signature-256": {signature}}
	fromSlack := func(at string) http.Header {
		return http.Header{"X-Slack-Request-Timestamp": {at}, "X-Slack-Signature": {"v0=" + sign("v0:"+at+":")}}
	}
	// While Stripe rotates a secret, it sends two signatures. One valid signature is enough.
	fromStripe := func(at string) http.Header {
		return http.Header{"Stripe-Signature": {"t=" + at + ",v1=with-the-previous-secret,v1=" + sign(at+".")}}
	}

	now := fmt.Sprint(time.Now().Unix())
	expired := fmt.Sprint(time.Now().Add(-6 * time.Minute).Unix()) // more than tolerance, which is 5 minutes

	const refused = "401 Unauthorized"
	tests := []struct {
		name       string
		middleware func(fiber.Ctx, settings) error
		header     http.Header
		body       string
		want       string // the status and the body of the response
	}{
		{name: "github", middleware: github, header: fromGitHub, body: body, want: "200 github"},
		{name: "github, changed body", middleware: github, header: fromGitHub, body: "changed", want: refused},
		{name: "github, unsigned", middleware: github, header: http.Header{}, body: body, want: refused},

		{name: "slack", middleware: slack, header: fromSlack(now), body: body, want: "200 slack"},
		{name: "slack, changed body", middleware: slack, header: fromSlack(now), body: "changed", want: refused},
		{name: "slack, replayed", middleware: slack, header: fromSlack(expired), body: body, want: refused},

		{name: "stripe", middleware: stripe, header: fromStripe(now), body: body, want: "200 stripe"},
		{name: "stripe, changed body", middleware: stripe, header: fromStripe(now), body: "changed", want: refused},
		{name: "stripe, replayed", middleware: stripe, header: fromStripe(expired), body: body, want: refused},
		{name: "stripe, unsigned", middleware: stripe, header: http.Header{}, body: body, want: refused},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			app := fiber.New()
			app.Use(func(c fiber.Ctx) error { return test.middleware(c, settings{Secret: secret}) })
			// This handler stands in for the upstream.
			app.Post("/", func(c fiber.Ctx) error { return c.SendString(gateway.User(c)) })

			req := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(test.body))
			req.Header = test.header.Clone()
			resp, err := app.Test(req, fiber.TestConfig{Timeout: 0}) // the default is too short for a busy machine
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()

			text, err := io.ReadAll(resp.Body)
			if got := fmt.Sprintf("%d %s", resp.StatusCode, text); err != nil || got != test.want {
				t.Errorf("got %q, %v, want %q", got, err, test.want)
			}
		})
	}
}

// With an empty secret, anybody could sign requests.
func TestEmptySecretIsInvalid(t *testing.T) {
	t.Parallel()
	if err := new(settings).Validate(); err == nil {
		t.Error("an empty secret is accepted")
	}
}

package main

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
)

// tolerance is how far a request's signed timestamp may be from the current time. It limits how long an attacker can
// replay a captured request.
const tolerance = 5 * time.Minute

// settings is an entry of a route's middleware_settings.
type settings struct {
	Secret string `yaml:"secret"`
}

// Validate runs when the configuration is loaded. It rejects an empty secret, with which anybody could sign requests.
func (s *settings) Validate() error {
	if s.Secret == "" {
		return errors.New("secret: must not be empty")
	}
	return nil
}

// github verifies the signature of a GitHub webhook. GitHub signs no timestamp, so the upstream must tolerate replays.
// Bodies can be up to 25 MB, so raise max_body_bytes on the route. See
// https://docs.github.com/webhooks/using-webhooks/validating-webhook-deliveries.
func github(c fiber.Ctx, s settings) error {
	signatures := valuesOf("sha256", c.Get("X-Hub-Signature-256"))
	if !isSigned(c, s.Secret, "", signatures) {
		return fiber.ErrUnauthorized
	}

	gateway.SetUser(c, "github", nil) // for the access log, the upstream and limits with key_by: user
	return c.Next()
}

// slack verifies the signature and the timestamp of a request from Slack. See
// https://docs.slack.dev/authentication/verifying-requests-from-slack.
func slack(c fiber.Ctx, s settings) error {
	signedAt := c.Get("X-Slack-Request-Timestamp")
	if !isRecent(signedAt) {
		return fiber.ErrUnauthorized
	}

	signatures := valuesOf("v0", c.Get("X-Slack-Signature"))
	if !isSigned(c, s.Secret, "v0:"+signedAt+":", signatures) {
		return fiber.ErrUnauthorized
	}

	gateway.SetUser(c, "slack", nil)
	return c.Next()
}

// stripe verifies the signature and the timestamp of a Stripe webhook. While Stripe rotates a secret, it sends two
// signatures, and one valid signature is enough. See https://docs.stripe.com/webhooks.
func stripe(c fiber.Ctx, s settings) error {
	header := c.Get("Stripe-Signature")
	signedAt := valuesOf("t", header)
	if len(signedAt) != 1 || !isRecent(signedAt[0]) {
		return fiber.ErrUnauthorized
	}

	signatures := valuesOf("v1", header)
	if !isSigned(c, s.Secret, signedAt[0]+".", signatures) {
		return fiber.ErrUnauthorized
	}

	gateway.SetUser(c, "stripe", nil)
	return c.Next()
}

// isSigned reports whether one of the signatures is the HMAC-SHA256 of prefix followed by the request body.
func isSigned(c fiber.Ctx, secret, prefix string, signatures []string) bool {
	if len(signatures) == 0 {
		return false // without reading the body
	}

	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(prefix))
	mac.Write(c.Body())
	want := hex.AppendEncode(nil, mac.Sum(nil))

	for _, signature := range signatures {
		if hmac.Equal([]byte(signature), want) { // in constant time
			return true
		}
	}
	return false
}

// isRecent reports whether a Unix timestamp is within tolerance of the current time.
func isRecent(unixSeconds string) bool {
	seconds, err := strconv.ParseInt(unixSeconds, 10, 64)
	return err == nil && time.Since(time.Unix(seconds, 0)).Abs() <= tolerance
}

// valuesOf returns all values of a key in a header such as "t=1,v1=a,v1=b".
func valuesOf(key, header string) []string {
	var values []string
	for pair := range strings.SplitSeq(header, ",") {
		if value, found := strings.CutPrefix(pair, key+"="); found {
			values = append(values, value)
		}
	}
	return values
}

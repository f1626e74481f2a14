package virtual

import (
	"net/http"
	"testing"
)

// A client avoids such a limit by sending another body, so it is no bound for wrong tokens.
func TestLimitWithJSONNeverReplacesTheRateOfFailedLogins(t *testing.T) {
	const builtInBurst = 20
	tests := []struct{ name, limit string }{
		{"a higher rate", `{key_by: ip, rps: 1000, if_json: {model: large}}`},
		{"a lower rate", `{key_by: ip, rate: 1, per: day, if_json: {model: large}}`},
		{"a lockout", `{key_by: "json:model", rate: 1000, per: day, cost_from: "status:401"}`},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inBubble(t, respondOK, func(b *bubble) {
				node := b.start(`
jwt: {secret: a-secret-that-only-the-tests-use-0123456}
routes:
  - {path: /x, upstream: "${UPSTREAM}", auth_required: true, rate_limit: ` + test.limit + `}
`)

				statuses := map[int]int{}
				for range builtInBurst + 5 {
					statuses[node.send(http.MethodPost, "/x", `{"model": "large"}`,
						"Content-Type", "application/json", "Authorization", "Bearer wrong")]++
				}

				if statuses[401] != builtInBurst || statuses[429] != 5 {
					b.Errorf("got the statuses %v, want %d times 401 and 5 times 429", statuses, builtInBurst)
				}
			})
		})
	}
}

func TestLimitByJSONIsExactAcrossNodes(t *testing.T) {
	const config = `
routes:
  - path: /x
    upstream: "${UPSTREAM}"
    max_body_bytes: 8192
    rate_limit: {key_by: "json:model", rate: 5, per: day}
`
	inBubble(t, discardBody, func(b *bubble) {
		b.members = 3
		b.startRedis()
		nodes := map[string]*gateway{"large": b.start(config), "LARGE": b.start(config), "lárge": b.start(config)}

		for range 4 {
			for spelling, node := range nodes {
				node.send(http.MethodPost, "/x", `{"model": "`+spelling+`"}`, "Content-Type", "application/json")
			}
		}

		b.expectReceived(5)
	})
}

package forwardauth

import (
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// A stale answer is used while another request revalidates it, but only until that request times out.
// stale_if_error_s applies only after the service has failed to respond. Otherwise, a session could outlive its expiry.
func TestStaleAnswersAreUsedOnlyWhileServiceFails(t *testing.T) {
	t.Parallel()
	c := newCache(config.ForwardAuth{TTLS: 1, TimeoutMS: 5000, StaleIfErrorS: 600})
	now := time.Now()
	var session key
	c.put(session, Answer{}, now)

	expect := func(after time.Duration, want use) {
		t.Helper()
		if _, got := c.get(session, now.Add(after)); got != want {
			t.Errorf("after %v: got %d, want %d", after, got, want)
		}
	}

	expect(500*time.Millisecond, useAnswer)
	expect(2*time.Second, revalidateAnswer)
	expect(2*time.Second, useAnswer)      // another request is asking
	expect(time.Minute, revalidateAnswer) // that takes too long

	if !c.giveUp(session, now.Add(time.Minute), true) {
		t.Error("the answer does not hold after the service has failed")
	}
	expect(time.Minute, revalidateAnswer)
	expect(time.Minute, useAnswer)
	expect(time.Hour, askService)
}

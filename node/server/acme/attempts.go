package acme

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

const (
	// maxPause is the longest pause in the schedule of failed attempts.
	maxPause = 20 * time.Minute
	// longPause follows a certificate that was issued in vain. Let's Encrypt issues five a week for the same name.
	// It also bounds the CA's Retry-After.
	longPause = 48 * time.Hour
	// failureWindow is how long after the end of a pause the failures still count. Let's Encrypt counts them per hour.
	failureWindow = time.Hour
)

// interrupted is the failure of an attempt whose node has stopped or crashed before the result.
const interrupted = "the last order was interrupted, probably by a restart"

// attempts records the unsuccessful orders for a domain. The nodes share it in the store, so that they follow one
// schedule, and all can report the failure. Only the node with the domain's lock makes a new version.
type attempts struct {
	Version uint          `json:"version"` // increases with each change; the highest wins
	Count   uint          `json:"count"`   // since the last success, or the last gap of failureWindow
	Pause   time.Duration `json:"pause"`   // from the latest change until Next
	Next    time.Time     `json:"next"`    // no node orders earlier
	Failure string        `json:"failure"` // why the latest one has failed; printable and bounded
}

// attemptsName returns the name of a domain's attempts in the store.
func attemptsName(domain string) string { return "attempts for " + domain }

// decodeAttempts reads a stored value. One that is missing or damaged has no attempts.
func decodeAttempts(text []byte) attempts {
	var a attempts
	if json.Unmarshal(text, &a) != nil {
		return attempts{}
	}

	// A node whose clock is far ahead must not keep the others from renewing.
	if time.Until(a.Next) > a.Pause+maxPause {
		a.Next = time.Now().Add(maxPause)
	}
	return a
}

// scheduledPause returns how long to wait after the latest attempt. Let's Encrypt allows five failures per hour, so any
// five pauses in a row add up to more than an hour.
func (a attempts) scheduledPause() time.Duration {
	switch a.Count {
	case 1:
		return time.Minute
	case 2:
		return 5 * time.Minute
	case 3:
		return 15 * time.Minute
	}
	return maxPause
}

// isPauseOver reports whether a node may order again.
func (a attempts) isPauseOver() bool { return !time.Now().Before(a.Next) }

// lacksResult reports whether there is a pause without a reason: the attempt is either running or was interrupted.
func (a attempts) lacksResult() bool { return a.Count > 0 && a.Failure == "" }

// begun returns the record with one more attempt. An attempt counts before its result is known, because its node may
// stop while the CA validates.
func (a attempts) begun() attempts {
	if time.Since(a.Next) > failureWindow {
		a = attempts{Version: a.Version}
	}

	a.Version++
	a.Count++
	a.Pause = a.scheduledPause()
	a.Next = time.Now().Add(a.Pause)
	return a
}

// failed returns the record after the latest attempt has failed. The text of err can come from the CA, which in turn
// quotes whatever server the domain leads to.
func (a attempts) failed(err error, minPause time.Duration) attempts {
	text := secret.InError(certfile.WithAdvice(err, "server.tls.acme.ca_file").Error())
	oneLine := strings.Join(strings.Fields(text), " ")

	a.Version++
	a.Pause = max(a.scheduledPause(), minPause)
	a.Next = time.Now().Add(a.Pause)
	a.Failure = telemetry.Sanitize(oneLine)
	return a
}

// succeeded returns the record after the latest attempt has succeeded.
func (a attempts) succeeded() attempts { return attempts{Version: a.Version + 1} }

package acme

import (
	"encoding/json"
	"time"
)

const (
	// shortPause is the longest pause in the first hour of failures, and before a validated order is continued.
	shortPause = 20 * time.Minute
	// maxPause is the longest pause in the schedule. Let's Encrypt pauses a domain after 1,152 failed validations in a
	// row, and forgives one a day.
	maxPause = 24 * time.Hour
	// longPause follows a certificate that was issued in vain. Let's Encrypt issues five a week for the same name.
	// It also bounds the CA's Retry-After, and the age of an order that is continued.
	longPause = 48 * time.Hour
	// failureWindow is how long after the end of a pause the failures still count. The pause may be from a node whose
	// clock is behind.
	failureWindow = maxClockSkew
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

	// Replaces is the serial number of the certificate that the attempts are to replace, which is due from then on.
	Replaces string `json:"replaces,omitempty"`
	// Order is what the next attempt continues, or nil.
	Order *pendingOrder `json:"order,omitempty"`

	// Succeeded is the time of the last success, and Repeats counts the successes in a row that have each come soon
	// after the one before.
	Succeeded time.Time `json:"succeeded,omitzero"`
	Repeats   uint      `json:"repeats,omitzero"`
}

// attemptsName returns the name of a domain's attempts in the store.
func attemptsName(domain string) string { return "attempts for " + domain }

// decodeAttempts reads a stored value. One that is missing or damaged has no attempts.
func decodeAttempts(text []byte) attempts {
	var a attempts
	if json.Unmarshal(text, &a) != nil {
		return attempts{}
	}

	// A node whose clock is ahead must not lengthen the pause. If it is far ahead, its failure means nothing.
	switch skew := time.Until(a.Next) - a.Pause; {
	case skew > maxClockSkew:
		a.Next = time.Now().Add(shortPause)
	case skew > 0:
		a.Next = time.Now().Add(a.Pause)
	}
	return a
}

// scheduledPause returns how long to wait after the latest attempt to replace old, which can be nil.
func (a attempts) scheduledPause(old *certificate) time.Duration {
	// Let's Encrypt allows five failures per hour, so any five pauses in a row add up to more than an hour.
	pauses := []time.Duration{
		time.Minute, 5 * time.Minute, 15 * time.Minute, shortPause, shortPause,
		time.Hour, 2 * time.Hour, 4 * time.Hour, 8 * time.Hour, 16 * time.Hour,
	}
	pause := maxPause
	if i := a.Count - 1; i < uint(len(pauses)) {
		pause = pauses[i]
	}

	// A certificate that is about to expire gets more attempts. The pauses shrink geometrically, so they are few.
	if left := time.Until(old.expiry()); left > 0 {
		pause = min(pause, max(left/4, shortPause))
	}

	// The domain is validated, so the next attempt cannot add to the failures that the CA counts.
	if a.Order != nil && a.Order.IsValidated {
		pause = min(pause, shortPause)
	}
	return pause
}

// isPauseOver reports whether a node may order again.
func (a attempts) isPauseOver() bool { return !time.Now().Before(a.Next) }

// lacksResult reports whether there is a pause without a reason: the attempt is either running or was interrupted.
func (a attempts) lacksResult() bool { return a.Count > 0 && a.Failure == "" }

// orderToContinue returns the unfinished order for the successor of old, or nil. An old order is given up, because its
// certificate might already be due.
func (a attempts) orderToContinue(old *certificate) *pendingOrder {
	if a.Order == nil || a.Replaces != old.serial() || time.Since(a.Order.Created) > longPause {
		return nil
	}
	return a.Order
}

func (a attempts) withPause(pause time.Duration) attempts {
	a.Version++
	a.Pause = pause
	a.Next = time.Now().Add(pause)
	return a
}

// begun returns the record with one more attempt to replace old. An attempt counts before its result is known, because
// its node may stop while the CA validates.
func (a attempts) begun(old *certificate) attempts {
	if time.Since(a.Next) > failureWindow {
		a.Count = 0
		a.Failure = ""
	}

	a.Count++
	a.Replaces = old.serial()
	a.Order = nil
	return a.withPause(a.scheduledPause(old))
}

// withOrder returns the record of a running attempt with its order. If the attempt is interrupted once the domain is
// validated, any node can finish the order at once.
func (a attempts) withOrder(order pendingOrder) attempts {
	a.Order = &order
	if order.IsValidated {
		return a.withPause(0)
	}
	return a.withPause(a.Pause)
}

// failed returns the record after the latest attempt to replace old has failed.
func (a attempts) failed(failure string, minPause time.Duration, old *certificate) attempts {
	a.Failure = failure
	return a.withPause(max(a.scheduledPause(old), minPause))
}

// succeeded returns the record after the latest attempt has got a certificate with this lifetime.
//
// A CA that calls each new certificate due, or a clock that is ahead, must not make the nodes order in a loop. So the
// pause grows while the renewals come far sooner than the lifetime explains.
func (a attempts) succeeded(lifetime time.Duration) attempts {
	record := attempts{Version: a.Version, Succeeded: time.Now()}
	if time.Since(a.Succeeded) < lifetime/3 {
		record.Repeats = a.Repeats + 1
	}

	pauses := []time.Duration{0, time.Hour, 8 * time.Hour, longPause}
	pause := pauses[min(record.Repeats, uint(len(pauses))-1)]
	return record.withPause(min(pause, lifetime/4))
}

// restarted returns the record after an operator has asked for a successor of old. It has neither a pause nor an order,
// whose key may have leaked too.
func (a attempts) restarted(old *certificate) attempts {
	return attempts{Version: a.Version + 1, Replaces: old.serial()}
}

package forwardauth

import (
	"sync"
	"time"
)

// hangDetector tells a service that hangs from one that is only busy. Both fill the limits that all clients share, so
// most calls then never reach the service. It is safe for concurrent use.
type hangDetector struct {
	mu         sync.Mutex
	answeredAt time.Time // of the latest response
	hangsUntil time.Time
}

// recordResponse notes that the service has responded to somebody.
func (d *hangDetector) recordResponse(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.answeredAt = now
	d.hangsUntil = time.Time{}
}

// recordTimeout notes a call that has timed out. If nobody has got a response meanwhile, the service counts as hanging,
// until the calls that start now have had ample time to confirm that.
func (d *hangDetector) recordTimeout(began, now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if !d.answeredAt.After(began) {
		d.hangsUntil = now.Add(2 * now.Sub(began))
	}
}

func (d *hangDetector) isHanging(now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return now.Before(d.hangsUntil)
}

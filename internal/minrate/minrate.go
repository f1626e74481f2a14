// Package minrate decides how long a response may wait for its client. HTTP/1.1 and HTTP/2 share the rule.
//
// An open response holds memory and counts towards max_in_flight, so a client must not be able to keep it open without
// reading it. A timeout that any progress resets does not prevent that: reading one byte now and then is enough
// (CVE-2019-9511). A minimum number of bytes per timeout does prevent it, but also cuts off honest clients that read in
// bursts, such as video players and curl --limit-rate.
//
// So this package enforces a minimum average rate, like MinResponseDataRate in Kestrel. A client has a credit of
// waiting time, which starts at one write timeout. Every 16 KiB that it receives adds one more timeout, up to twelve.
// Waiting for the client spends the credit; waiting for the upstream does not, so idle event streams stay open.
//
// With a timeout of 5 s, a client needs 26 kbit/s on average, and can pause for up to a minute. The trade-off is that a
// client that stops reading for good is also noticed only after up to a minute.
//
// Its tests are those of its users: proxy/h2, node/server and tests/node/virtual.
package minrate

import "time"

const (
	bytesPerTimeout = 16 << 10

	// Credit is counted in multiples of the write timeout rather than as a time.Duration, which would overflow for
	// twelve times an "unlimited" timeout.
	initialCredit = 1
	maxCredit     = 12
)

// Credit is the time that a client may still keep its response waiting. The zero value is the credit of a new client.
// It is not safe for concurrent use.
type Credit struct {
	balance float64 // timeouts earned, minus timeouts spent
}

// Earn adds credit for bytes that the client has received.
func (c *Credit) Earn(bytes int64) {
	c.balance = min(c.balance+float64(bytes)/bytesPerTimeout, maxCredit-initialCredit)
}

// Spend subtracts the time that a write has waited for the client.
func (c *Credit) Spend(waited, timeout time.Duration) {
	c.balance -= float64(waited) / float64(timeout)
}

// NextWait returns how long a write may wait before it must call NextWait again, which is at most one timeout. It
// returns 0 if the credit is used up.
func (c *Credit) NextWait(timeout time.Duration) time.Duration {
	share := min(max(initialCredit+c.balance, 0), 1)
	return time.Duration(share * float64(timeout))
}

package lag

import "time"

const (
	// timeoutPerLag is how many times as long as the lag a timeout may be for the lag to explain it. An exchange lags
	// at each of its steps, and a TLS connection with one request has four.
	timeoutPerLag = 4
	// minExplainingLag is twice the lag that a CPU quota alone causes. If less explained a short timeout, a node with
	// a quota would never find out that the other side hangs.
	minExplainingLag = 200 * time.Millisecond
)

// Func returns the longest lag of the process within the last period, see [Monitor.Longest]. A nil Func stands for a
// process that never lags.
type Func func(period time.Duration) time.Duration

// Explains reports whether the lag may have caused a timeout of the given length that has just expired. Such a timeout
// is no evidence against the other side.
func (longest Func) Explains(timeout time.Duration) bool {
	if longest == nil {
		return false
	}

	// After a pause, the caller can wait in the run queue for longer than a short timeout lasts.
	return Explains(longest(max(timeout, recentTime)), timeout)
}

// Explains reports whether a lag is long enough to cause a timeout: at least a quarter of it, and at least 200 ms.
func Explains(lag, timeout time.Duration) bool {
	return lag >= max(timeout/timeoutPerLag, minExplainingLag)
}

// Longest returns the longest lag that has ended within the last period, or still lasts. It looks back for at most five
// seconds. That is enough for longer timeouts too, because a reply is read within that time once the lag has ended.
func (m *Monitor) Longest(period time.Duration) time.Duration {
	longest, _ := m.within(min(period, shortageTime))
	return longest
}

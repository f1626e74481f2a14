package budget

import "sync/atomic"

// Counter is a budget that does not tell clients apart. It survives reloads, so the limit is an argument.
type Counter struct{ count atomic.Int64 }

// TryAcquire counts one more, unless limit is reached. 0 means no limit.
func (c *Counter) TryAcquire(limit int) bool {
	if n := c.count.Add(1); limit > 0 && n > int64(limit) {
		c.count.Add(-1)
		return false
	}
	return true
}

// Release undoes a successful TryAcquire.
func (c *Counter) Release() { c.count.Add(-1) }

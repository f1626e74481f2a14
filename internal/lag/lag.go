// Package lag measures how late this process notices that data has arrived, because it is short of CPU.
//
// A timeout measures the other side and this process together. Go's scheduler has no priorities, so a reply can wait
// behind a thousand goroutines, and the kernel stops a container that has used up its CPU quota. Whoever judges another
// server by a timeout must therefore know its own lag. Lifeguard calls that local health awareness
// (https://arxiv.org/abs/1707.00788).
//
// A [Monitor] sends itself a byte through a pipe at a set time, and measures how much later it has read it. So the lag
// includes all that delays a reply: the operating system, the run queue, and the network poller, which a busy Go
// program consults only every 10 to 20 ms. A timer alone would miss the last.
//
// The price is that an idle process wakes up about 50 times a second.
package lag

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"
)

const (
	// minPause and maxPause bound the random time between two measurements. A fixed time could fall in step with the
	// network poller, or with the period of a CPU quota.
	minPause = 10 * time.Millisecond
	maxPause = 30 * time.Millisecond

	// tolerance is the longest lag that is normal. Timers alone are up to a millisecond late.
	tolerance = 5 * time.Millisecond
	// recentTime is how long a measurement counts for [Monitor.Recent]. Lag comes in bursts, and the work that has
	// piled up during one still takes time afterwards.
	recentTime = 250 * time.Millisecond

	// A process is short of CPU if its lag adds up to shortageLag within shortageTime.
	shortageTime = 5 * time.Second
	shortageLag  = shortageTime / 4
)

// Monitor measures the lag of the process. All methods are safe for concurrent use.
type Monitor struct {
	reader, writer *os.File // the ends of the pipe
	running        sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	dueAt   time.Time  // when the running measurement would end without any lag; zero before Start
	samples []sample   // the finished measurements of the last shortageTime, oldest first
}

// sample is one measurement.
type sample struct {
	endedAt time.Time
	lag     time.Duration
}

// New returns a monitor that reports no lag until [Monitor.Start]. The caller must call [Monitor.Close].
func New() (*Monitor, error) {
	reader, writer, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("cannot measure the lag: %w", err)
	}
	return &Monitor{reader: reader, writer: writer}, nil
}

// Start begins to measure in the background. Call it only once.
func (m *Monitor) Start() {
	m.mu.Lock()
	m.dueAt = time.Now()
	m.mu.Unlock()

	m.running.Go(m.run)
}

// Close stops the monitor, which must not be used afterwards.
func (m *Monitor) Close() {
	_ = m.writer.Close() // ends the read in run; a pipe has nothing to flush
	m.running.Wait()
	_ = m.reader.Close()
}

// run measures until the pipe is closed.
func (m *Monitor) run() {
	sent := []byte{0}
	timer := time.AfterFunc(time.Hour, func() {
		_, _ = m.writer.Write(sent) // fails only after Close
	})
	defer timer.Stop()

	received := []byte{0}
	for {
		pause := minPause + rand.N(maxPause-minPause)
		m.measure(pause)
		timer.Reset(pause)

		if _, err := m.reader.Read(received); err != nil {
			return
		}
	}
}

// measure ends the running measurement, and begins one that is due after the pause. That is one step, so that no lag
// can fall between the two.
func (m *Monitor) measure(pause time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()

	now := time.Now()
	m.samples = append(m.samples, sample{endedAt: now, lag: now.Sub(m.dueAt)})
	m.dueAt = now.Add(pause)

	for now.Sub(m.samples[0].endedAt) > shortageTime {
		m.samples = m.samples[1:]
	}
}

// Recent returns the longest lag of the last 250 ms if that is above 5 ms. The process is then behind. Otherwise, it
// returns 0.
func (m *Monitor) Recent() time.Duration {
	longest, _ := m.within(recentTime)
	if longest <= tolerance {
		return 0
	}
	return longest
}

// Shortage returns the longest lag of the last five seconds if the process has lagged for a quarter of that time.
// Otherwise, it returns 0. It is for display, because it changes less often than [Monitor.Recent].
func (m *Monitor) Shortage() time.Duration {
	longest, total := m.within(shortageTime)
	if total < shortageLag {
		return 0
	}
	return longest
}

// within returns the longest and the total lag of the measurements that are no older than maxAge.
func (m *Monitor) within(maxAge time.Duration) (longest, total time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.dueAt.IsZero() {
		return 0, 0
	}

	// The running measurement counts too. After a pause of the process, the caller can run before the monitor does.
	now := time.Now()
	longest = max(now.Sub(m.dueAt), 0)
	total = longest

	for _, s := range slices.Backward(m.samples) {
		if now.Sub(s.endedAt) > maxAge {
			break
		}
		longest = max(longest, s.lag)
		total += s.lag
	}
	return longest, total
}

package push

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	promtest "github.com/prometheus/client_golang/prometheus/testutil"
)

const (
	lostMessage  = "committed config push lost"
	driftMessage = "config drift"
)

func (w *simulation) expectOutcomes(host int, want map[string]Result) {
	w.t.Helper()
	got := map[string]Result{}
	for _, r := range w.on(host).Recent() {
		got[r.Hash] = r.Outcome
	}
	if !maps.Equal(got, want) {
		w.t.Errorf("host %d shows %v, want %v", host, got, want)
	}
}

func TestNewestPushWins(t *testing.T) {
	simulate(t, "over more pushes in the other part, which are logged and shown as lost", func(t *testing.T, w *simulation) {
		w.push(0, "common", false, Committed)
		w.partition(0, 0, 1)
		time.Sleep(10 * time.Second)
		w.pushWith(2, "a", Flags{AllowMinority: true}, Committed)
		w.pushWith(2, "b", Flags{AllowMinority: true}, Committed)
		time.Sleep(time.Second)
		w.push(0, "c", false, Committed)
		w.partition(0, 0, 0)
		time.Sleep(time.Minute)
		w.expect("c", "c", "c")
		w.push(2, "d", false, Committed)
		time.Sleep(time.Second)
		for i := range 3 {
			w.expectOutcomes(i, map[string]Result{"common": Committed, "a": Lost, "b": Lost, "c": Committed, "d": Committed})
			if got := w.logged(i, lostMessage); got != 2 {
				t.Errorf("host %d has logged %d lost pushes, want 2", i, got)
			}
		}
	})
	simulate(t, "over an old machine that returns", func(t *testing.T, w *simulation) {
		for _, text := range []string{"a", "b", "c"} {
			w.push(0, text, false, Committed)
		}
		time.Sleep(time.Second)
		for i := range 3 {
			w.kill(i)
		}
		w.replaceDisk(0, "old")
		w.replaceDisk(1, "old")
		time.Sleep(10 * time.Second)
		w.push(0, "d", false, Committed)
		w.boot(2)
		time.Sleep(time.Minute)
		w.expect("d", "d", "d")
	})
	simulate(t, "after a rejected push through a member whose clock was ahead", func(t *testing.T, w *simulation) {
		w.kill(0)
		w.hosts[0].skew = 24 * time.Hour
		w.boot(0)
		w.push(0, "x-not-on-n1", false, Rejected)
		time.Sleep(time.Second)
		w.partition(0, 0, 1)
		time.Sleep(10 * time.Second)
		w.pushWith(2, "a", Flags{AllowMinority: true}, Committed)
		w.pushWith(2, "b", Flags{AllowMinority: true}, Committed)
		time.Sleep(time.Second)
		w.push(1, "c", false, Committed)
		w.partition(0, 0, 0)
		time.Sleep(time.Minute)
		w.expect("c", "c", "c")
	})
	simulate(t, "over an earlier push through a member whose clock is ahead", func(t *testing.T, w *simulation) {
		w.kill(0)
		w.hosts[0].skew = time.Hour
		w.boot(0)
		w.push(0, "a", false, Committed)
		w.push(1, "b", false, Committed)
		time.Sleep(time.Minute)
		w.expect("b", "b", "b")
		w.expectOutcomes(2, map[string]Result{"a": Committed, "b": Committed})
	})
}

func TestLostPushIsLoggedAfterManyPushes(t *testing.T) {
	for _, isLost := range []bool{true, false} {
		simulate(t, fmt.Sprint("lost ", isLost), func(t *testing.T, w *simulation) {
			w.push(0, "common", false, Committed)
			w.partition(0, 0, 1)
			time.Sleep(10 * time.Second)
			want := 0
			if isLost {
				w.pushWith(2, "a", Flags{AllowMinority: true}, Committed)
				want = 1
			}
			for i := range 40 {
				w.push(0, fmt.Sprint("v", i), false, Committed)
			}
			w.partition(0, 0, 0)
			time.Sleep(time.Minute)
			w.expect("v39", "v39", "v39")
			for i := range 3 {
				if got := w.logged(i, lostMessage); got != want {
					t.Errorf("host %d has logged %d lost pushes, want %d", i, got, want)
				}
			}
			w.kill(2)
			w.boot(2)
			time.Sleep(time.Minute)
			if got := w.logged(2, lostMessage); got != 0 {
				t.Errorf("host 2 has logged %d lost pushes again after a restart", got)
			}
		})
	}
}

func TestQuorum(t *testing.T) {
	for name, wait := range map[string]time.Duration{"known split": 10 * time.Second, "split not noticed yet": 0} {
		for _, force := range []bool{false, true} {
			simulate(t, fmt.Sprintf("%s, force %t", name, force), func(t *testing.T, w *simulation) {
				w.partition(0, 0, 1)
				time.Sleep(wait)
				if r := w.push(2, "a", force, Rejected); !strings.Contains(r.Error, "half of the 3 known members must take part, got 1") {
					t.Errorf("got the reason %q", r.Error)
				}
				w.expect("old", "old", "old")
			})
		}
	}
	simulate(t, "a forced push does not count silent members", func(t *testing.T, w *simulation) {
		w.push(0, "a", false, Committed)
		w.mu.Lock()
		w.hosts[1].proc.stop()
		w.hosts[2].proc.stop()
		w.mu.Unlock()
		time.Sleep(time.Second)
		w.push(0, "b", true, Rejected)
	})
	simulate(t, "allowing a minority does not waive consent", func(t *testing.T, w *simulation) {
		w.pushWith(0, "a-not-on-n1", Flags{AllowMinority: true}, Rejected)
	})
	t.Run("half is enough", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			w := newSimulation(t, 4, 1)
			w.partition(0, 0, 1, 1)
			w.push(0, "a", false, Committed)
		})
	})
}

func TestNewNodeFollows(t *testing.T) {
	simulate(t, "after many pushes and a restart of all members", func(t *testing.T, w *simulation) {
		for i := range 40 {
			w.push(i%2, fmt.Sprint("v", i), false, Committed)
		}
		time.Sleep(time.Second)
		for i := range 3 {
			w.kill(i)
		}
		w.boot(0)
		time.Sleep(time.Second)
		w.replaceDisk(1, "old")
		w.replaceDisk(2, "v3")
		if w.on(1).Step() || w.on(2).Step() {
			t.Error("a new node is behind")
		}
		w.expect("v39", "v39", "v39")
		w.push(2, "next", false, Committed)
	})
	simulate(t, "and is behind until it can switch", func(t *testing.T, w *simulation) {
		w.push(0, "a", false, Committed)
		w.setReadOnly(2, true)
		w.replaceDisk(2, "old")
		for range 2 { // the second time, it waits for its next attempt
			if !w.on(2).Step() {
				t.Error("the node is not behind")
			}
		}
		w.setReadOnly(2, false)
		time.Sleep(15 * time.Second)
		if w.on(2).Step() {
			t.Error("the node is still behind")
		}
		w.expect("a", "a", "a")
	})
}

func TestEditedFileIsDrift(t *testing.T) {
	for name, edit := range map[string]func(*simulation){
		"running node": func(w *simulation) { w.edit(2, "by-hand") },
		"new node":     func(w *simulation) { w.replaceDisk(2, "by-hand") },
	} {
		simulate(t, name, func(t *testing.T, w *simulation) {
			w.push(0, "a", false, Committed)
			edit(w)
			time.Sleep(time.Minute)
			if w.on(2).Step() {
				t.Error("the node is behind, so it would not become ready")
			}
			w.expect("a", "a", "by-hand")
			for i, want := range []int{0, 0, 1} {
				gauge, logged := promtest.ToFloat64(w.on(i).drift), w.logged(i, driftMessage)
				shown := w.on(0).Recent()[0].Members[i].Drift
				if int(gauge) != want || logged != want || shown != (want == 1) {
					t.Errorf("host %d: gauge %v, %d log lines, shown %t; want %d", i, gauge, logged, shown, want)
				}
			}
		})
	}
}

func TestNodeThatWasOff(t *testing.T) {
	missPush := func(w *simulation) {
		w.push(0, "closed", false, Committed)
		time.Sleep(time.Second)
		w.kill(2)
		time.Sleep(10 * time.Second)
		w.push(0, "open", false, Committed)
		time.Sleep(time.Second)
	}
	simulate(t, "does not adopt a push that was reverted by hand", func(t *testing.T, w *simulation) {
		missPush(w)
		w.edit(0, "closed")
		w.edit(1, "closed")
		time.Sleep(100 * time.Millisecond)
		w.boot(2)
		time.Sleep(time.Minute)
		w.expect("closed", "closed", "closed")
		w.push(2, "next", false, Committed)
	})
	simulate(t, "adopts a push that has become the image of the others", func(t *testing.T, w *simulation) {
		missPush(w)
		for i := range 2 {
			w.replaceDisk(i, "open")
			time.Sleep(time.Minute)
		}
		w.boot(2)
		time.Sleep(time.Second)
		w.expect("open", "open", "open")
	})
}

func TestNoMemberRunsTheLastPush(t *testing.T) {
	missPushes := func(w *simulation, pushes ...string) {
		w.push(0, "open", false, Committed)
		time.Sleep(time.Second)
		w.kill(2)
		time.Sleep(10 * time.Second)
		for _, text := range pushes {
			w.push(0, text, false, Committed)
		}
	}
	editAll := func(w *simulation, text string) {
		time.Sleep(time.Second)
		w.edit(0, text)
		w.edit(1, text)
		time.Sleep(3 * time.Second)
	}
	for name, start := range map[string]func(*simulation){
		"returning node": func(w *simulation) { w.boot(2) },
		"new node":       func(w *simulation) { w.replaceDisk(2, "old") },
	} {
		f := func(what string, pushes []string, edit, want string) {
			t.Helper()
			simulate(t, name+" "+what, func(t *testing.T, w *simulation) {
				missPushes(w, pushes...)
				editAll(w, edit)
				start(w)
				for range 2 { // before its first request, and a minute later
					if w.on(2).Step() {
						t.Error("the node is behind")
					}
					w.expect(edit, edit, want)
					time.Sleep(time.Minute)
				}
				if got := promtest.ToFloat64(w.on(2).drift); got != 0 {
					t.Errorf("the drift gauge is %v, want 0", got)
				}
			})
		}
		f("follows a revert", []string{"closed", "broken"}, "closed", "closed")
		f("follows the push after an unrelated edit", []string{"closed"}, "closed+edit", "closed")
		f("follows a revert by several pushes", []string{"closed", "b", "c", "d", "e"}, "closed", "closed")
		for what, edit := range map[string]string{"whose text is gone": "closed", "that was never pushed": "old"} {
			if name == "new node" && edit == "old" {
				f("serves after a revert to its own file", []string{"b", "c"}, edit, edit)
				continue
			}
			simulate(t, name+" is behind after a revert to a configuration "+what, func(t *testing.T, w *simulation) {
				missPushes(w, "closed", "b", "c", "d", "e", "f")
				editAll(w, edit)
				start(w)
				time.Sleep(time.Minute)
				if !w.on(2).Step() || promtest.ToFloat64(w.on(2).drift) != 1 {
					t.Errorf("the hosts run %v, and the last one would serve, or reports no drift", w.running())
				}
				w.push(0, edit, true, Committed)
				if w.on(2).Step() {
					t.Error("the node is still behind after a push")
				}
			})
		}
	}
	simulate(t, "a member that has missed the push has not reverted it", func(t *testing.T, w *simulation) {
		w.push(0, "open", false, Committed)
		w.setReadOnly(1, true)
		w.kill(2)
		time.Sleep(10 * time.Second)
		w.push(0, "closed", true, Partial)
		w.edit(0, "closed+edit")
		time.Sleep(3 * time.Second)
		w.boot(2)
		time.Sleep(time.Second)
		w.expect("closed+edit", "open", "closed")
	})
}

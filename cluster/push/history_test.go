package push

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"
)

// A history that is read from the file is not newer than the history of the other members.
func TestRestartEvictsNoNewerText(t *testing.T) {
	simulate(t, "after more pushes than texts are kept", func(t *testing.T, w *simulation) {
		for i := range 8 {
			w.push(0, fmt.Sprint("v", i), false, Committed)
			if i == 5 {
				time.Sleep(time.Second)
				w.kill(2)
				time.Sleep(10 * time.Second)
			}
		}
		w.boot(2)
		time.Sleep(time.Minute)
		w.expect("v7", "v7", "v7")
		for i := range 3 {
			h := w.on(i).history
			for age, v := range h.all() {
				if text, _ := h.textsOf(v); (text != nil) != (age < maxTexts) {
					t.Errorf("host %d has the text %q of %s", i, text, v.Hash)
				}
			}
		}
	})
}

func TestLargestTexts(t *testing.T) {
	simulate(t, "reach a new node, which can take the push back", func(t *testing.T, w *simulation) {
		for _, hash := range []string{"a", "b"} {
			w.push(0, hash+" "+strings.Repeat("#", MaxText-2), false, Committed)
		}
		w.replaceDisk(2, "old")
		time.Sleep(time.Second)
		w.expect("b", "b", "b")
		if r := w.on(2).Rollback(w.ctx, Flags{}); r.Outcome != Committed {
			t.Errorf("got %+v", r)
		}
		w.expect("a", "a", "a")
	})
}

// A long history arrives in pages.
func TestRevertInHalfAHistory(t *testing.T) {
	simulate(t, "is not taken for an edit", func(t *testing.T, w *simulation) {
		w.push(0, "first", false, Committed)
		time.Sleep(time.Second)
		w.kill(2)
		time.Sleep(10 * time.Second)
		w.push(0, "closed", false, Committed)
		for i := range 4 {
			w.push(0, fmt.Sprint("open", i), false, Committed)
		}
		for i := range 2 {
			w.edit(i, "closed")
		}
		closed := w.on(0).history.all()[4]
		time.Sleep(time.Second)

		// A member's digests have arrived, and the pages with "closed" are lost.
		w.partition(0, 0, 1)
		w.boot(2)
		w.partition(0, 0, 0)
		w.network.SetLoss(1)
		w.sync(2, 0)
		from, to := w.on(0), w.on(2)
		for _, value := range from.history.export() {
			if v := decodeVersion(value); !v.knows(closed.Hash) {
				to.history.put(value)
			}
		}
		for _, name := range from.options.Peer.Names()[:2] {
			_, _ = to.reports.Set(name, bytes.Clone(from.reports.Get(name)), time.Time{})
		}
		if !to.Step() {
			t.Error("the node would serve with half a history")
		}
		w.expect("closed", "closed", "first")
		w.network.SetLoss(0)
		time.Sleep(time.Minute)
		w.expect("closed", "closed", "closed")
	})
}

package push

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

// Messages can arrive twice, late and in any order. The result is the same.
func TestHistoryMergesInAnyOrder(t *testing.T) {
	var messages [][]byte
	for i := range 50 {
		v := Version{ID: fmt.Sprint(i), Clock: int64(i / 2), At: time.Unix(int64(i), 0).UTC(), Hash: fmt.Sprint(i % 7), Text: []byte{byte(i)}}
		proposal, _ := json.Marshal([]Version{v})
		if v.Accepted = i%3 > 0; !v.Accepted {
			v.Error, v.Text = "rejected", nil
		}
		decision, _ := json.Marshal([]Version{v})
		messages = append(messages, proposal, decision)
	}
	var want []byte
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		rng.Shuffle(len(messages), func(i, j int) { messages[i], messages[j] = messages[j], messages[i] })
		var h, other history
		for _, m := range append(messages, messages[:20]...) {
			if err := h.Merge(m); err != nil {
				t.Fatal(err)
			}
		}
		got, _ := h.MarshalBinary()
		if err := other.Merge(got); err != nil {
			t.Fatal(err)
		}
		if copied, _ := other.MarshalBinary(); !bytes.Equal(copied, got) {
			t.Fatal("a full sync loses something")
		}
		if want == nil {
			want = got
		}
		if !bytes.Equal(got, want) {
			t.Fatalf("order %d: got\n%s\nwant\n%s", seed, got, want)
		}
	}
}

func FuzzHistoryMerge(f *testing.F) {
	f.Add([]byte(`[{"id":"a","number":1,"accepted":true,"text":"eA=="}]`))
	f.Add([]byte(`[{"number":18446744073709551615},null,{}]`))
	f.Fuzz(func(t *testing.T, data []byte) {
		var h history
		if h.Merge(data) != nil {
			return
		}
		if _, err := h.MarshalBinary(); err != nil || len(h.all()) > maxVersions {
			t.Errorf("%d versions, %v", len(h.all()), err)
		}
	})
}

func TestBasesAreBounded(t *testing.T) {
	var h history
	for i := range int64(1100) {
		h.add(Version{ID: fmt.Sprint(i), Clock: i + 1, Base: i, Accepted: true})
	}
	if bases := h.export()[0].Bases; len(bases) != 1024 || bases[1100] != 1099 {
		t.Errorf("got %d bases, want the newest 1024", len(bases))
	}
}

package problem

import (
	"bytes"
	"encoding/json"
	"testing"
)

func TestBodyHasAnyRequestIDAsText(t *testing.T) {
	t.Parallel()

	var id []byte
	for c := byte('!'); c <= '~'; c++ {
		id = append(id, c)
	}

	for _, p := range append([]*Problem{AmbiguousSuffix, CreditUsedUp}, All()...) {
		body := p.Body(string(id))

		var got struct {
			Title     string
			Status    int
			RequestID string `json:"request_id"`
		}
		err := json.Unmarshal(body, &got)
		if err != nil || got.Title != p.Title || got.Status != p.Status || got.RequestID != string(id) {
			t.Errorf("%s: got %s (%v), want its title, its status and the ID %s", p.Code, body, err, id)
		}
		if bytes.ContainsAny(body, "<>&") {
			t.Errorf("%s: %s could pass for HTML", p.Code, body)
		}
	}
}

package auth

import (
	"crypto/sha256"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
)

func TestKeyWithAnUnknownRestrictionIsRefused(t *testing.T) {
	t.Parallel()
	const (
		plain      = `{"name": "shop"}`
		restricted = `{"name": "shop", "requires": {"allowed_ips": ["10.0.0.0/8"]}}`
	)

	// A later release writes the key, and then perhaps a change.
	for name, c := range map[string]struct {
		key, change string
		want        error
	}{
		"other fields": {
			key:    `{"name": "shop", "note": "a"}`,
			change: `{"at": 1, "note": "b"}`,
			want:   nil,
		},
		"from the start": {key: restricted, want: ErrOutdated},
		"added later": {
			key:    plain,
			change: `{"at": 1, "requires": {"allowed_ips": []}}`,
			want:   ErrOutdated,
		},
		"removed": {
			key:    restricted,
			change: `{"at": 1, "requires": {"allowed_ips": null}}`,
			want:   nil,
		},
		"another is removed": {
			key:    restricted,
			change: `{"at": 1, "requires": {"hours": null}}`,
			want:   ErrOutdated,
		},
		"in another form":   {key: `{"name": "shop", "requires": ["allowed_ips"]}`, want: ErrOutdated},
		"unreadable field":  {key: plain, change: `{"at": 1, "requires": true}`, want: ErrOutdated},
		"unreadable change": {key: plain, change: `{"at": "noon"}`, want: ErrOutdated},
		"in a rotation": {
			key:    plain,
			change: `{"at": 1, "others_until": "2100-01-01T00:00:00Z", "requires": {"a": 1}}`,
			want:   ErrOutdated,
		},
		"list as the scope": {key: `{"name": "shop", "scope": ["a"]}`, want: ErrOutdated},
		"unreadable flag":   {key: `{"name": "shop", "deleted": 1}`, want: ErrOutdated},
		"invalid claim":     {key: plain, change: `{"at": 1, "claims": {"team": "a\nb"}}`, want: ErrOutdated},
	} {
		t.Run(name, func(t *testing.T) {
			at := newClock()
			network := replicatedtest.Cluster{}
			id := sha256.Sum256([]byte("the-key"))
			future := network.Add(at.Now).NewMap(replicated.MapOptions{Name: "api_keys", Capacity: 100})
			store := apikeys.New(network.Add(at.Now), nil)
			policy := policyWithStore(t, at, store)
			first := Credentials{APIKey: []byte("the-key")}

			_, _ = future.Set("k"+string(id[:]), []byte(c.key), time.Time{})
			_, _ = future.Set("c"+string(id[:])+"future", []byte(c.change), time.Time{})
			network.Sync()
			expectKey(t, "at first", policy, first, keyResult{err: c.want})

			later := at.Now().Add(time.Hour)
			update(t, store, "shop", apikeys.Patch{Scope: new("a"), ExpiresAt: &later})
			expectKey(t, "after an update", policy, first, keyResult{err: c.want})
			expectKey(t, "after a rotation", policy, rotate(t, store, "shop", later), keyResult{err: c.want})

			if _, _, err := store.Delete("shop"); err != nil {
				t.Errorf("the key cannot be deleted: %v", err)
			}
		})
	}
}

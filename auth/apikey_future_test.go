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
		"other fields":       {`{"name": "shop", "note": "a"}`, `{"at": 1, "note": "b"}`, nil},
		"from the start":     {restricted, "", ErrOutdated},
		"added later":        {plain, `{"at": 1, "requires": {"allowed_ips": []}}`, ErrOutdated},
		"removed":            {restricted, `{"at": 1, "requires": {"allowed_ips": null}}`, nil},
		"another is removed": {restricted, `{"at": 1, "requires": {"hours": null}}`, ErrOutdated},
		"in another form":    {`{"name": "shop", "requires": ["allowed_ips"]}`, "", ErrOutdated},
		"unreadable field":   {plain, `{"at": 1, "requires": true}`, ErrOutdated},
		"unreadable change":  {plain, `{"at": "noon"}`, ErrOutdated},
		"in a rotation":      {plain, `{"at": 1, "others_until": "2100-01-01T00:00:00Z", "requires": {"a": 1}}`, ErrOutdated},
		"list as the scope":  {`{"name": "shop", "scope": ["a"]}`, "", ErrOutdated},
		"unreadable flag":    {`{"name": "shop", "deleted": 1}`, "", ErrOutdated},
		"invalid claim":      {plain, `{"at": 1, "claims": {"team": "a\nb"}}`, ErrOutdated},
	} {
		t.Run(name, func(t *testing.T) {
			at, network, id := newClock(), replicatedtest.Cluster{}, sha256.Sum256([]byte("the-key"))
			future := network.Add(at.Now).NewMap(replicated.MapOptions{Name: "api_keys", Capacity: 100})
			store := apikeys.New(network.Add(at.Now), nil)
			policy, first := policyWithStore(t, at, store), Credentials{APIKey: []byte("the-key")}
			_, _ = future.Set("k"+string(id[:]), []byte(c.key), time.Time{})
			_, _ = future.Set("c"+string(id[:])+"future", []byte(c.change), time.Time{})
			network.Sync()
			expectKey(t, "at first", policy, first, "", c.want)

			later := at.Now().Add(time.Hour)
			update(t, store, "shop", apikeys.Patch{Scope: new("a"), ExpiresAt: &later})
			expectKey(t, "after an update", policy, first, "", c.want)
			expectKey(t, "after a rotation", policy, rotate(t, store, "shop", later), "", c.want)
			if _, _, err := store.Delete("shop"); err != nil {
				t.Errorf("the key cannot be deleted: %v", err)
			}
		})
	}
}

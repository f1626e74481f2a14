package auth

import (
	"crypto/sha256"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
)

// A later release may restrict keys in ways that this one cannot enforce, and lists those under "requires". Such a key,
// or one that cannot be read, must be refused, and an update or a rotation by this release must not lift that.
func TestKeyWithAnUnknownRestrictionIsRefused(t *testing.T) {
	t.Parallel()
	const (
		plain      = `{"name": "shop"}`
		restricted = `{"name": "shop", "requires": {"allowed_ips": ["10.0.0.0/8"]}}`
	)

	// A change is a JSON merge patch of the key, in which null removes a member. "at" orders the changes, and
	// "others_until" makes a change a rotation.
	tests := []struct {
		name        string
		key, change string // the entries that the later release writes
		wantErr     error  // nil if the key is accepted; ErrOutdated if it is known, but refused
	}{
		{name: "unknown fields are harmless", key: `{"name": "shop", "note": "a"}`, change: `{"at": 1, "note": "b"}`},
		{name: "restricted from the start", key: restricted, wantErr: ErrOutdated},
		{
			name:    "restricted later",
			key:     plain,
			change:  `{"at": 1, "requires": {"allowed_ips": []}}`,
			wantErr: ErrOutdated,
		},
		{name: "the restriction is removed", key: restricted, change: `{"at": 1, "requires": {"allowed_ips": null}}`},
		{
			name:    "another restriction is removed",
			key:     restricted,
			change:  `{"at": 1, "requires": {"hours": null}}`,
			wantErr: ErrOutdated,
		},
		{
			name:    "restricted in a rotation",
			key:     plain,
			change:  `{"at": 1, "others_until": "2100-01-01T00:00:00Z", "requires": {"a": 1}}`,
			wantErr: ErrOutdated,
		},
		{name: "restrictions as a list", key: `{"name": "shop", "requires": ["allowed_ips"]}`, wantErr: ErrOutdated},
		{name: "unreadable field", key: plain, change: `{"at": 1, "requires": true}`, wantErr: ErrOutdated},
		{name: "unreadable change", key: plain, change: `{"at": "noon"}`, wantErr: ErrOutdated},
		{name: "list as the scope", key: `{"name": "shop", "scope": ["a"]}`, wantErr: ErrOutdated},
		{name: "unreadable flag", key: `{"name": "shop", "deleted": 1}`, wantErr: ErrOutdated},
		{name: "invalid claim", key: plain, change: `{"at": 1, "claims": {"team": "a\nb"}}`, wantErr: ErrOutdated},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			clock := newClock()
			network := replicatedtest.Cluster{}
			laterRelease := network.Add(clock.Now).NewMap(replicated.MapOptions{Name: "api_keys", Capacity: 100})
			store := apikeys.New(network.Add(clock.Now), nil)
			policy := policyWithStore(t, clock, store)
			key := Credentials{APIKey: []byte("the-key")}
			want := authResult{err: test.wantErr}

			// The entry of a key is named "k" and its hash. A change has "c", the hash and a suffix.
			hash := sha256.Sum256(key.APIKey)
			_, _ = laterRelease.Set("k"+string(hash[:]), []byte(test.key), time.Time{})
			_, _ = laterRelease.Set("c"+string(hash[:])+"future", []byte(test.change), time.Time{})
			network.Sync()
			expectAuth(t, "at first", policy, key, want)

			// Neither an update nor a rotation by this release changes the outcome. The scope and the times are
			// arbitrary.
			inAnHour := clock.Now().Add(time.Hour)
			update(t, store, "shop", apikeys.Patch{Scope: new("a"), ExpiresAt: &inAnHour})
			expectAuth(t, "after an update", policy, key, want)

			rotated := rotate(t, store, "shop", inAnHour)
			expectAuth(t, "after a rotation", policy, rotated, want)

			// Even a key that is refused can be deleted.
			if _, _, err := store.Delete("shop"); err != nil {
				t.Errorf("the key cannot be deleted: %v", err)
			}
		})
	}
}

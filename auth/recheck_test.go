package auth

import (
	"errors"
	"testing"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
)

// An operator moves a key from the store to the configuration file, and then retires the stored one. New requests with
// that key are accepted, so those in progress must continue too.
func TestRecheckSparesAStoredKeyThatIsAlsoInTheFile(t *testing.T) {
	t.Parallel()
	for _, retirement := range []string{"deleted", "rotated"} {
		t.Run(retirement, func(t *testing.T) {
			clock := newClock()
			store := newStore(clock)
			key := addKey(t, store, apikeys.Info{Name: "shop"})
			onlyInStore := policyWithStore(t, clock, store)
			principal, err := onlyInStore.Authenticate(key)
			if err != nil {
				t.Fatal(err)
			}

			alsoInFile := policyWithStore(t, clock, store, APIKey{Name: "moved", Hash: hashOf(string(key.APIKey))})
			if retirement == "rotated" {
				rotate(t, store, "shop", clock.Now())
			} else if _, _, err := store.Delete("shop"); err != nil {
				t.Fatal(err)
			}

			if err := alsoInFile.Verifier.Recheck(&principal); err != nil {
				t.Errorf("with the key in the file: got %v, want no error", err)
			}
			if err := onlyInStore.Verifier.Recheck(&principal); !errors.Is(err, ErrOutdated) {
				t.Errorf("without the key in the file: got %v, want %v", err, ErrOutdated)
			}
		})
	}
}

package acme

import (
	"testing"
	"testing/synctest"
	"time"
)

// With a new key at each start, the node would register a new account, and soon reach the rate limit of the certificate
// authority.
func TestDirectoryKeepsItsKey(t *testing.T) {
	t.Parallel()
	keyOf := func(path string) string {
		t.Helper()
		_, key, err := OpenDirectory(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(key)
	}

	path := t.TempDir()
	first := keyOf(path)

	if keyOf(path) != first {
		t.Error("the directory has another key when it is opened again")
	}
	if keyOf(t.TempDir()) == first {
		t.Error("another directory has the same key")
	}
}

func TestDirectoryLockExpires(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const granted, refused = true, false
		var directory Directory
		lockForAMinute := func(when string, want bool) {
			t.Helper()
			if got, err := directory.Lock(t.Context(), "a", time.Minute); got != want || err != nil {
				t.Errorf("%s: got %t and %v, want %t", when, got, err, want)
			}
		}

		lockForAMinute("at first", granted)
		lockForAMinute("while it is held", refused)

		time.Sleep(time.Minute)
		lockForAMinute("after its expiry", granted)
		lockForAMinute("while it is held again", refused)

		_ = directory.Unlock(t.Context(), "a")
		lockForAMinute("after Unlock", granted)
	})
}

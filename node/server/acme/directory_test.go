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
	open := func(path string) string {
		t.Helper()
		_, key, err := OpenDirectory(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(key)
	}
	path := t.TempDir()
	if first := open(path); first != open(path) || first == open(t.TempDir()) {
		t.Error("the key must be the same for the same directory, and for no other")
	}
}

func TestDirectoryLockExpires(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var d Directory
		expect := func(when string, want bool) {
			t.Helper()
			if got, err := d.Lock(t.Context(), "a", time.Minute); got != want || err != nil {
				t.Errorf("%s: got %v, %v", when, got, err)
			}
		}
		expect("at first", true)
		expect("while it is held", false)
		time.Sleep(time.Minute)
		expect("after its expiry", true)
		expect("while it is held again", false)
		_ = d.Unlock(t.Context(), "a")
		expect("after Unlock", true)
	})
}

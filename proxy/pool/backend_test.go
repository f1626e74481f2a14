package pool

import (
	"errors"
	"os"
	"testing"

	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

// A frozen process still accepts connections, and then hangs in the handshake of every route.
func TestOnlyAHandshakeThatHangsAffectsAllTLSSettings(t *testing.T) {
	t.Parallel()
	var backend Backend
	backend.hasMixedTLS.Store(true)

	tests := []struct {
		err  error
		want bool
	}{
		{os.ErrDeadlineExceeded, true},
		{errors.New("tls: bad certificate"), false},
	}
	for _, test := range tests {
		result := &transport.Result{Outcome: transport.DialFailed, Err: test.err}

		if got := backend.isUnreachable(result); got != test.want {
			t.Errorf("after %q: the backend is unreachable: %t, want %t", test.err, got, test.want)
		}
	}
}

package panics

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/http"
	"testing"

	"github.com/rs/zerolog"
)

// Middleware can panic with any value. Logging it must neither reveal a secret nor crash the node.
func TestLogHasTheMessageOrTheTypeOfAPanic(t *testing.T) {
	t.Parallel()
	f := func(name string, cause any, want string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			var output bytes.Buffer
			log := zerolog.New(&output)

			err := Catch(&log, "request-1", func() error { panic(cause) })

			if !errors.Is(err, ErrPanic) {
				t.Errorf("got the error %v, want ErrPanic", err)
			}
			var line struct{ Panic string }
			if err := json.Unmarshal(output.Bytes(), &line); err != nil {
				t.Fatal(err)
			}
			if line.Panic != want {
				t.Errorf("the log has the panic %q, want %q", line.Panic, want)
			}
		})
	}

	f("a string", "no tenant", "no tenant")
	f("an error", errors.New("no tenant"), "no tenant")
	f("a value with a secret", http.Header{"Authorization": {"Bearer secret"}}, "a value of type http.Header")

	cyclic := map[string]any{}
	cyclic["self"] = cyclic
	f("a value that contains itself", cyclic, "a value of type map[string]interface {}")
}

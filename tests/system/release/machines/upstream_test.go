package machines

import (
	"encoding/json"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"path"
	"sync"
	"testing"
)

// upstream is the service behind the gateways. It responds with the headers that it has received.
type upstream struct {
	mu     sync.Mutex
	served map[string]int // requests, by the last segment of the path
}

func (u *upstream) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	u.mu.Lock()
	u.served[path.Base(r.URL.Path)]++
	u.mu.Unlock()

	_ = json.NewEncoder(w).Encode(r.Header)
}

// ledger returns how many requests each customer has sent to its own path, such as /api/ann.
func (u *upstream) ledger() map[string]int {
	u.mu.Lock()
	defer u.mu.Unlock()
	return maps.Clone(u.served)
}

// serve runs a server that the machines can reach until the test ends, and returns its URL.
func serve(t *testing.T, port string, handler http.Handler) string {
	t.Helper()
	listener, err := net.Listen("tcp", upstreamIP+":"+port)
	if err != nil {
		t.Fatal(err)
	}

	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: handler}}
	server.Start()
	t.Cleanup(server.Close)
	return server.URL
}

package acme

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"path"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
)

const day = 24 * time.Hour

// cluster starts managers that order from a [mockCA] with the real client.
type cluster struct {
	*testing.T

	ca      *mockCA
	redis   *flakyRedis
	options Options // of the next node
}

// flakyRedis fails all calls while isDown is set.
type flakyRedis struct {
	*memory

	isDown atomic.Bool
}

var errRefused = errors.New("connection refused")

func (r *flakyRedis) Get(ctx context.Context, name string) ([]byte, error) {
	if r.isDown.Load() {
		return nil, errRefused
	}
	return r.memory.Get(ctx, name)
}

func (r *flakyRedis) Put(ctx context.Context, name string, value []byte) error {
	if r.isDown.Load() {
		return errRefused
	}
	return r.memory.Put(ctx, name, value)
}

func (r *flakyRedis) Lock(ctx context.Context, name, owner string, d time.Duration) (bool, error) {
	if r.isDown.Load() {
		return false, errRefused
	}
	return r.memory.Lock(ctx, name, owner, d)
}

// inCluster runs a test in virtual time. All challenges arrive at a node that orders nothing, and that has another
// cluster key, as it would in the middle of a rotation.
func inCluster(t *testing.T, test func(c *cluster)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{T: t, ca: newMockCA(), redis: &flakyRedis{memory: newMemory()}}
		c.options = Options{
			Domains:      []string{domain},
			DirectoryURL: c.ca.url + "/directory",
			Values:       c.redis,
			Locks:        c.redis,
			HasHTTPPort:  true,
			Transport:    c.ca,
		}

		bystanderOptions := c.options
		bystanderOptions.Key = "the next key"
		bystander, err := New(bystanderOptions)
		if err != nil {
			t.Fatal(err)
		}
		c.ca.fetch = func(token string) string {
			answer, _ := bystander.HTTPChallenge(t.Context(), token)
			return answer
		}
		c.options.Dial = serveChallenges(c.ca.fetch)

		t.Cleanup(func() { time.Sleep(time.Second) }) // a read of the tokens ends
		test(c)
	})
}

// serveChallenges returns a dialer whose server responds to one request with the answer for its token.
func serveChallenges(answer func(token string) string) dns.DialFunc {
	return func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			if req, err := http.ReadRequest(bufio.NewReader(server)); err == nil {
				_, _ = io.WriteString(server, "HTTP/1.0 200 OK\r\n\r\n"+answer(path.Base(req.URL.Path)))
			}
		}()
		return client, nil
	}
}

func (c *cluster) start() (node *Manager, stop func()) { return startNode(c.T, c.options, nil) }

func (c *cluster) startThree() (nodes []*Manager) {
	for range 3 {
		node, _ := c.start()
		nodes = append(nodes, node)
	}
	return nodes
}

// expectIssued checks that the CA has issued this many certificates without a failed validation, and that the nodes
// serve the last one.
func (c *cluster) expectIssued(want int, nodes ...*Manager) {
	c.Helper()
	c.ca.locked(func() {
		if got := len(c.ca.issued); got != want || c.ca.failures != 0 {
			c.Errorf("got %d certificates and %d failed validations, want %d and none", got, c.ca.failures, want)
		}
	})
	expectSerial(c.T, nodes, int64(want))
}

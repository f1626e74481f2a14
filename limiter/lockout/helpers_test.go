package lockout

import (
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The tests with a real Redis are in tests/integration.

// block is the shortest lockout of [tenPerHour].
const block = 15 * time.Minute

// tenPerHour returns the bucket of a caller who may fail 10 times. One failure is forgiven every 6 minutes. A lockout
// lasts for at least 15 minutes.
func tenPerHour(key string) Bucket {
	limit := &limiter.Limit{ID: "login", Scope: limiter.ScopeIP, Rate: 10, Capacity: 10, Period: time.Hour}
	return Bucket{Limit: limit, Key: key, Block: block}
}

// newNodeWithoutRedis returns one node of a cluster with this many members.
func newNodeWithoutRedis(members int) *Lockout {
	cluster := limiter.ClusterView{Members: members, Local: true}
	return New(Options{Cluster: func() limiter.ClusterView { return cluster }})
}

// login is an attempt to log in.
type login struct {
	password string        // empty for a form, whose credentials the node cannot compare
	takes    time.Duration // until the application has checked the password
	outcome  Outcome
}

// logIn makes an attempt, and waits in the queue if it must. The error is from that wait.
func logIn(t *testing.T, node *Lockout, bucket Bucket, l login) (limiter.Decision, error) {
	t.Helper()
	request := Request{CanFail: true}
	if l.password != "" {
		request.Credentials = node.Fingerprint([]byte(l.password))
	}

	attempt, isQueued := node.Begin(bucket, request)
	defer attempt.End(l.outcome)
	if isQueued {
		if err := attempt.Wait(t.Context()); err != nil {
			return limiter.Decision{}, err
		}
	}

	decision := attempt.Check()
	if decision.Allowed {
		time.Sleep(l.takes)
	}
	return decision, nil
}

// logInAtOnce makes all attempts in parallel, and returns how many of them have reached the application.
func logInAtOnce(t *testing.T, node *Lockout, bucket Bucket, logins []login) int {
	t.Helper()
	var admitted atomic.Int64
	var clients sync.WaitGroup
	for _, l := range logins {
		clients.Go(func() {
			if decision, _ := logIn(t, node, bucket, l); decision.Allowed {
				admitted.Add(1)
			}
		})
	}
	clients.Wait()
	return int(admitted.Load())
}

// repeated returns n copies of a login.
func repeated(n int, l login) []login { return slices.Repeat([]login{l}, n) }

// withDifferentPasswords returns n copies of a login, whose passwords are "0", "1" and so on.
func withDifferentPasswords(n int, l login) []login {
	logins := repeated(n, l)
	for i := range logins {
		logins[i].password = strconv.Itoa(i)
	}
	return logins
}

// countFailures returns how many failures a node knows of in a bucket.
func countFailures(node *Lockout, bucket Bucket) int { return testutil.Must(node.State(bucket)).Used }

package chaos

import (
	"fmt"
	"strings"
	"testing"
)

// The checker must find each broken rule from 1 to 5 in doc.go, and raise no false alarm. Otherwise the
// tests with real processes would prove nothing.
func TestChecker(t *testing.T) {
	const (
		lost      = "is lost"             // after the last fault, a node does not show an acknowledged change
		cameBack  = "had already applied" // a node that has a copy of a change shows the old state
		notLoaded = "has started after"   // a new process shows the old state, although all its sources have the change
	)

	// Each history begins with the nodes g1 and g2 running. A line is an [event]: actor, action, subject, HTTP status
	// and version. "g2 sees token-1 200" is a request with that token which g2 accepts. "test settled" says that all
	// faults are over, and that the nodes have had time to converge.
	//
	// An acknowledged change must hold while a known copy survives. Redis and the node that answered have one, and so
	// has each node that is seen to apply it. Redis and the node that answered lose their copies with their disks, and
	// the other nodes when they stop. "redis lags" freezes the replica to which "redis fails-over" later, and "redis
	// loses-writes" goes back to the last "redis snapshots". "set" and "unset" add and delete a block (user-N) or an
	// override.
	//
	// A change is acknowledged with 200 or 201. With 202 it is not durable, and 0 means no response. A request gets 401
	// for a revoked or unknown credential, and 403 for a block or a missing scope. The version of a page is 0 before
	// its purge, and 1 after it. That of an override is the caller's rate: 2000 (overriddenRate), or 1000 without it.
	tests := []struct {
		name    string
		history string
		want    string // a part of the only violation; empty: there is none
	}{
		{
			name: "a node may be behind for a while",
			history: `
				g1 revoke token-1 200
				g2 sees token-1 200
				g2 sees token-1 401
				test settled`,
		},
		{
			name: "a node must not stay behind",
			history: `
				g1 revoke token-1 200
				g2 sees token-1 200
				test settled`,
			want: lost,
		},
		{
			name: "a revoked token must not work again",
			history: `
				g1 revoke token-1 200
				g2 sees token-1 401
				g2 sees token-1 200`,
			want: cameBack,
		},
		{
			name: "202 promises nothing",
			history: `
				g1 revoke token-1 202
				g1 sees token-1 200
				test settled`,
		},
		{
			name: "nodes must agree even after a 202",
			history: `
				g1 revoke token-1 202
				g1 sees token-1 401
				g2 sees token-1 200
				test settled`,
			want: "but", // as in "g2 sees ... after the last fault, but g1 sees ..."
		},
		{
			name: "503 must end after the last fault",
			history: `
				g1 sees token-1 503
				test settled`,
			want: "not available",
		},
		{
			name: "a deletion must survive while Redis has a copy",
			history: `
				g1 add key-1 201
				g1 delete key-1 200
				g1 stops
				g1 loses-disk
				g2 sees key-1 200
				test settled`,
			want: lost,
		},
		{
			name: "a deletion must survive while the node has a copy",
			history: `
				g1 add key-1 201
				g1 delete key-1 200
				redis loses-disk
				g2 sees key-1 200
				test settled`,
			want: lost,
		},
		{
			name: "a deletion may be lost with its last copy",
			history: `
				g1 add key-1 201
				g1 delete key-1 200
				redis loses-disk
				g1 stops
				g1 loses-disk
				g2 sees key-1 200
				test settled`,
		},
		{
			name: "a node that is seen to apply a deletion has a copy",
			history: `
				g1 add key-1 201
				g1 delete key-1 200
				g2 sees key-1 200
				g2 sees key-1 401
				redis loses-disk
				g1 stops
				g1 loses-disk
				g2 sees key-1 200`,
			want: cameBack,
		},
		{
			name: "a 401 from a node that never knew the key proves no copy",
			history: `
				g1 add key-1 201
				g1 delete key-1 200
				g2 sees key-1 401
				g2 sees key-1 200`,
		},
		{
			name: "a deletion without a response may have run",
			history: `
				g1 add key-1 201
				g1 delete key-1 0
				g1 sees key-1 401
				test settled`,
		},
		{
			// The 404 is allowed, since Redis has lost the key. The violation is that g1 no longer accepts the key.
			name: "a deletion that gets a 404 must delete nothing",
			history: `
				g1 add key-1 201
				redis loses-disk
				g2 delete key-1 404
				g1 sees key-1 401`,
			want: cameBack,
		},
		{
			name: "a deletion must not get a 404 while Redis has the key",
			history: `
				g1 add key-1 201
				g2 delete key-1 404`,
			want: "Redis has",
		},
		{
			name: "a removed scope must not come back",
			history: `
				g1 add key-1 201
				g1 restrict key-1.scope 200
				g2 sees key-1.scope 403
				g2 sees key-1.scope 200`,
			want: cameBack,
		},
		{
			name: "a removed scope must not stay",
			history: `
				g1 add key-1 201
				g1 restrict key-1.scope 200
				g2 sees key-1.scope 200
				test settled`,
			want: lost,
		},
		{
			name: "a 401 does not prove that a node knows a restriction",
			history: `
				g1 add key-1 201
				g1 restrict key-1.scope 200
				g2 sees key-1.scope 401
				g2 sees key-1.scope 200`,
		},
		{
			// g1 has acknowledged the expiry itself, so it may not even be behind.
			name: "an expired key must not work",
			history: `
				g1 add key-1 201
				g1 expire key-1 200
				g1 sees key-1 200`,
			want: cameBack,
		},
		{
			// A rotation is two events: it adds the new secret, and rotates out the old one.
			name: "a secret that was rotated out must not work again",
			history: `
				g1 add key-1 201
				g1 add secret-2 200
				g1 rotate-out key-1 200
				g1 sees key-1 401
				g1 sees key-1 200`,
			want: cameBack,
		},
		{
			name: "a second rotation must end the secret of the first",
			history: `
				g1 add key-1 201
				g1 add secret-2 200
				g1 rotate-out key-1 200
				g2 rotate-out secret-2 200
				g1 sees secret-2 200
				test settled`,
			want: lost,
		},
		{
			name: "the new secret of a rotation must work",
			history: `
				g1 add key-1 201
				g1 add secret-2 200
				g1 rotate-out key-1 200
				g2 sees secret-2 401
				test settled`,
			want: lost,
		},
		{
			name: "a failover must keep a write that the replica has",
			history: `
				g1 revoke token-1 200
				redis lags
				redis fails-over
				g1 stops
				g1 loses-disk
				g2 sees token-1 200
				test settled`,
			want: lost,
		},
		{
			name: "a failover may lose a write that the replica lacks",
			history: `
				redis lags
				g1 revoke token-1 200
				redis fails-over
				g1 stops
				g1 loses-disk
				g2 sees token-1 200
				test settled`,
		},
		{
			name: "a node may answer 503 after a cold start",
			history: `
				g1 revoke token-1 200
				g1 stops
				g1 loses-disk
				g2 stops
				redis stops
				g1 starts
				g1 sees token-1 503`,
		},
		{
			name: "a node must not accept a revoked token after a cold start",
			history: `
				g1 revoke token-1 200
				g1 stops
				g1 loses-disk
				g2 stops
				redis stops
				g1 starts
				g1 sees token-1 200`,
			want: notLoaded,
		},
		{
			name: "a node must not refuse a valid key after a cold start",
			history: `
				g1 add key-1 201
				g1 stops
				g1 loses-disk
				g2 stops
				redis stops
				g1 starts
				g1 sees key-1 401`,
			want: notLoaded,
		},
		{
			// g2 runs all the time, and was never seen to apply the revocation.
			name: "a node that starts may load the old state from a node that is behind",
			history: `
				g1 revoke token-1 200
				g1 stops
				g1 loses-disk
				g1 starts
				g1 sees token-1 200`,
		},
		{
			name: "a node that starts may find an empty Redis",
			history: `
				g1 revoke token-1 200
				g2 stops
				g2 starts
				redis loses-disk
				g2 sees token-1 200`,
		},
		{
			name: "the node that answered must keep a change through a power failure",
			history: `
				g1 revoke token-1 200
				g1 stops
				g2 stops
				redis stops
				redis loses-writes
				redis starts
				g1 starts
				g1 sees token-1 200`,
			want: cameBack,
		},
		{
			name: "a change must spread from the only disk that has it",
			history: `
				g1 revoke token-1 200
				g1 stops
				g2 stops
				redis stops
				redis loses-writes
				redis starts
				g2 starts
				g1 starts
				g2 sees token-1 200
				test settled`,
			want: lost,
		},
		{
			name: "a node may be killed before it has saved what it was seen to apply",
			history: `
				g1 revoke token-1 200
				g2 sees token-1 401
				g1 stops
				g2 stops
				redis stops
				redis loses-writes
				redis starts
				g2 starts
				g2 sees token-1 200`,
		},
		{
			name: "a node may be killed before its new disk has its own change again",
			history: `
				g1 revoke token-1 200
				g1 stops
				g1 loses-disk
				g1 starts
				g1 sees token-1 401
				g1 stops
				g2 stops
				redis stops
				redis loses-writes
				redis starts
				g1 starts
				g1 sees token-1 200
				test settled`,
		},
		{
			name: "a node that starts without Redis must wait for the disk that has a change",
			history: `
				g1 revoke token-1 200
				g1 stops
				g2 stops
				redis stops
				redis loses-writes
				g2 starts
				g2 sees token-1 200`,
			want: notLoaded,
		},
		{
			name: "a node that waits for a disk may find an old snapshot in Redis first",
			history: `
				g1 revoke token-1 200
				g1 stops
				g2 stops
				redis stops
				redis loses-writes
				g2 starts
				redis starts
				g2 sees token-1 200`,
		},
		{
			name: "the disks may lack a change after a new one was filled by a node that is behind",
			history: `
				g1 revoke token-1 200
				g1 stops
				g1 loses-disk
				g1 starts
				g1 stops
				g2 stops
				redis stops
				g1 starts
				g2 starts
				g2 sees token-1 200`,
		},
		{
			name: "Redis must keep a write that its snapshot has",
			history: `
				g1 revoke token-1 200
				redis snapshots
				g1 stops
				g2 stops
				redis stops
				redis loses-writes
				g1 loses-disk
				redis starts
				g2 starts
				g2 sees token-1 200`,
			want: notLoaded,
		},
		{
			name: "Redis may lose a write that its snapshot lacks",
			history: `
				redis snapshots
				g1 revoke token-1 200
				g1 stops
				g2 stops
				redis stops
				redis loses-writes
				g1 loses-disk
				redis starts
				g2 starts
				g2 sees token-1 200
				test settled`,
		},
		{
			name: "a node that starts may enforce a deleted block from its disk",
			history: `
				g1 set user-1 200
				g2 stops
				g1 unset user-1 200
				g2 starts
				g2 sees user-1 403`,
		},
		{
			name: "a deleted block from a disk must not stay",
			history: `
				g1 set user-1 200
				g2 stops
				g1 unset user-1 200
				g2 starts
				g2 sees user-1 403
				test settled`,
			want: lost,
		},
		{
			name: "a purge must reach every node",
			history: `
				g1 purge page-1 200 1
				g2 sees page-1 200 0
				test settled`,
			want: lost,
		},
		{
			// g2 may have fetched version 1 without knowing of the purge. So the known copies end with g1 and Redis,
			// and a new node may show version 0.
			name: "a cache miss proves no copy of a purge",
			history: `
				g1 purge page-1 200 1
				g2 sees page-1 200 1
				g1 stops
				g1 loses-disk
				redis loses-disk
				g3 starts
				g3 sees page-1 200 0
				test settled`,
		},
		{
			name: "a block may take a while to spread",
			history: `
				g1 set user-1 200
				g2 sees user-1 200
				g2 sees user-1 403
				test settled`,
		},
		{
			name: "a block must reach every node",
			history: `
				g1 set user-1 200
				g2 sees user-1 200
				test settled`,
			want: lost,
		},
		{
			name: "a node must not ignore a block after a cold start",
			history: `
				g1 set user-1 200
				g1 stops
				g1 loses-disk
				g2 stops
				redis stops
				g1 starts
				g1 sees user-1 200`,
			want: notLoaded,
		},
		{
			name: "an unblock must not get a 404 while Redis has the block",
			history: `
				g1 set user-1 200
				g2 unset user-1 404`,
			want: "Redis has",
		},
		{
			name: "a deleted block must not come back",
			history: `
				g1 set user-1 200
				g1 unset user-1 200
				g2 sees user-1 403
				g2 sees user-1 200
				g2 sees user-1 403`,
			want: cameBack,
		},
		{
			// g2 has never shown the block, so its 200s do not prove that it knows of the deletion.
			name: "a deleted block may arrive late at a node that never had it",
			history: `
				g1 set user-1 200
				g1 unset user-1 200
				g2 sees user-1 200
				g2 sees user-1 200
				g2 sees user-1 403`,
		},
		{
			name: "an override must not be undone",
			history: `
				g1 set override-1 200
				g2 sees override-1 200 2000
				g2 sees override-1 200 1000`,
			want: cameBack,
		},
		{
			name: "a deleted override must not stay",
			history: `
				g1 set override-1 200
				g1 unset override-1 200
				g2 sees override-1 200 2000
				test settled`,
			want: lost,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			checker := newChecker()
			checker.apply(event{actor: "g1", action: "starts"})
			checker.apply(event{actor: "g2", action: "starts"})

			for line := range strings.Lines(strings.TrimSpace(test.history)) {
				var e event
				// The last fields are optional.
				_, _ = fmt.Sscan(line, &e.actor, &e.action, &e.subject, &e.status, &e.version)
				checker.apply(e)
			}

			got := checker.violations
			if test.want == "" && len(got) > 0 {
				t.Errorf("got %q, want no violation", got)
			}
			if test.want != "" && (len(got) != 1 || !strings.Contains(got[0], test.want)) {
				t.Errorf("got %q, want one violation with %q", got, test.want)
			}
		})
	}
}

package chaos

import (
	"fmt"
	"strings"
	"testing"
)

func TestChecker(t *testing.T) {
	const (
		lost      = "is lost"
		cameBack  = "had already applied"
		notLoaded = "has started after"
		revoked   = "g1 revoke token-1 200; "
		deleted   = "g1 add key-1 201; g1 delete key-1 200; "
		narrowed  = "g1 add key-1 201; g1 restrict key-1.scope 200; "
		rotated   = "g1 add key-1 201; g1 add secret-2 200; g1 rotate-out key-1 200; "
		blocked   = "g1 set user-1 200; "
		unblocked = blocked + "g1 unset user-1 200; "
		raised    = "g1 set override-1 200; "
		onlyOnG1  = "g1 add key-1 201; redis loses-disk; "
		coldStart = "g1 stops; g2 stops; redis stops; g1 starts; "
		settled   = "; test settled"
	)
	// Each history begins with two running nodes. want is a part of the only violation, or "" for none.
	for name, c := range map[string]struct{ history, want string }{
		"a node may be behind":     {revoked + "g2 sees token-1 200; g2 sees token-1 401" + settled, ""},
		"but not for good":         {revoked + "g2 sees token-1 200" + settled, lost},
		"a revocation comes back":  {revoked + "g2 sees token-1 401; g2 sees token-1 200", cameBack},
		"202 promises nothing":     {"g1 revoke token-1 202; g1 sees token-1 200" + settled, ""},
		"but nodes must agree":     {"g1 revoke token-1 202; g1 sees token-1 401; g2 sees token-1 200" + settled, "but"},
		"503 must end":             {"g1 sees token-1 503" + settled, "not available"},
		"Redis has a copy":         {deleted + "g1 stops; g2 sees key-1 200" + settled, lost},
		"the node has a copy":      {deleted + "redis loses-disk; g2 sees key-1 200" + settled, lost},
		"no copy survives":         {deleted + "redis loses-disk; g1 stops; g2 sees key-1 200" + settled, ""},
		"a tombstone has spread":   {deleted + "g2 sees key-1 200; g2 sees key-1 401; redis loses-disk; g1 stops; g2 sees key-1 200", cameBack},
		"401 is no tombstone":      {deleted + "g2 sees key-1 401; g2 sees key-1 200", ""},
		"a deletion may have run":  {"g1 add key-1 201; g1 delete key-1 0; g1 sees key-1 401" + settled, ""},
		"404 deletes nothing":      {onlyOnG1 + "g2 delete key-1 404; g1 sees key-1 401", cameBack},
		"404 for a key in Redis":   {"g1 add key-1 201; g2 delete key-1 404", "Redis has"},
		"a scope comes back":       {narrowed + "g2 sees key-1.scope 403; g2 sees key-1.scope 200", cameBack},
		"a scope stays":            {narrowed + "g2 sees key-1.scope 200" + settled, lost},
		"401 is no restriction":    {narrowed + "g2 sees key-1.scope 401; g2 sees key-1.scope 200", ""},
		"an expiry is undone":      {"g1 add key-1 201; g1 expire key-1 200; g1 sees key-1 200", cameBack},
		"a secret comes back":      {rotated + "g1 sees key-1 401; g1 sees key-1 200", cameBack},
		"a secret is missed":       {rotated + "g2 rotate-out secret-2 200; g1 sees secret-2 200" + settled, lost},
		"the new secret is ended":  {rotated + "g2 sees secret-2 401" + settled, lost},
		"failover keeps old write": {revoked + "redis lags; redis fails-over; g1 stops; g2 sees token-1 200" + settled, lost},
		"failover loses new write": {"redis lags; " + revoked + "redis fails-over; g1 stops; g2 sees token-1 200" + settled, ""},
		"cold start with 503":      {revoked + coldStart + "g1 sees token-1 503", ""},
		"cold start fails open":    {revoked + coldStart + "g1 sees token-1 200", notLoaded},
		"cold start refuses a key": {"g1 add key-1 201; " + coldStart + "g1 sees key-1 401", notLoaded},
		"start beside a laggard":   {revoked + "g1 stops; g1 starts; g1 sees token-1 200", ""},
		"start with empty Redis":   {revoked + "g2 stops; g2 starts; redis loses-disk; g2 sees token-1 200", ""},
		"a purge is lost":          {"g1 purge page-1 200 1; g2 sees page-1 200 0" + settled, lost},
		"a cache miss is no copy":  {"g1 purge page-1 200 1; g2 sees page-1 200 1; g1 stops; redis loses-disk; g3 starts; g3 sees page-1 200 0" + settled, ""},

		"a block spreads":            {blocked + "g2 sees user-1 200; g2 sees user-1 403" + settled, ""},
		"a block is lost":            {blocked + "g2 sees user-1 200" + settled, lost},
		"cold start without a block": {blocked + coldStart + "g1 sees user-1 200", notLoaded},
		"404 for a block in Redis":   {blocked + "g2 unset user-1 404", "Redis has"},
		"a block comes back":         {unblocked + "g2 sees user-1 403; g2 sees user-1 200; g2 sees user-1 403", cameBack},
		"a block arrives late":       {unblocked + "g2 sees user-1 200; g2 sees user-1 200; g2 sees user-1 403", ""},
		"an override is undone":      {raised + "g2 sees override-1 200 2000; g2 sees override-1 200 1000", cameBack},
		"an override stays":          {raised + "g1 unset override-1 200; g2 sees override-1 200 2000" + settled, lost},
	} {
		t.Run(name, func(t *testing.T) {
			checker := newChecker()
			for line := range strings.SplitSeq("g1 starts; g2 starts; "+c.history, ";") {
				var e event
				_, _ = fmt.Sscan(line, &e.actor, &e.action, &e.subject, &e.status, &e.version) // the last fields are optional
				checker.apply(e)
			}
			got := checker.violations
			if (c.want == "" && len(got) > 0) || (c.want != "" && (len(got) != 1 || !strings.Contains(got[0], c.want))) {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

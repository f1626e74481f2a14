//go:build linux

package chaos

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// exception is a block or an override.
type exception struct {
	subject  string
	endpoint string // on the admin port
	caller   string // the JSON fields that identify it
}

// blockUser blocks a new user.
func (c *cluster) blockUser(m *machine) bool {
	p := c.newUserProbe("user", "/private")
	return c.setException(m, p, exception{p.subject, "/blocks", fmt.Sprintf(`"user": %q`, p.subject)}, "")
}

// blockAddress blocks a new address.
func (c *cluster) blockAddress(m *machine) bool {
	p := c.newUserProbe("address", "/private")
	p.address = fmt.Sprintf("10.1.%d.%d", c.serial/256, c.serial%256)
	return c.setException(m, p, exception{p.subject, "/blocks", fmt.Sprintf(`"address": %q`, p.address)}, "")
}

// override raises the rate of a new user to overriddenRate.
func (c *cluster) override(m *machine) bool {
	p := c.newUserProbe("override", "/override")
	e := exception{p.subject, "/overrides", fmt.Sprintf(`"limit": "override", "key": %q`, p.subject)}
	return c.setException(m, p, e, fmt.Sprint(`, "number": `, overriddenRate))
}

// newUserProbe returns the probe for a new subject, with a token for a user of the same name.
func (c *cluster) newUserProbe(kind, path string) probe {
	subject := c.newSubject(kind)
	claims := map[string]any{"iss": "api-gateway", "sub": subject, "exp": time.Now().Add(12 * time.Hour).Unix()}
	return probe{subject: subject, path: path, credential: harness.SignToken(c.t, "HS256", harness.Secret, claims)}
}

// setException sets an exception that outlasts the test, and observes it from now on.
func (c *cluster) setException(m *machine, p probe, e exception, moreFields string) bool {
	c.probes = append(c.probes, p)

	body := fmt.Sprintf(`{%s, "for_s": 86400%s}`, e.caller, moreFields)
	ok, _ := c.administer(m, event{action: "set", subject: e.subject}, "POST "+e.endpoint, body)
	if ok {
		c.exceptions = append(c.exceptions, e)
	}
	return ok
}

// deleteException deletes the oldest block or override.
func (c *cluster) deleteException(m *machine) bool {
	if len(c.exceptions) == 0 {
		return false
	}
	e := c.exceptions[0]
	c.exceptions = c.exceptions[1:]

	ok, _ := c.administer(m, event{action: "unset", subject: e.subject}, "DELETE "+e.endpoint, "{"+e.caller+"}")
	return ok
}

// Blocks, overrides and their deletions hold as long as one copy survives. A short random schedule may not set and
// delete each kind. Each settle checks that all nodes show every acknowledged change.
func TestBlocksAndOverridesOutliveAllButOneCopy(t *testing.T) {
	c := startCluster(t, appendOnly)
	g1 := c.nodes[0]
	g2 := c.nodes[1]
	g3 := c.nodes[2]

	setEachKind := func() { c.insist(g3, c.blockUser, c.blockAddress, c.override) }
	// replaceAll deletes all blocks and overrides on g3, sets new ones, and shows the checker who knows of that.
	replaceAll := func() {
		for range len(c.exceptions) {
			c.deleteException(g3)
		}
		setEachKind()
		c.observe()
	}
	setEachKind()
	c.settle()

	// Only Redis keeps these changes, while two nodes have the old state.
	heal := c.cut(g3, g1, g2)
	replaceAll()
	c.loseDisk(g3)
	heal()
	c.start(g3)
	c.settle()

	// All nodes lose their disks, so they must load everything from Redis.
	c.loseDisk(c.nodes...)
	c.start(c.nodes...)
	c.settle()

	// Only g3 keeps these changes, while Redis fails over to a replica that has the old state.
	failOver := c.lagReplica()
	c.stop(syscall.SIGKILL, g1, g2)
	replaceAll()
	failOver()
	c.start(g1, g2)
	c.settle()
}

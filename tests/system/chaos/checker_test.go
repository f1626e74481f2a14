package chaos

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// event is one line of a history, such as "g1 delete key-3 200 0".
type event struct {
	actor   string // a node, "redis" or "test"
	action  string // see [checker.apply]
	subject string // "KIND-N" such as "token-3", "key-N.FIELD", "key-N.secret-N", "ready", or the end of a link
	status  int    // of the HTTP response; 0: there was none
	version int    // of a page, where later versions are higher; or the number of the caller's limit
}

func (e event) String() string {
	return fmt.Sprintf("%s %s %s %d %d", e.actor, e.action, e.subject, e.status, e.version)
}

// isAnswer reports whether an observation shows a state. A node may be unavailable until the faults have ended.
func (e event) isAnswer() bool { return e.status == 200 || e.status == 401 || e.status == 403 }

// endsSecret reports whether a change makes a secret of an API key invalid.
func (e event) endsSecret() bool {
	return e.action == "delete" || e.action == "expire" || e.action == "rotate-out"
}

// overriddenRate is the number that each override sets.
const overriddenRate = 2000

// showsException reports whether an observation shows a block or an override.
func (e event) showsException() bool { return e.status == 403 || e.version == overriddenRate }

// knowledge is what the history proves about one replica and one change.
type knowledge int

const (
	mayLack  knowledge = iota // it may show the old state
	mustLoad                  // it has started, and all its sources have the change
	hasCopy
)

// promise is an acknowledged change.
type promise struct {
	event
	replicas map[string]knowledge // by node, and "redis"
	disk     diskState            // of the node that has acknowledged the change

	unlagged   bool // whether the replica that Redis will fail over to has the change
	inSnapshot bool // whether the last snapshot of Redis has the change
}

// diskState is what the history proves about the disk of the node that has acknowledged a change.
type diskState int

const (
	diskHasCopy  diskState = iota
	diskReplaced           // the new disk is known to be incomplete, or it has the change again
	diskBehind             // the new disk may lack the change and still look complete
)

// hasKnownCopy reports whether the promise still holds.
func (p *promise) hasKnownCopy() bool {
	return slices.Contains(slices.Collect(maps.Values(p.replicas)), hasCopy)
}

// isKeptBy reports whether an answer shows the change.
func (p *promise) isKeptBy(seen event) bool {
	switch {
	case p.action == "set":
		return seen.showsException()
	case p.action == "unset":
		return seen.status == 200 && !seen.showsException()
	case p.endsSecret() || p.action == "revoke":
		return seen.status == 401
	case p.action == "restrict":
		return seen.status == 401 || seen.status == 403
	}
	return seen.status == 200 && seen.version >= p.version
}

// checker reads a history, one event after the other. The package comment has its rules.
type checker struct {
	violations []string
	promises   []*promise // the newest first, so that a violation names the last change
	released   int        // promises that have lost their last known copy

	isRedisDown bool

	running  map[string]map[string]event // the last observation of each running node, by subject
	accepted map[string]map[string]bool  // the subjects for which each running node has answered 200
	excepted map[string]map[string]bool  // the subjects for which each running node has shown an exception
}

func newChecker() *checker {
	return &checker{
		running:  map[string]map[string]event{},
		accepted: map[string]map[string]bool{},
		excepted: map[string]map[string]bool{},
	}
}

// apply takes the next event of the history, and notes the rules that it breaks in c.violations.
func (c *checker) apply(e event) {
	switch e.action {
	case "add", "delete", "revoke", "purge", "restrict", "expire", "rotate-out", "set", "unset":
		c.change(e)
	case "sees":
		c.observe(e)
	case "starts":
		c.start(e.actor)
	case "loses-link", "heals", "pauses", "resumes": // no copy is lost
	case "stops", "loses-disk", "snapshots", "loses-writes", "lags", "fails-over":
		c.fault(e)
	case "settled":
		c.violations = append(c.violations, c.differences()...)
	default:
		c.violate("unknown event: %v", e)
	}
}

// violate notes a violation, unless it has been noted before.
func (c *checker) violate(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(c.violations, text) {
		c.violations = append(c.violations, text)
	}
}

// change applies rule 1.
func (c *checker) change(e event) {
	isAddition := func(p *promise) bool { return p.subject == e.subject && (p.action == "add" || p.action == "set") }
	if (e.endsSecret() || e.action == "unset") && e.status != 404 { // even a deletion without an answer may take effect
		c.promises = slices.DeleteFunc(c.promises, isAddition)
	}
	i := slices.IndexFunc(c.promises, isAddition)
	if (e.action == "delete" || e.action == "unset") && i >= 0 && c.promises[i].replicas["redis"] == hasCopy {
		c.violate("%q, but Redis has %q", e, c.promises[i].event)
	}
	if e.status != 200 && e.status != 201 {
		return
	}
	p := &promise{event: e, replicas: map[string]knowledge{e.actor: hasCopy, "redis": hasCopy}}
	c.promises = slices.Insert(c.promises, 0, p)
}

// observe applies rules 3 and 4, and learns of new copies.
func (c *checker) observe(seen event) {
	node := seen.actor
	c.running[node][seen.subject] = seen
	if !seen.isAnswer() {
		return
	}
	for _, p := range c.promises {
		if p.subject != seen.subject {
			continue
		}
		switch known := p.replicas[node]; {
		case !p.isKeptBy(seen) && known == hasCopy:
			c.violate("%q, but the node had already applied %q", seen, p.event)
			return
		case p.action == "unset" && seen.status == 403: // a node enforces the blocks on its disk before it has loaded
		case !p.isKeptBy(seen) && known == mustLoad:
			c.violate("%q, but the node has started after %q", seen, p.event)
			return
		case !p.isKeptBy(seen): // the node is behind
		case p.action == "purge": // a node also loads the new page if it has never stored the old one
		case p.action == "restrict" && seen.status == 401: // the key is unknown or has expired
		case p.endsSecret() && known == mayLack && !c.accepted[node][p.subject]: // it may never have had the key
		case p.action == "unset" && known == mayLack && !c.excepted[node][p.subject]: // or the exception
		default:
			p.replicas[node] = hasCopy
		}
	}
	if seen.status == 200 {
		c.accepted[node][seen.subject] = true
	}
	if seen.showsException() {
		c.excepted[node][seen.subject] = true
	}
}

// start decides to which promises rule 4 binds a new process.
func (c *checker) start(node string) {
	if node == "redis" {
		c.startRedis()
		return
	}
	for _, p := range c.promises {
		switch {
		case p.replicas[node] == hasCopy: // on its disk
		case c.isInAllSources(p):
			p.replicas[node] = mustLoad
		case node == p.actor:
			p.disk = diskBehind
		}
	}
	c.running[node], c.accepted[node] = map[string]event{}, map[string]bool{}
	c.excepted[node] = map[string]bool{}
}

// isInAllSources reports whether a starting node gets a change wherever it loads its state: from a running node, from
// Redis, or from the disks of all nodes together.
func (c *checker) isInAllSources(p *promise) bool {
	for node := range c.running {
		if p.replicas[node] == mayLack {
			return false
		}
	}
	if p.replicas["redis"] == hasCopy {
		return p.disk != diskBehind
	}
	return c.isRedisDown && p.disk == diskHasCopy
}

// startRedis makes Redis a source again, also for the changes that it has lost.
func (c *checker) startRedis() {
	c.isRedisDown = false
	for _, p := range c.promises {
		if p.replicas["redis"] != hasCopy {
			p.excuseStartingNodes()
		}
	}
}

// excuseStartingNodes is for a source that may have gone or fallen behind before these nodes have loaded the change.
func (p *promise) excuseStartingNodes() {
	maps.DeleteFunc(p.replicas, func(_ string, known knowledge) bool { return known == mustLoad })
}

// fault applies rule 2.
func (c *checker) fault(e event) {
	for _, p := range c.promises {
		if e.actor == "redis" {
			p.applyRedisFault(e)
		} else {
			p.applyNodeFault(e)
		}
	}

	before := len(c.promises)
	c.promises = slices.DeleteFunc(c.promises, func(p *promise) bool { return !p.hasKnownCopy() })
	c.released += before - len(c.promises)

	switch {
	case e.action == "fails-over":
		c.startRedis()
	case e.action == "stops" && e.actor == "redis":
		c.isRedisDown = true
	case e.action == "stops":
		delete(c.running, e.actor)
	}
}

func (p *promise) applyRedisFault(e event) {
	isInRedis := p.replicas["redis"] == hasCopy
	switch e.action {
	case "snapshots":
		p.inSnapshot = isInRedis
	case "lags":
		p.unlagged = isInRedis
	case "loses-writes":
		p.keepInRedis(p.inSnapshot)
	case "fails-over":
		p.keepInRedis(p.unlagged)
	case "loses-disk":
		p.keepInRedis(false)
	}
}

// keepInRedis replaces the data of Redis with what is on a disk, which has the change or not.
func (p *promise) keepInRedis(isOnDisk bool) {
	p.inSnapshot = isOnDisk
	if !isOnDisk {
		delete(p.replicas, "redis")
		p.excuseStartingNodes() // an empty Redis counts as loaded
	}
}

// applyNodeFault keeps only the copy that was synced before the acknowledgment. The other nodes save theirs up to a
// second later, and the checker has no clock.
func (p *promise) applyNodeFault(e event) {
	if e.actor == p.actor && p.disk == diskHasCopy {
		if e.action == "stops" {
			return
		}
		p.disk = diskReplaced
	}
	delete(p.replicas, e.actor)
}

// differences returns how the last observations break rule 5.
func (c *checker) differences() (found []string) {
	first := map[string]event{} // by subject
	for _, node := range slices.Sorted(maps.Keys(c.running)) {
		for _, subject := range slices.Sorted(maps.Keys(c.running[node])) {
			seen := c.running[node][subject]
			other, isKnown := first[subject]
			broken := slices.IndexFunc(c.promises, func(p *promise) bool {
				return p.subject == subject && !p.isKeptBy(seen)
			})
			switch {
			case !seen.isAnswer():
				found = append(found, fmt.Sprintf("%q after the last fault: the node is not available", seen))
			case broken >= 0:
				lost := c.promises[broken].event
				found = append(found, fmt.Sprintf("%q after the last fault: %q is lost", seen, lost))
			case !isKnown:
				first[subject] = seen
			case strings.HasPrefix(subject, "page-"): // without a purge, each cache may keep what it has
			case seen.status != other.status || seen.version != other.version:
				found = append(found, fmt.Sprintf("%q after the last fault, but %q", seen, other))
			}
		}
	}
	return found
}

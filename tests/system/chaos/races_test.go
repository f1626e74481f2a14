//go:build linux

package chaos

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

// race is two changes to a new key, on both sides of a partition.
type race struct {
	first, second *machine // the second is cut off from the other nodes
	changes       [2]keyChange
	redis         redisInRace
}

// redisInRace is whether Redis can tell the second node of the first change.
type redisInRace int

const (
	redisShared  redisInRace = iota // both nodes reach it
	redisCutOff                     // the second node does not reach it
	redisEmptied                    // between the changes, so both can be durable unknown to each other
	redisReturns                    // the second node reaches it only just before its change, and has not caught up
)

// racedKey is the key of a race.
type racedKey struct {
	name        string
	subject     string // of its first secret; the name, until the key is replaced
	firstSecret string
	secrets     []string // subjects
}

type keyChange func(*machine, *racedKey)

// drawRace draws the same random numbers whatever the processes do.
func (c *cluster) drawRace(random *rand.Rand) race {
	nodes := random.Perm(len(c.nodes))
	redis := redisInRace(random.IntN(3))
	changes := []keyChange{c.narrowScope, c.changeTeam, c.removeRole, c.expire}
	switch random.IntN(3) {
	case 0:
		// With an empty Redis, nothing that the second node can reach knows the new key, see
		// docs/concepts/cluster.md#limitations.
		if redis == redisEmptied {
			redis = redisReturns
		}

		second := []keyChange{c.remove, c.remove, c.narrowScope, c.replace}[random.IntN(4)]

		return race{
			first:   c.nodes[nodes[0]],
			second:  c.nodes[nodes[1]],
			changes: [2]keyChange{c.replace, second},
			redis:   redis,
		}
	case 1:
		changes = []keyChange{c.rotate, c.rotate, c.rotateWithOverlap}
		if redis == redisCutOff { // a rotation needs Redis
			redis = redisEmptied
		}
	}
	order := random.Perm(len(changes))
	return race{
		first:   c.nodes[nodes[0]],
		second:  c.nodes[nodes[1]],
		changes: [2]keyChange{changes[order[0]], changes[order[1]]},
		redis:   redis,
	}
}

// runRace adds a key, cuts the second node off, makes one change on each node, and heals the partition. It reports
// false if the key could not be added.
func (c *cluster) runRace(r race) bool {
	if r.first.process == nil || r.first.paused || r.second.process == nil || r.second.paused {
		return false
	}
	key := &racedKey{name: c.newSubject("key")}
	isAdded := c.addRacedKey(r.first, key, key.name)
	if !isAdded {
		return false
	}
	c.observe()

	var others []*machine
	for _, m := range c.nodes {
		if m != r.second {
			others = append(others, m)
		}
	}
	if r.redis == redisCutOff {
		others = append(others, c.redis)
	}
	heal := c.cut(r.second, others...)

	healRedis := func() {}
	if r.redis == redisReturns {
		healRedis = c.cut(r.second, c.redis)
	}
	r.changes[0](r.first, key)
	healRedis()

	if r.redis == redisEmptied && c.redis.process != nil && !c.redis.paused {
		c.loseDisk(c.redis)
		c.start(c.redis)
	}
	r.changes[1](r.second, key)
	c.observe()
	heal()
	return true
}

// addRacedKey adds a key under the name of key. If that is acknowledged, later changes are about the new subject.
func (c *cluster) addRacedKey(m *machine, key *racedKey, subject string) bool {
	body := fmt.Sprintf(`{"name": %q, "scope": "read write", "claims": {"team": "a", "role": "a"}}`, key.name)
	ok, response := c.administer(m, event{action: "add", subject: subject}, "POST /keys", body)
	if ok {
		key.subject = subject
		key.firstSecret = c.watchSecret(key, subject, response)
	}

	return ok
}

// remove promises the end of the key that was last added under the name, on whichever node.
func (c *cluster) remove(m *machine, key *racedKey) {
	c.administer(m, event{action: "delete", subject: key.subject}, "DELETE /keys/"+key.name, "")
}

// replace deletes the key, and adds another one with the same name.
func (c *cluster) replace(m *machine, key *racedKey) {
	c.remove(m, key)
	c.addRacedKey(m, key, c.newSubject("key"))
}

// watchSecret observes the secret in a response from now on, and returns it.
func (c *cluster) watchSecret(key *racedKey, subject, response string) string {
	var issued struct{ Key string }
	c.must(json.Unmarshal([]byte(response), &issued))
	c.probes = append(c.probes, probe{subject: subject, path: "/private", credential: issued.Key})
	key.secrets = append(key.secrets, subject)
	return issued.Key
}

func (c *cluster) narrowScope(m *machine, key *racedKey) {
	c.restrict(m, key, "scope", `{"scope": "read"}`)
}

func (c *cluster) changeTeam(m *machine, key *racedKey) {
	c.restrict(m, key, "team", `{"claims": {"team": "b"}}`)
}

func (c *cluster) removeRole(m *machine, key *racedKey) {
	c.restrict(m, key, "role", `{"claims": {"role": null}}`)
}

// restrict takes away what the route of a field needs.
func (c *cluster) restrict(m *machine, key *racedKey, field, patch string) {
	subject := key.subject + "." + field
	c.probes = append(c.probes, probe{subject: subject, path: "/" + field, credential: key.firstSecret})
	c.administer(m, event{action: "restrict", subject: subject}, "PATCH /keys/"+key.name, patch)
}

// expire returns after the new expiry, because the checker has no clock. A very slow node responds with 400.
func (c *cluster) expire(m *machine, key *racedKey) {
	at := time.Now().Add(time.Second)
	patch := fmt.Sprintf(`{"expires_at": %q}`, at.Format(time.RFC3339Nano))
	status, _ := c.send("PATCH", m.admin+"/keys/"+key.name, adminToken, patch)
	time.Sleep(time.Until(at))
	c.record(event{actor: m.name, action: "expire", subject: key.subject, status: status})
}

// rotate promises the end of every secret that was issued before, on whichever node.
func (c *cluster) rotate(m *machine, key *racedKey) {
	earlier := key.secrets
	status := c.sendRotation(m, key, 0)
	for _, subject := range earlier {
		c.record(event{actor: m.name, action: "rotate-out", subject: subject, status: status})
	}
}

// rotateWithOverlap ends no secret while the test runs.
func (c *cluster) rotateWithOverlap(m *machine, key *racedKey) { c.sendRotation(m, key, 86400) }

// sendRotation rotates the key with an overlap in seconds, and observes the new secret from now on.
func (c *cluster) sendRotation(m *machine, key *racedKey, overlap int) (status int) {
	body := fmt.Sprintf(`{"overlap_s": %d}`, overlap)
	status, response := c.send("POST", m.admin+"/keys/"+key.name+"/rotate", adminToken, body)
	subject := fmt.Sprint(key.name, ".secret-", len(key.secrets)+1)
	c.record(event{actor: m.name, action: "add", subject: subject, status: status})
	switch status {
	case 200, 202:
		c.watchSecret(key, subject, response)
	case 400, 401:
		c.t.Fatalf("the gateway does not understand a rotation: %s", response)
	}
	return status
}

// Two nodes on different sides of a partition change the same key. After it has healed, settle checks that both changes
// hold if they were acknowledged. Each of these races once restored access that an administrator had taken away.
func TestChangesToOneKeyInAPartition(t *testing.T) {
	c := startCluster(t, appendOnly)
	g1 := c.nodes[0]
	g3 := c.nodes[2]
	races := []race{
		{first: g1, second: g3, changes: [2]keyChange{c.narrowScope, c.changeTeam}, redis: redisCutOff},
		{first: g1, second: g3, changes: [2]keyChange{c.expire, c.removeRole}, redis: redisCutOff},
		// A rotation needs Redis, so here Redis loses the first change instead of being cut off.
		{first: g1, second: g3, changes: [2]keyChange{c.rotate, c.rotateWithOverlap}, redis: redisEmptied},
		{first: g1, second: g3, changes: [2]keyChange{c.rotate, c.rotate}, redis: redisEmptied},
	}

	for _, r := range races {
		c.insist(g1, func(*machine) bool { return c.runRace(r) }) // again if the key could not be added
		c.settle()
	}
}

// One node deletes a key and adds its name again. What a node that is cut off then acknowledges must hold for the new
// key. That node used to change the key that it knew, and to acknowledge that, while the new key kept working.
func TestKeyIsDeletedAndAddedAgainInAPartition(t *testing.T) {
	c := startCluster(t, appendOnly)
	g1 := c.nodes[0]
	g3 := c.nodes[2]

	// g3 reaches Redis only just before its change, or not at all. Either way it still knows only the old key.
	for _, redis := range []redisInRace{redisReturns, redisCutOff} {
		for _, second := range []keyChange{c.remove, c.narrowScope, c.replace} {
			r := race{first: g1, second: g3, changes: [2]keyChange{c.replace, second}, redis: redis}
			c.insist(g1, func(*machine) bool { return c.runRace(r) }) // again if the key could not be added
			c.settle()
		}
	}
}

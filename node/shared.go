package node

import (
	"context"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/cluster"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/node/audit"
)

// sharedLists has what administrators decide while the cluster runs. The nodes share it by gossip, and Redis keeps it while no node is running.
type sharedLists struct {
	revocations *revocation.List
	apiKeys     *auth.KeyStore
	audit       *audit.Log

	store   *sealed.Store // in Redis; nil without Redis or cluster.secret_key
	mirrors []*sealed.Mirror
}

// buildSharedLists creates the lists. Without a key, they are not kept in Redis, because anyone who can write there could forge them.
func (n *Node) buildSharedLists(keys cluster.Keys) (err error) {
	s, now := &n.shared, n.options.Now
	if n.redis != nil && len(keys) > 0 {
		if s.store, err = sealed.New(redisclient.Values{Client: n.redis}, keys); err != nil {
			return err
		}
	}
	s.revocations = revocation.New(now)
	s.revocations.SetBroadcast(n.share("revocations", s.revocations))
	s.apiKeys = auth.NewKeyStore(now)
	s.apiKeys.SetBroadcast(n.share("api_keys", s.apiKeys))
	n.share("api_keys_used", s.apiKeys.Uses) // after the keys, also in the alphabet, because uses of unknown keys are ignored
	s.audit = audit.New(audit.Options{Self: n.cluster.Name(), Now: now, Log: n.log})
	s.audit.SetBroadcast(n.share("audit", s.audit))
	return nil
}

// share shares a list. The result sends a change to all nodes and to Redis.
func (n *Node) share(name string, list sealed.List) func([]byte) {
	broadcast := n.cluster.AddState(name, list)
	if n.shared.store == nil {
		return broadcast
	}
	mirror := sealed.NewMirror(name, list, n.shared.store, n.log)
	n.shared.mirrors = append(n.shared.mirrors, mirror)
	return func(message []byte) {
		broadcast(message)
		mirror.SyncSoon()
	}
}

// sharedListsTimeout is how long a node that starts waits for the lists of another member.
const sharedListsTimeout = 2 * time.Second

// loadSharedLists reads the lists from Redis and from the other members. Without them, the node would refuse valid API keys, and accept revoked
// tokens.
func (n *Node) loadSharedLists(ctx context.Context) {
	isRedisAway := slices.ContainsFunc(n.shared.mirrors, func(m *sealed.Mirror) bool { return !m.Sync() })
	ctx, cancel := context.WithTimeout(ctx, sharedListsTimeout)
	defer cancel()
	if isRedisAway {
		n.cluster.WaitForSync(ctx)
	} else if n.shared.store != nil {
		n.cluster.Join(ctx) // waits for the first attempt, because Redis can be empty or behind after a failover
	}
	for _, mirror := range n.shared.mirrors {
		if isRedisAway {
			mirror.SyncSoon() // those after the first failure have not tried yet, and would wait for a minute
		}
		n.background.running.Go(func() { mirror.Run(n.background.ctx) })
	}
	n.background.running.Go(func() { n.shared.revocations.Run(n.background.ctx) })
}

// useKeys encrypts the lists in Redis with the first of these keys, before the old one is removed.
func (s *sharedLists) useKeys(keys cluster.Keys) error {
	if s.store == nil {
		return nil
	}
	err := s.store.UseKeys(keys)
	for _, mirror := range s.mirrors {
		mirror.SyncSoon()
	}
	return err
}

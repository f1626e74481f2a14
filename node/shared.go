package node

import (
	"context"
	"slices"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/cluster"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/node/admin"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
)

// mapsTopic is the gossip topic for messages about replicated maps.
const mapsTopic = "maps"

// sharedState is the data that administrators change at run time, such as API keys and revocations. It is kept in maps
// that are replicated to all nodes.
type sharedState struct {
	group       *replicated.Group
	store       *replicated.Store // keeps the maps in Redis; nil without Redis or without cluster.secret_key
	unseen      *unseenNodes      // nil unless the node has Redis, but no cluster.secret_key
	keyring     sealed.Keyring    // encrypts the maps and the certificates in Redis
	keys        cluster.Keys      // the keys that keyring and the state file use
	revocations *revocation.List
	apiKeys     *apikeys.Store
	exceptions  *exceptions.List
	audit       *audit.Log
	logouts     *admin.Logouts
}

// buildSharedState creates the replicated maps. They are only stored in Redis if cluster.secret_key is set. Without a
// key to authenticate the data, anyone who can write to Redis could forge it.
func (n *Node) buildSharedState(keys cluster.Keys) error {
	s := &n.shared
	s.keys = keys

	var uses apikeys.UseStore
	if n.redis != nil && len(keys) > 0 {
		if err := s.keyring.Use(keys); err != nil {
			return err
		}
		s.store = replicated.NewStore(redisclient.Hashes{Client: n.redis}, &s.keyring)
		uses = redisclient.Times{Client: n.redis, Name: "api_keys"}
	}

	var checkUnseen func(context.Context) error
	if n.redis != nil && len(keys) == 0 {
		presence := redisclient.Times{Client: n.redis, Name: "nodes", Keep: presenceTime}
		s.unseen = &unseenNodes{presence: presence, self: n.state.ID(), now: n.options.Now}
		checkUnseen = s.unseen.check
	}

	s.group = replicated.NewGroup(replicated.Options{
		Self:      n.cluster.Name(),
		Members:   n.cluster.Names,
		Store:     s.store,
		Disk:      n.state,
		Now:       n.options.Now,
		Log:       n.log,
		Send:      func(members []string, message []byte) { n.cluster.Send(members, mapsTopic, message) },
		HasJoined: n.cluster.HasSynced,
		Expected:  func() int { return max(n.cluster.Known(), n.cluster.Expected()) },
		Lost:      n.lostNodes,

		CheckUnseen: checkUnseen,
	})
	s.revocations = revocation.New(s.group)
	s.apiKeys = apikeys.New(s.group, uses)
	s.exceptions = exceptions.New(s.group)
	s.audit = audit.New(s.group, n.cluster.Name(), n.log)
	s.logouts = admin.NewLogouts(s.group)

	// Write the maps to Redis and the disk one last time at shutdown. This step runs after the admin port has closed,
	// so no admin request can change them afterwards.
	n.teardown.push("shared state", func(ctx context.Context) error {
		if err := s.group.Reconcile(ctx); err != nil {
			n.log.Warn().Err(err).Msg("cannot store shared state in Redis; " +
				"changes that were not durable are only on the nodes that have them")
		}
		if err := s.group.Save(context.WithoutCancel(ctx)); err != nil && !n.state.IsReadOnly() {
			n.log.Error().Err(err).Msg("cannot save shared state before stopping")
		}
		return nil
	})
	return nil
}

// useStoreKeys replaces the keys that encrypt the state file and the data in Redis. Before it returns, it re-encrypts
// both with keys[0], so that the old key can be removed. If a write fails, it only logs the error.
func (n *Node) useStoreKeys(keys cluster.Keys) error {
	s := &n.shared
	if slices.Equal(keys, s.keys) {
		return nil
	}
	s.keys = keys

	if err := n.state.UseKeys(keys); err != nil {
		n.log.Error().Err(err).Msg("the state file is not sealed with the first cluster.secret_key yet; " +
			"keep the old key until the disk works again")
	}
	if s.store == nil {
		return nil
	}

	if err := s.keyring.Use(keys); err != nil {
		return err
	}

	if err := s.group.Reconcile(context.Background()); err != nil { // each Redis call has a timeout
		n.log.Error().Err(err).Msg("shared state is not stored with the first cluster.secret_key yet; " +
			"keep the old key until Redis works again")
	}
	return nil
}

// isLoaded reports whether the node has loaded the maps that decide who may send requests.
func (s *sharedState) isLoaded() bool {
	return s.revocations.IsLoaded() && s.apiKeys.IsLoaded() && s.exceptions.IsLoaded()
}

// lostNodes returns the names of the nodes that have failed recently, as opposed to leaving the cluster gracefully.
func (n *Node) lostNodes() (names []string) {
	for _, member := range n.cluster.Failed() {
		names = append(names, member.Name)
	}

	return names
}

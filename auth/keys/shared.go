package keys

import (
	"bytes"
	"encoding/json"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

const (
	// documentTTL is how long a JWKS document stays in the replicated map. Nodes that use its endpoint renew it after
	// half that time, even while the endpoint is down, so the keys can outlast an outage of days. Once no node uses the
	// document, it expires, so that a node that starts much later does not load outdated keys from Redis.
	documentTTL = time.Hour
	// maxDocuments is the number of JWKS endpoints whose documents the replicated map can hold.
	maxDocuments = 256
)

// document is the response of a JWKS endpoint, as a value of the replicated map. A node that starts while the endpoint
// is down uses it until it can fetch the keys itself. Members of the cluster trust each other, but shared keys must
// still pass the same checks as fetched ones.
type document struct {
	Text      []byte    `json:"text"`
	FetchedAt time.Time `json:"fetched_at"` // when the node first got this text
	Expires   time.Time `json:"expires"`
}

// decodeDocument decodes a value of the replicated map. It returns the zero document if the value is missing, invalid
// or expired.
func decodeDocument(value []byte) (d document) {
	if json.Unmarshal(value, &d) != nil || !time.Now().Before(d.Expires) {
		return document{}
	}
	return d
}

// onDocument is called when a JWKS document in the replicated map changes. It offers the document to the source for
// that endpoint, if this node uses one.
func (k *Keyring) onDocument(e replicated.Entry) {
	k.mu.Lock()
	s := k.sources[e.Key]
	k.mu.Unlock()

	if s != nil && s.kind == kindJWKS {
		s.useShared(decodeDocument(e.Value))
	}
}

// useShared adopts the keys in a document that another node has fetched. It does nothing if this node has fetched keys
// itself, or has already adopted a document that is at least as new.
func (s *Source) useShared(d document) {
	s.replacing.Lock()
	defer s.replacing.Unlock()

	if set := s.set.Load(); set != nil && (!set.isShared || !d.FetchedAt.After(set.fetchedAt)) {
		return
	}

	if keys, _ := s.parse(d.Text); len(keys) > 0 {
		s.replaceLocked(&keySet{keys: keys, text: d.Text, fetchedAt: d.FetchedAt, isShared: true})
	}
}

// share publishes the document of a JWKS source to the other nodes. It runs after each attempt to fetch the keys, and
// hasFetched says whether the attempt succeeded. It writes to the replicated map only if this node has a newer text, or
// if the shared document is due for renewal.
func (k *Keyring) share(s *Source, hasFetched bool) {
	set := s.set.Load()
	if set == nil || s.kind != kindJWKS {
		return
	}

	d := decodeDocument(k.documents.Get(s.name))
	isNewer := set.fetchedAt.After(d.FetchedAt) && !bytes.Equal(set.text, d.Text)
	if !isNewer && time.Until(d.Expires) > documentTTL/2 {
		return
	}

	// Replace the shared text only if this node's text is newer or was just fetched. After a failed fetch, this node
	// may have missed a key rotation, so it only extends the expiry of the text that is already shared.
	if isNewer || hasFetched {
		d.Text = set.text
		d.FetchedAt = set.fetchedAt
	}
	d.Expires = time.Now().Add(documentTTL)

	value, _ := json.Marshal(d) // cannot fail
	change, err := k.documents.Set(s.name, value, d.Expires)
	if err != nil {
		s.log.Warn().Err(err).Int("max_endpoints", maxDocuments).Msg("cannot share JWT keys with other nodes")
		return
	}
	k.shared.Publish(change)
}

package keys

import (
	"bytes"
	"encoding/json"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
)

const (
	// documentTTL is how long a shared document stays valid. Nodes that use its endpoint renew it after
	// half that time. So an outage of the endpoint can last for days, but Redis does not bring back keys
	// that no node has used recently.
	documentTTL = time.Hour
	// maxDocuments limits the endpoints whose documents are shared.
	maxDocuments = 256
)

// document is the response of a JWKS endpoint, as a value of the replicated map. A node that starts while the endpoint
// is down uses it until it can fetch the keys itself. Members of the cluster trust each other, but the keys must pass
// the checks for a response.
type document struct {
	Text      []byte    `json:"text"`
	FetchedAt time.Time `json:"fetched_at"` // when the node first got this text
	Expires   time.Time `json:"expires"`
}

// decodeDocument returns the zero value for a document that is missing, invalid or expired.
func decodeDocument(value []byte) (d document) {
	if json.Unmarshal(value, &d) != nil || !time.Now().Before(d.Expires) {
		return document{}
	}
	return d
}

// onDocument passes an entry of the replicated map to its source.
func (k *Keyring) onDocument(e replicated.Entry) {
	k.mu.Lock()
	s := k.sources[e.Key]
	k.mu.Unlock()
	if s != nil && s.kind == kindJWKS {
		s.useShared(decodeDocument(e.Value))
	}
}

// useShared uses the keys of another node, unless this node has fetched some itself or has newer ones.
func (k *Source) useShared(d document) {
	k.replacing.Lock()
	defer k.replacing.Unlock()
	if set := k.set.Load(); set != nil && (!set.isShared || !d.FetchedAt.After(set.fetchedAt)) {
		return
	}
	if keys, _ := k.parse(d.Text); len(keys) > 0 {
		k.replaceLocked(&keySet{keys: keys, text: d.Text, fetchedAt: d.FetchedAt, isShared: true})
	}
}

// share runs after each attempt to fetch the keys. It writes to the replicated map only if this node has a newer text,
// or if the shared document is due for renewal.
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
	if isNewer || hasFetched { // otherwise, this node may have missed a rotation, and only renews the document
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

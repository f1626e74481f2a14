package acme

import (
	"bytes"
	"context"
	"encoding/json"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// accountName is the name of the [account] in the store and on the disk of a cluster.
const accountName = "account of the cluster"

// account says which ACME account a cluster uses. Once a cluster has one, it imports no other.
type account struct {
	// Secret was imported from a directory, and outlasts a rotation of the cluster key. If it is empty, the account is
	// derived from the cluster key.
	Secret []byte `json:"secret,omitempty"`
}

// outranks reports whether a replaces b. Any account replaces nil, and an imported one replaces a derived one. If two
// nodes have imported different accounts at the same time, the order of the secrets makes all nodes choose the same.
func (a *account) outranks(b *account) bool {
	return a != nil && (b == nil || bytes.Compare(a.Secret, b.Secret) > 0)
}

// decodeAccount reads a stored value. It returns nil for one that is missing or damaged.
func decodeAccount(text []byte) *account {
	var a account
	if json.Unmarshal(text, &a) != nil {
		return nil
	}
	return &a
}

// UseKey switches to the ACME account that is derived from a new cluster key, unless the cluster has imported its
// account. After an error, the old account stays in use.
func (m *Manager) UseKey(key secret.String) error {
	m.accountMu.Lock()
	defer m.accountMu.Unlock()

	return m.useAccountLocked(key, m.account.Load())
}

// adoptAccount switches to an account if it outranks the current one.
func (m *Manager) adoptAccount(a *account) error {
	m.accountMu.Lock()
	defer m.accountMu.Unlock()

	if !a.outranks(m.account.Load()) {
		return nil
	}
	return m.useAccountLocked(m.key, a)
}

func (m *Manager) useAccountLocked(key secret.String, a *account) error {
	accountSecret := key
	if a != nil && len(a.Secret) > 0 {
		accountSecret = secret.String(a.Secret)
	}
	client, err := newAuthority(&m.options, m.tokens, accountSecret)
	if err != nil {
		return err
	}

	m.key = key
	m.authority.Store(client)
	m.account.Store(a)
	return nil
}

// syncAccount compares this node's account with the one in s, and replaces whichever is outranked.
func (m *Manager) syncAccount(ctx context.Context, s *store, d *domainState) error {
	if !m.options.IsCluster {
		return nil
	}

	s = &store{values: s.values} // without a directory URL, because all certificate authorities get the same key
	text, err := s.get(ctx, accountName)
	if text == nil && err != nil {
		return err
	}
	stored := decodeAccount(text)

	candidate := stored
	if stored == nil && d.certificate.Load() != nil {
		candidate = &account{} // the cluster has ordered the certificate with the derived account
	}
	if err := m.adoptAccount(candidate); err != nil {
		return err
	}

	own := m.account.Load()
	if !own.outranks(stored) {
		return err
	}
	text, _ = json.Marshal(own) // cannot fail
	return s.put(ctx, accountName, text)
}

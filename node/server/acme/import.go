package acme

import (
	"bytes"
	"context"
)

// This file imports the unencrypted certificates and the account that a node has left in its directory, before it had
// a cluster key or shared them through Redis.
//
// Anybody who can write to the directory can make such files, without the cluster key. So they are read only at the
// start, and only fill gaps: until Redis has shown that the cluster has nothing of its own, a plain certificate is just
// served, and neither encrypted nor shared.
//
// A node can be killed at any point. The account is stored before the certificates, which would otherwise count as the
// cluster's own at the next start, and a plain file only disappears once its encrypted copy is on the disk.

// readPlain reads the plain files of the domain and the account, unless it has done so before.
func (m *Manager) readPlain(ctx context.Context, d *domainState) error {
	if !d.needsPlain {
		return nil
	}

	text, err := m.options.Plain.Get(ctx, m.disk.fullName(d.name))
	if err != nil {
		return err
	}
	if certificate := decode(text); certificate != nil && certificate.checkUsable(d.name) == nil {
		d.plainCertificate.Store(certificate)
	}

	accountSecret, err := m.options.Plain.Get(ctx, secretName)
	if err != nil {
		return err
	}
	if len(accountSecret) > 0 {
		m.plainAccount.Store(&account{Secret: accountSecret})
	}

	d.needsPlain = false
	return nil
}

// importPlain makes the plain account and the domain's plain certificate the cluster's, if the cluster lacks them. The
// caller has just synced the domain with the disk and the store.
func (m *Manager) importPlain(ctx context.Context, d *domainState) error {
	if err := m.importAccount(ctx, d); err != nil {
		return err
	}

	certificate := d.plainCertificate.Load()
	if certificate == nil || d.certificate.Load() != nil {
		return nil
	}

	// The goroutine of another domain may have imported the account, and not stored it yet.
	if err := m.syncAccount(ctx, m.store, d); err != nil {
		return err
	}
	m.syncWithDisk(ctx, d)
	if d.certificate.Load() == nil { // otherwise, a node that shares the directory was faster
		m.options.Log.Info().Str("domain", d.name).Msg("certificate imported from an unencrypted file")
		m.install(d, certificate)
	}
	return m.syncWith(ctx, m.store, d)
}

// importAccount adopts and stores the plain account, unless the cluster has an account or a certificate of any domain.
func (m *Manager) importAccount(ctx context.Context, d *domainState) error {
	plain := m.plainAccount.Load()
	if plain == nil || m.account.Load() != nil {
		return nil
	}

	for _, other := range m.allDomains() {
		for _, s := range []*store{m.store, m.disk} {
			if text, err := s.get(ctx, other.name); text != nil || err != nil {
				return err
			}
		}
	}

	if err := m.adoptAccount(plain); err != nil {
		return err
	}
	m.options.Log.Info().Msg("ACME account imported from an unencrypted file")
	return m.syncAccount(ctx, m.store, d)
}

// deletePlainAccount deletes the plain secret if it equals the account that the disk has in encrypted form. Any other
// secret stays, because the file may be its only copy.
func (m *Manager) deletePlainAccount(ctx context.Context, onDisk *account) error {
	plain := m.plainAccount.Load()
	if plain == nil || onDisk == nil || !bytes.Equal(plain.Secret, onDisk.Secret) {
		return nil
	}

	if err := m.options.Plain.delete(ctx, secretName); err != nil {
		return err
	}
	m.plainAccount.Store(nil)
	return nil
}

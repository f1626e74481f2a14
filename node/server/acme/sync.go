package acme

import (
	"cmp"
	"context"
	"encoding/json"
	"time"
)

// syncWithStore compares what this node knows about the domain with the store and the disk, and replaces the older by
// the newer. So it both picks up another node's renewal, and restores what Redis has lost. It returns an error if
// the store cannot be read or written. The disk does not affect the result.
func (m *Manager) syncWithStore(ctx context.Context, d *domainState) error {
	m.syncWithDisk(ctx, d) // first, so that an empty Redis gets the copy at once
	err := m.syncWithCluster(ctx, d)
	m.syncWithDisk(ctx, d) // again, so that a new certificate is copied at once
	return err
}

// syncWithCluster syncs with the store, and then imports the plain files that the cluster turns out to lack.
func (m *Manager) syncWithCluster(ctx context.Context, d *domainState) error {
	if err := m.syncWith(ctx, m.store, d); err != nil {
		return err
	}
	return m.importPlain(ctx, d)
}

// syncWithDisk needs no lock, even if several nodes share the directory. Files are replaced atomically, and if an older
// value overwrites a newer one, the next sync repairs it.
func (m *Manager) syncWithDisk(ctx context.Context, d *domainState) {
	if m.disk == nil {
		return
	}

	synced := m.account.Load() // read first, because another domain can adopt an account that this sync does not write
	plainErr := m.readPlain(ctx, d)
	err := cmp.Or(m.syncWith(ctx, m.disk, d), plainErr) // an unreadable plain file must not hide the encrypted copy
	if err == nil {
		err = m.deletePlainAccount(ctx, synced)
	}

	if ctx.Err() == nil && d.diskFailure.set(err) {
		m.options.Log.Error().Err(err).Str("domain", d.name).Msg("cannot keep certificates on the disk")
	}
}

// ReencryptDisk rewrites the certificates and the account on the disk with the first cluster key, so that the node can
// restart without the old key at once. It may run beside [Manager.Run], whose next sync reports and repairs a failure.
func (m *Manager) ReencryptDisk() {
	if m.disk == nil {
		return
	}

	// Reading a value rewrites it if it has an older key.
	ctx, cancel := context.WithTimeout(context.Background(), storeTimeout)
	defer cancel()
	_, _ = (&store{values: m.disk.values}).get(ctx, accountName)
	for _, d := range m.allDomains() {
		_, _ = m.disk.get(ctx, d.name)
	}
}

func (m *Manager) syncWith(ctx context.Context, s *store, d *domainState) error {
	if err := m.syncCertificate(ctx, s, d); err != nil {
		return err
	}
	if err := m.syncAccount(ctx, s, d); err != nil {
		return err
	}
	return syncAttempts(ctx, s, d)
}

func (m *Manager) syncCertificate(ctx context.Context, s *store, d *domainState) error {
	text, err := s.get(ctx, d.name)
	if text == nil && err != nil {
		return err
	}
	stored := decode(text)
	if stored != nil && stored.checkUsable(d.name) != nil {
		stored = nil
	}
	own := d.certificate.Load()

	// An expired certificate is from before the node kept its own in the directory, so it must not prevent the import.
	isExpired := stored != nil && time.Now().After(stored.expiry())
	if own == nil && isExpired && d.plainCertificate.Load().isNewerThan(stored) {
		stored = nil
	}

	switch {
	case stored.isNewerThan(own):
		m.install(d, stored)
	case own.isNewerThan(stored):
		text, err := own.encode()
		if err != nil {
			return err
		}
		return s.put(ctx, d.name, text)
	}
	return err
}

func syncAttempts(ctx context.Context, s *store, d *domainState) error {
	text, err := s.get(ctx, attemptsName(d.name))
	if err != nil {
		return err
	}
	stored := decodeAttempts(text)
	own := d.attempts.Load()

	switch {
	case stored.Version > own.Version:
		d.attempts.Store(&stored)
	case own.Version > stored.Version:
		text, err := json.Marshal(own)
		if err != nil {
			return err
		}
		return s.put(ctx, attemptsName(d.name), text)
	}
	return nil
}

// install makes this node serve the certificate for the domain.
func (m *Manager) install(d *domainState, c *certificate) {
	d.certificate.Store(c)
	m.options.Log.Info().Str("domain", d.name).Time("expires", c.expiry()).Msg("certificate loaded")
}

package acme

import (
	"cmp"
	"encoding/hex"
	"sync/atomic"
	"time"
)

// Status describes the certificate of a domain.
type Status struct {
	Domain  string    `json:"domain"`
	Expires time.Time `json:"expires,omitzero"` // the zero time if the domain has no certificate yet
	// NotBefore is the start of validity of the certificate that Expires describes.
	NotBefore time.Time `json:"not_before,omitzero"`

	// Serial is the serial number of a certificate from ACME, in hexadecimal.
	Serial string `json:"serial,omitempty"`

	// Failure says why this node cannot use the store, or else why the latest order has failed, on whichever node. It
	// is empty if no certificate is due.
	Failure string `json:"failure,omitempty"`
	// NextAttempt is when a node orders again after the failure.
	NextAttempt time.Time `json:"next_attempt,omitzero"`
	// StorageFailure says why this node cannot keep the certificate on its disk.
	StorageFailure string `json:"storage_failure,omitempty"`
	// ReloadFailure says why this node cannot use the new contents of a certificate file.
	ReloadFailure string `json:"reload_failure,omitempty"`
}

// Statuses returns the status of each domain.
func (m *Manager) Statuses() []Status {
	var all []Status
	for _, d := range m.allDomains() {
		all = append(all, m.status(d))
	}
	return all
}

func (m *Manager) status(d *domainState) Status {
	c := d.servedWithRank()
	status := Status{
		Domain:         d.name,
		Expires:        c.expiry(),
		StorageFailure: d.diskFailure.text(),
	}

	if c != nil {
		status.Serial = hex.EncodeToString(c.Leaf.SerialNumber.Bytes()) // whole bytes, as openssl prints it
	}

	record := d.attempts.Load()
	failure := cmp.Or(d.storeFailure.text(), record.Failure)
	if failure != "" && d.isDue(c) {
		status.Failure = failure
		status.NextAttempt = record.Next.UTC()
		if record.isPauseOver() {
			status.NextAttempt = time.Now().Add(m.checkInterval(d)).UTC()
		}
	}
	return status
}

// lastFailure holds the result of an operation that is repeated. It is safe for concurrent use.
type lastFailure struct{ message atomic.Pointer[string] }

// set records a result. It reports whether err is the first in a row of failures, so that an outage is logged once.
func (f *lastFailure) set(err error) (isFirst bool) {
	if err == nil {
		f.message.Store(nil)
		return false
	}
	return f.message.Swap(new(err.Error())) == nil
}

// text returns the error of the last operation, or "" if it has succeeded.
func (f *lastFailure) text() string {
	if message := f.message.Load(); message != nil {
		return *message
	}
	return ""
}

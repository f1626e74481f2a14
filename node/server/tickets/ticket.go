package tickets

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"slices"
)

// Configure makes a server use the keyring for its session tickets, by setting the hooks WrapSession and UnwrapSession.
// Set config.ClientCAs first.
func (r *Keyring) Configure(config *tls.Config) {
	context := sessionContext(config.ClientCAs)

	config.WrapSession = func(conn tls.ConnectionState, session *tls.SessionState) ([]byte, error) {
		session.Extra = append(session.Extra, context)

		k := r.encryptionKey()
		encrypted, err := k.cipher.EncryptTicket(conn, session)
		if err != nil {
			return nil, err
		}
		return slices.Concat(k.name[:], encrypted), nil
	}

	// Without a session and an error, crypto/tls continues with a full handshake.
	config.UnwrapSession = func(ticket []byte, conn tls.ConnectionState) (*tls.SessionState, error) {
		if len(ticket) < nameSize {
			return nil, nil
		}
		k := r.decryptionKey([nameSize]byte(ticket))
		if k == nil {
			return nil, nil
		}

		session, err := k.cipher.DecryptTicket(ticket[nameSize:], conn)
		if session == nil {
			return nil, err
		}

		isContext := func(extra []byte) bool { return bytes.Equal(extra, context) }
		if !slices.ContainsFunc(session.Extra, isContext) {
			return nil, nil
		}
		return session, nil
	}
}

// sessionContext returns a hash of the certificate authorities that a server names when it asks for a client
// certificate. clientCAs is nil if it does not ask.
func sessionContext(clientCAs *x509.CertPool) []byte {
	const size = 8 // bytes; a collision cannot make crypto/tls accept a certificate

	hash := sha256.New()
	if clientCAs != nil {
		for _, subject := range clientCAs.Subjects() { //nolint:staticcheck // deprecated only for the system's pool
			hash.Write(subject)
		}
	}
	return hash.Sum(nil)[:size]
}

package tickets

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestExpiredClientCertificateIsRefusedOnEveryNode(t *testing.T) {
	forEachVersion(t, func(t *testing.T, version uint16) {
		billing := newCertificate(t, "billing")
		synctest.Sleep(23 * time.Hour) // so that the certificate expires long before the ticket's key
		c := newCluster(t, "a", "b", "c")
		for _, node := range c.nodes {
			node.clientCAs = trusting(billing)
		}

		session := begin(t, c.nodes[0], &tls.Config{MaxVersion: version, Certificates: []tls.Certificate{billing}})
		for _, node := range c.nodes {
			if !session.resumesOn(node) {
				t.Errorf("%s does not resume the session while the certificate is valid", node.name)
			}
		}

		synctest.Sleep(time.Hour)
		for _, node := range c.nodes {
			_, err := node.handshake(session.config)

			invalid, ok := errors.AsType[x509.CertificateInvalidError](err)
			if !ok || invalid.Reason != x509.Expired {
				t.Errorf("%s: got the error %v, want one about the expiry", node.name, err)
			}
		}
	})
}

// A resumed handshake does not ask for a certificate. If a session without one outlived the restart that adds the
// client's certificate authority, the client would get 401s for as long as it keeps resuming.
func TestClientIsAskedForItsCertificateOnceItIsTrusted(t *testing.T) {
	for _, before := range []string{"no mTLS", "another CA"} {
		t.Run(before, func(t *testing.T) {
			forEachVersion(t, func(t *testing.T, version uint16) {
				billing := newCertificate(t, "billing")
				shop := newCertificate(t, "shop")
				c := newCluster(t, "old", "new")
				if before == "another CA" {
					c.nodes[0].clientCAs = trusting(shop)
				}
				c.nodes[1].clientCAs = trusting(shop, billing)
				client := &tls.Config{MaxVersion: version, Certificates: []tls.Certificate{billing}}
				begin(t, c.nodes[0], client)

				state, err := c.nodes[1].handshake(client)

				if err != nil || len(state.PeerCertificates) != 1 {
					t.Errorf("got %d certificates and the error %v, want 1", len(state.PeerCertificates), err)
				}
			})
		})
	}
}

func TestInvalidTicketCausesAFullHandshake(t *testing.T) {
	forEachVersion(t, func(t *testing.T, version uint16) {
		node := newCluster(t, "a").nodes[0]
		session := begin(t, node, &tls.Config{MaxVersion: version})
		valid, state, _ := session.first.ResumptionState()

		withFlippedBit := func(index int) []byte {
			ticket := slices.Clone(valid)
			ticket[index] ^= 1
			return ticket
		}
		for name, ticket := range map[string][]byte{
			"shorter than a name": []byte("none"),
			"only a name":         valid[:nameSize],
			"an unknown name":     withFlippedBit(0),
			"altered contents":    withFlippedBit(len(valid) / 2),
		} {
			session.first = testutil.Must(tls.NewResumptionState(ticket, state))

			if session.resumesOn(node) {
				t.Errorf("%s: the session resumes", name)
			}
		}
	})
}

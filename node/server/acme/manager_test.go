package acme

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math/big"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/sealed"
)

const domain = "api.example.com"

// lifetime is short, so that the tests check the certificates fewer times.
const lifetime = 3 * time.Hour

// issuer is a fake certificate authority.
type issuer struct {
	mu     sync.Mutex
	orders int
	isDown bool
}

func (i *issuer) order(context.Context, string) (*tls.Certificate, error) {
	i.mu.Lock()
	i.orders++
	serial := int64(i.orders)
	isDown := i.isDown
	i.mu.Unlock()
	time.Sleep(10 * time.Second) // as long as an order takes
	if isDown {
		return nil, errors.New("down")
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(serial),
		DNSNames:     []string{domain},
		NotBefore:    time.Now(),
		NotAfter:     time.Now().Add(lifetime),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(der)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, err
}

// set starts or ends a failure. It returns how many orders there were before.
func (i *issuer) set(isDown bool) int {
	i.mu.Lock()
	defer i.mu.Unlock()
	n := i.orders
	i.isDown = isDown
	i.orders = 0
	return n
}

// startNodes starts three managers that share a store.
func startNodes(t *testing.T, store *memory, i *issuer) []*Manager {
	t.Helper()
	var nodes []*Manager
	for range 3 {
		m, err := New(Options{Domains: []string{domain}, Values: store, Locks: store, Key: "key", Log: zerolog.Nop()})
		if err != nil {
			t.Fatal(err)
		}
		m.order = i.order
		go m.Run(t.Context())
		nodes = append(nodes, m)
	}
	return nodes
}

// expectSerial compares the certificates of all nodes.
func expectSerial(t *testing.T, nodes []*Manager, want int64) {
	t.Helper()
	for i, m := range nodes {
		if c := m.Certificate(domain); c == nil || c.Leaf.SerialNumber.Int64() != want {
			t.Fatalf("node %d has the certificate %v, want number %d", i, c, want)
		}
	}
}

// One node orders, and all have the certificate. It is renewed when a third of its lifetime remains.
func TestRenewal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		i := &issuer{}
		nodes := startNodes(t, newMemory(), i)
		time.Sleep(time.Minute)
		for serial := range int64(3) {
			expectSerial(t, nodes, serial+1)
			due := nodes[0].Certificate(domain).Leaf.NotAfter.Add(-lifetime / 3)
			time.Sleep(time.Until(due) - time.Second)
			expectSerial(t, nodes, serial+1)
			time.Sleep(time.Minute)
		}
		if n := i.set(false); n != 4 {
			t.Errorf("got %d orders for 4 certificates", n)
		}
	})
}

// While the certificate authority is down, the nodes keep their certificate. Together, they try again four times per
// hour.
func TestCertificateAuthorityIsDown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		i := &issuer{}
		nodes := startNodes(t, newMemory(), i)
		time.Sleep(lifetime * 2 / 3)
		i.set(true)
		time.Sleep(3*time.Hour + time.Minute)
		expectSerial(t, nodes, 1)
		if n := i.set(false); n < 12 || n > 14 {
			t.Errorf("got %d orders in 3 hours, want four per hour", n)
		}
		time.Sleep(time.Hour)
		expectSerial(t, nodes, 1)
		if n := i.set(false); n != 1 {
			t.Errorf("got %d orders afterwards, want 1", n)
		}
	})
}

// Redis may lose its data, or somebody else may overwrite it. The nodes write their certificate back.
func TestStoreIsRestored(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		i := &issuer{}
		store := newMemory()
		nodes := startNodes(t, store, i)
		for _, lose := range []func(){func() { clear(store.values) }, func() { store.err = sealed.ErrUnreadable }} {
			time.Sleep(time.Minute)
			store.mu.Lock()
			lose()
			store.mu.Unlock()
			time.Sleep(time.Minute)
			nodes = append(nodes, startNodes(t, store, i)...)
			time.Sleep(time.Minute)
			expectSerial(t, nodes, 1)
		}
	})
}

package acme

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math/big"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/sealed"
)

const (
	domain           = "api.example.com"
	secondDomain     = "www.example.com"
	domainWithoutDNS = "new.example.com" // its orders fail
)

// lifetime is how long the certificates of an [issuer] are valid. It is short, so that the tests check the certificates
// fewer times.
const lifetime = 3 * time.Hour

// issuer is a fake certificate authority.
type issuer struct {
	mu     sync.Mutex
	orders int
	isDown bool

	failures []time.Time // when the orders for domainWithoutDNS began
}

// order takes 10 s, and issues a certificate whose serial number is the count of orders.
func (i *issuer) order(_ context.Context, request *orderRequest) (*tls.Certificate, error) {
	domain := request.domain
	if err := request.save(pendingOrder{}); err != nil {
		return nil, err
	}

	i.mu.Lock()
	if domain == domainWithoutDNS {
		i.failures = append(i.failures, time.Now())
		i.mu.Unlock()
		return nil, errors.New("DNS problem: NXDOMAIN")
	}
	i.orders++
	serial := int64(i.orders)
	isDown := i.isDown
	i.mu.Unlock()

	time.Sleep(10 * time.Second) // as long as an order takes
	if isDown {
		return nil, errors.New("down")
	}

	return issue(domain, serial, time.Now())
}

// issue returns a certificate that is valid from notBefore.
func issue(domain string, serial int64, notBefore time.Time) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(serial),
		DNSNames:     []string{domain},
		NotBefore:    notBefore,
		NotAfter:     notBefore.Add(lifetime),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}

	leaf, err := x509.ParseCertificate(der)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, err
}

// setDown starts or ends an outage. It returns the count of orders, and resets it, and so the serial numbers too.
func (i *issuer) setDown(isDown bool) (orders int) {
	i.mu.Lock()
	defer i.mu.Unlock()
	orders = i.orders
	i.isDown = isDown
	i.orders = 0
	return orders
}

// failureTimes returns when the orders for domainWithoutDNS began.
func (i *issuer) failureTimes() []time.Time {
	i.mu.Lock()
	defer i.mu.Unlock()
	return slices.Clone(i.failures)
}

// expectOrders checks how many orders there were since the start, or since the last setDown.
func (i *issuer) expectOrders(t *testing.T, want int) {
	t.Helper()
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.orders != want {
		t.Errorf("got %d orders, want %d", i.orders, want)
	}
}

// startNodes starts three managers that share a store. Each compares its certificate with the store every 10 s
// (checkInterval), and an order takes 10 s. So all of them have a new certificate within a minute.
func startNodes(t *testing.T, store *memory, authority *issuer) []*Manager {
	t.Helper()
	var nodes []*Manager
	for range 3 {
		node, _ := startNode(t, Options{Domains: []string{domain}, Values: store, Locks: store}, authority.order)
		nodes = append(nodes, node)
	}
	return nodes
}

// startNode starts a manager as a node does. Unless order is nil, it replaces the real client. The function stop
// returns when the manager has stopped.
func startNode(t *testing.T, options Options, order orderFunc) (node *Manager, stop func()) {
	t.Helper()
	options.Key = cmp.Or(options.Key, "key")
	node, err := New(options)
	if err != nil {
		t.Fatal(err)
	}
	if order != nil {
		node.order = order
	}
	node.Load()

	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { node.Run(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return node, stop
}

// expectSerial checks that all nodes have the certificate with this serial number.
func expectSerial(t *testing.T, nodes []*Manager, want int64) {
	t.Helper()
	for i, node := range nodes {
		if got := node.Certificate(domain); got == nil || got.Leaf.SerialNumber.Int64() != want {
			t.Fatalf("node %d has the certificate %v, want number %d", i, got, want)
		}
	}
}

// One node orders, and all have the certificate. It is renewed when half of its short lifetime remains.
func TestOneNodeRenewsTheCertificateForAll(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		authority := &issuer{}
		nodes := startNodes(t, newMemory(), authority)
		time.Sleep(time.Minute) // enough for an order, and for all nodes to load its result

		// Each round ends a minute after a renewal, which is again enough for all nodes to have the next number.
		for _, serial := range []int64{1, 2, 3} {
			expectSerial(t, nodes, serial)

			// A second before the renewal is due, nothing has changed.
			due := nodes[0].Certificate(domain).Leaf.NotAfter.Add(-lifetime / 2)
			time.Sleep(time.Until(due) - time.Second)
			expectSerial(t, nodes, serial)

			time.Sleep(time.Minute)
		}

		authority.expectOrders(t, 1+3) // the first certificate, and three renewals
	})
}

func TestNodesKeepTheirCertificateWhileTheAuthorityIsDown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		authority := &issuer{}
		nodes := startNodes(t, newMemory(), authority)

		// The outage begins just before the renewal is due.
		time.Sleep(lifetime / 2)
		authority.setDown(true)
		time.Sleep(95 * time.Minute) // the certificate expires after 90, but stays in use
		expectSerial(t, nodes, 1)

		// As the expiry nears, the pauses stay at 20 minutes instead of growing to hours.
		failedOrders := authority.setDown(false)
		if want := 7; failedOrders != want { // after 0, 1, 6, 21, 41, 61 and 81 minutes
			t.Errorf("got %d orders, want %d", failedOrders, want)
		}

		// One order succeeds. Its certificate has the number 1 again, because setDown has reset the count.
		time.Sleep(shortPause)
		expectSerial(t, nodes, 1)
		authority.expectOrders(t, 1)
	})
}

// Redis may lose its data, or somebody else may overwrite it. The nodes write their certificate back, so that new nodes
// need not order another one.
func TestStoreIsRestored(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		authority := &issuer{}
		store := newMemory()
		nodes := startNodes(t, store, authority)

		flush := func() { clear(store.values) }
		overwrite := func() { store.err = sealed.ErrUnreadable } // Get reports that until the next Put
		// Each minute is enough for one step: all nodes get the certificate, they restore it, and new nodes load it.
		for _, damage := range []func(){flush, overwrite} {
			time.Sleep(time.Minute)
			store.mu.Lock()
			damage()
			store.mu.Unlock()
			time.Sleep(time.Minute)

			nodes = append(nodes, startNodes(t, store, authority)...) // three new nodes
			time.Sleep(time.Minute)

			expectSerial(t, nodes, 1) // a second order would have the number 2
		}
	})
}

func setDomains(nodes []*Manager, domains ...string) {
	for _, node := range nodes {
		node.SetDomains(domains)
	}
}

// During a rollout, the nodes have different domains.
func TestAddedDomainIsOrderedOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		authority := &issuer{}
		nodes := startNodes(t, newMemory(), authority)
		time.Sleep(time.Minute)

		for i, node := range nodes {
			node.SetDomains([]string{domain, secondDomain})
			expectSerial(t, nodes, 1) // the first domain is served without a gap

			time.Sleep(time.Minute)
			if node.Certificate(secondDomain) == nil {
				t.Errorf("node %d has no certificate for the added domain", i)
			}
		}

		authority.expectOrders(t, 2) // one for each domain
	})
}

func TestRemovedDomainIsNeitherServedNorOrdered(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		authority := &issuer{}
		nodes := startNodes(t, newMemory(), authority)
		setDomains(nodes, domain, domainWithoutDNS)
		time.Sleep(30 * time.Second)

		setDomains(nodes, secondDomain)
		time.Sleep(time.Hour)

		if nodes[0].Certificate(domain) != nil {
			t.Error("the certificate of a removed domain is still served")
		}
		if got := len(authority.failureTimes()); got != 1 {
			t.Errorf("got %d orders for a removed domain, want only the one before its removal", got)
		}
	})
}

func TestFailingDomainDoesNotDelayRenewals(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := startNodes(t, newMemory(), &issuer{})
		setDomains(nodes, domainWithoutDNS, domain)

		time.Sleep(lifetime/2 + time.Minute)

		expectSerial(t, nodes, 2)
	})
}

func TestStoppingNodeStoresTheCertificateThatItHasReceived(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		authority := &issuer{}
		shared := newMemory()
		_, stop := startNode(t, Options{Domains: []string{domain}, Values: shared, Locks: shared}, authority.order)

		time.Sleep(5 * time.Second) // half of the order
		stop()

		expectSerial(t, startNodes(t, shared, authority), 1)
	})
}

func TestLockOfACrashedNodeDelaysTheFirstCertificateOnlyBriefly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shared := newMemory()
		if _, err := (&store{locks: shared}).newLock(domain, orderLockTime).hold(t.Context()); err != nil {
			t.Fatal(err)
		}

		nodes := startNodes(t, shared, &issuer{})
		time.Sleep(30 * time.Second)

		expectSerial(t, nodes, 1)
	})
}

func TestSlowOrderKeepsItsLock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shared := newMemory()
		slow := func(context.Context, *orderRequest) (*tls.Certificate, error) {
			time.Sleep(4 * time.Minute)
			return issue(domain, 100, time.Now())
		}
		startNode(t, Options{Domains: []string{domain}, Values: shared, Locks: shared}, slow)
		synctest.Wait()

		authority := &issuer{}
		others := startNodes(t, shared, authority)
		time.Sleep(5 * time.Minute)

		expectSerial(t, others, 100)
		authority.expectOrders(t, 0)
	})
}

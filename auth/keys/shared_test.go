package keys_test

import (
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
)

// withNodes runs a test with a fake clock. Each node has a keyServer of its own, and no configuration yet.
func withNodes(t *testing.T, n int, test func(t *testing.T, network *replicatedtest.Cluster, nodes []*keyServer)) {
	t.Helper()
	t.Parallel()
	testkeys.Private()
	synctest.Test(t, func(t *testing.T) {
		network := new(replicatedtest.Cluster)
		nodes := make([]*keyServer, n)
		for i := range nodes {
			nodes[i] = newSharingKeyServer(t, network.Add(time.Now))
		}
		test(t, network, nodes)
	})
}

func (i *keyServer) rotate() {
	i.publish(testkeys.JWK(i.tb, testkeys.Private().OtherP256.Public(), "kid", "b"))
}

// wait advances the clock and waits for the fetches that are due.
func wait(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// A node that starts while the endpoint is down uses the keys of another node, until it can fetch them.
func TestKeysOfOtherNodes(t *testing.T) {
	withNodes(t, 3, func(t *testing.T, network *replicatedtest.Cluster, nodes []*keyServer) {
		running := nodes[0]
		starting := nodes[1]
		third := nodes[2]
		running.expect(running.verifier(nil), "a", nil)
		starting.plays.Store(&part{})
		v := starting.verifier(nil)
		starting.expect(v, "a", auth.ErrUnavailable)
		if starting.ring.IsReady() {
			t.Error("a node without keys is ready")
		}
		wait(0)
		network.Drop()
		network.Pull(running.shared, starting.shared)
		starting.expect(v, "a", nil)
		if !starting.ring.IsReady() {
			t.Error("a node with the keys of another one is not ready")
		}

		network.Pull(starting.shared, third.shared) // before its configuration names the endpoint
		third.plays.Store(&part{})
		thirdVerifier := third.verifier(nil)
		third.expect(thirdVerifier, "a", nil)

		starting.rotate()
		wait(keys.JWKSInterval)
		network.Deliver()
		for node, v := range map[*keyServer]*auth.Verifier{starting: v, third: thirdVerifier} {
			node.expect(v, "b", nil)
			node.expect(v, "a", auth.ErrInvalid) // the provider has removed it
		}
	})
}

func TestOwnKeysWinAgainstSharedKeys(t *testing.T) {
	withNodes(t, 2, func(t *testing.T, network *replicatedtest.Cluster, nodes []*keyServer) {
		v := nodes[0].verifier(nil)
		wait(time.Second)
		nodes[1].rotate()
		nodes[1].verifier(nil)
		wait(0)
		network.Deliver()
		nodes[0].expect(v, "a", nil)
		nodes[0].expect(v, "b", auth.ErrInvalid)
	})
}

func TestUnchangedDocumentIsRenewedByOneNode(t *testing.T) {
	withNodes(t, 3, func(t *testing.T, network *replicatedtest.Cluster, nodes []*keyServer) {
		messages := 0
		for second := range 3500 {
			if second < len(nodes) {
				nodes[second].verifier(nil)
			}
			wait(0)
			messages += network.Deliver()
			time.Sleep(time.Second)
		}
		if messages != 4 {
			t.Errorf("36 fetches have caused %d messages, want the first document and one renewal for two nodes",
				messages)
		}
	})
}

// The node that cannot reach the endpoint has missed a rotation. It renews the newer document, not its own.
func TestDocumentIsSharedWhileANodeUsesItsEndpoint(t *testing.T) {
	withNodes(t, 4, func(t *testing.T, network *replicatedtest.Cluster, nodes []*keyServer) {
		behind := nodes[0]
		rotated := nodes[1]
		early := nodes[2]
		late := nodes[3]
		behind.verifier(nil)
		wait(time.Second)
		rotated.rotate()
		rotated.verifier(nil)
		wait(0)
		rotated.ring.Close()
		for _, node := range nodes {
			node.plays.Store(&part{})
		}
		network.Deliver()
		wait(5 * time.Hour)
		network.Deliver()
		v := early.verifier(nil)
		early.expect(v, "b", nil)
		early.expect(v, "a", auth.ErrInvalid)

		behind.ring.Close()
		early.ring.Close()
		wait(time.Hour)
		network.Deliver()
		late.expect(late.verifier(nil), "b", auth.ErrUnavailable)
	})
}

func TestInvalidKeysOfOtherNodesAreIgnored(t *testing.T) {
	withNodes(t, 1, func(t *testing.T, network *replicatedtest.Cluster, nodes []*keyServer) {
		i := nodes[0]
		other := network.Add(time.Now)
		documents := other.NewMap(replicated.MapOptions{Name: "jwks", Capacity: 10})
		i.plays.Store(&part{})
		v := i.verifier(nil)

		set := func(url string, value []byte) {
			t.Helper()
			if _, err := documents.Set("jwks "+url, value, time.Time{}); err != nil {
				t.Fatal(err)
			}
			network.Pull(other, i.shared)
		}
		document := func(list ...map[string]any) []byte {
			value, _ := json.Marshal(map[string]any{
				"text":    testkeys.JWKS(t, list...),
				"expires": time.Now().Add(time.Hour),
			})
			return value
		}
		good := testkeys.JWK(t, testkeys.Private().P256.Public(), "kid", "a")
		weak := testkeys.JWK(t, testkeys.Private().WeakRSA.Public(), "kid", "b")

		set("https://other.example", document(good))
		for _, value := range [][]byte{[]byte("junk"), document(weak), document()} {
			set(jwksURL, value)
		}
		i.expect(v, "a", auth.ErrUnavailable)

		set(jwksURL, document(weak, map[string]any{"kty": "EC"}, good))
		i.expect(v, "a", nil)
	})
}

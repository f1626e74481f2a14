package sni

import (
	"crypto/tls"
	"crypto/x509"
	"strings"
	"testing"
	"time"
)

// The choice among real certificates is tested with a node, in tests/node/protocols.

func TestOverlongNameIsComparedWithNoCertificate(t *testing.T) {
	hello := &tls.ClientHelloInfo{ServerName: strings.Repeat("a.", 8000) + "com"}
	certificates := []*tls.Certificate{{Leaf: &x509.Certificate{DNSNames: []string{"a.example"}}}}

	got := testing.AllocsPerRun(1, func() { Select(hello, certificates, time.Time{}) })

	if got != 0 {
		t.Errorf("got %v allocations, want none", got)
	}
}

package acme

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"golang.org/x/crypto/acme"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// authority is an ACME server (RFC 8555) such as Let's Encrypt. Before it issues a certificate, it sends a challenge to
// the domain. Any node can answer: the answer depends only on the token of the challenge, which is in the store, and on
// the key of the account.
type authority struct {
	email         string
	store         *store
	client        *acme.Client
	challengeType string
}

// newAuthority needs the cluster key: all nodes must have the same account, so its key is derived from it.
func newAuthority(o Options, s *store, key secret.String) (*authority, error) {
	seed, err := hkdf.Key(sha256.New, []byte(key), nil, "account", 32)
	if err != nil {
		return nil, err
	}
	account, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), seed)
	if err != nil {
		return nil, err // happens for one key in 4 billion
	}
	client := &acme.Client{Key: account, DirectoryURL: o.DirectoryURL, UserAgent: "api-gateway"}
	if o.CAFile != "" {
		roots, err := certfile.ReadRoots(o.CAFile)
		if err != nil {
			return nil, fmt.Errorf("ca_file: %w", err)
		}
		client.HTTPClient = &http.Client{Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{RootCAs: roots}}}
	}
	a := &authority{email: o.Email, store: s, client: client, challengeType: overTLS}
	if o.HasHTTPPort {
		a.challengeType = overHTTP
	}
	return a, nil
}

// order returns a new certificate. This takes seconds, sometimes minutes.
func (a *authority) order(ctx context.Context, domain string) (*tls.Certificate, error) {
	account := &acme.Account{}
	if a.email != "" {
		account.Contact = []string{"mailto:" + a.email}
	}
	if _, err := a.client.Register(ctx, account, acme.AcceptTOS); err != nil && !errors.Is(err, acme.ErrAccountAlreadyExists) {
		return nil, fmt.Errorf("cannot register an account: %w", err)
	}
	order, err := a.client.AuthorizeOrder(ctx, acme.DomainIDs(domain))
	if err != nil {
		return nil, err
	}
	for _, url := range order.AuthzURLs {
		if err := a.passChallenge(ctx, domain, url); err != nil {
			return nil, err
		}
	}
	if order, err = a.client.WaitOrder(ctx, order.URI); err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: []string{domain}}, key)
	if err != nil {
		return nil, err
	}
	chain, _, err := a.client.CreateCertFromOrder(ctx, order, request, true)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(chain[0])
	return &tls.Certificate{Certificate: chain, PrivateKey: key, Leaf: leaf}, err
}

// passChallenge proves that the nodes receive what is sent to the domain.
func (a *authority) passChallenge(ctx context.Context, domain, url string) error {
	authorization, err := a.client.GetAuthorization(ctx, url)
	if err != nil || authorization.Status == acme.StatusValid {
		return err
	}
	i := slices.IndexFunc(authorization.Challenges, func(c *acme.Challenge) bool { return c.Type == a.challengeType })
	if i < 0 {
		return fmt.Errorf("the certificate authority does not offer the challenge %s", a.challengeType)
	}
	challenge := authorization.Challenges[i]
	if err := a.store.put(ctx, tokenName(domain), []byte(challenge.Token)); err != nil {
		return err
	}
	if _, err := a.client.Accept(ctx, challenge); err != nil {
		return err
	}
	_, err = a.client.WaitAuthorization(ctx, authorization.URI)
	return err
}

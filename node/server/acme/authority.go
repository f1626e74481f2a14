package acme

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// registrationPause is how long the orders of other domains share a registration that has failed. It is shorter than
// the first pause between attempts.
const registrationPause = 30 * time.Second

// authority is one account at a certificate authority that speaks ACME (RFC 8555), such as Let's Encrypt. It is safe
// for concurrent use.
type authority struct {
	options    *Options
	tokens     *tokens
	key        *ecdsa.PrivateKey // of the account
	thumbprint string            // of key (RFC 7638); part of each answer to a challenge

	registering  semaphore                    // of 1
	registration atomic.Pointer[registration] // nil until the first order
}

// registration is the result of a call that creates the account, or finds it.
type registration struct {
	account acme.Account
	err     error
	retryAt time.Time // if err is set
}

// newAuthority returns an ACME client. It derives the account key from a secret that all nodes have, so that they
// use the same account. A CA binds an external account only once, at the registration, so each gets a key of its own.
func newAuthority(opts *Options, t *tokens, accountSecret secret.String) (*authority, error) {
	const p256KeyBytes = 32

	seed, err := hkdf.Key(sha256.New, []byte(accountSecret), nil, "account"+opts.ExternalAccount.KeyID, p256KeyBytes)
	if err != nil {
		return nil, err
	}
	key, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), seed)
	if err != nil {
		return nil, err // the seed is not a valid P-256 key, which happens once in 4 billion
	}
	thumbprint, err := (&acme.Account{PrivateKey: key}).Thumbprint()
	if err != nil {
		return nil, err
	}

	return &authority{options: opts, tokens: t, key: key, thumbprint: thumbprint, registering: make(semaphore, 1)}, nil
}

// account returns the account, and registers it if this node has not done so yet. All domains share that call, because
// Let's Encrypt limits it by address.
func (a *authority) account(ctx context.Context, s *session) (acme.Account, error) {
	if err := a.registering.acquire(ctx); err != nil {
		return acme.Account{}, err
	}
	defer a.registering.release()

	last := a.registration.Load()
	if last != nil && (last.err == nil || time.Now().Before(last.retryAt)) {
		return last.account, last.err
	}

	account, err := a.register(ctx, s)
	if err != nil {
		err = fmt.Errorf("cannot register or look up the account: %w", s.withRetryAfter(err))
	}
	if ctx.Err() == nil { // the end of one order is no failure of the others
		retryAt := time.Now().Add(max(registrationPause, retryAfter(err)))
		a.registration.Store(&registration{account: account, err: err, retryAt: retryAt})
	}
	return account, err
}

// forgetRegistration makes the next order register again.
func (a *authority) forgetRegistration() { a.registration.Store(nil) }

// register creates the account. If the CA already knows the key, it returns the existing account.
func (a *authority) register(ctx context.Context, s *session) (acme.Account, error) {
	account := acme.Account{PrivateKey: a.key, TermsOfServiceAgreed: true}
	if a.options.Email != "" {
		account.Contact = []string{"mailto:" + a.options.Email}
	}

	if external := a.options.ExternalAccount; external.KeyID != "" {
		binding := acme.EAB{KeyID: external.KeyID, MACKey: base64.RawURLEncoding.EncodeToString(external.HMACKey)}
		if err := account.SetExternalAccountBinding(ctx, s.Client, binding); err != nil {
			return account, err
		}
	}

	account, err := s.NewAccount(ctx, account)
	if hasType(err, acme.ProblemTypeExternalAccountRequired) {
		return account, errors.New("this certificate authority needs server.tls.acme.external_account")
	}
	if a.options.ExternalAccount.KeyID != "" && s.isRefused(err) {
		return account, errors.New("check server.tls.acme.external_account; " + describe(err))
	}
	return account, err
}

// renewalInfo asks when to renew a certificate. The error is [acme.ErrUnsupported] if the CA has no such information.
//
// It does not use [acme.Client.GetRenewalInfo], which refuses a window of one second. That is how Pebble announces a
// revocation (TestRevokedCertificateIsReplacedWithinHours).
func (a *authority) renewalInfo(ctx context.Context, c *certificate) (acme.RenewalInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	var info acme.RenewalInfo
	s := newSession(a.options)
	directory, err := s.GetDirectory(ctx)
	if err != nil {
		return info, err
	}
	if directory.RenewalInfo == "" {
		return info, acme.ErrUnsupported
	}

	id, err := acme.ARIUniqueIdentifier(c.Leaf)
	if err != nil {
		return info, err
	}
	if err := s.getJSON(ctx, strings.TrimSuffix(directory.RenewalInfo, "/")+"/"+id, &info); err != nil {
		return info, err
	}

	window := info.SuggestedWindow
	if !info.HasWindow() || !window.End.After(window.Start) {
		return info, fmt.Errorf("the suggested window from %v to %v is empty", window.Start, window.End)
	}
	info.RetryAfter = nil
	if next := s.retryAfterTime(); !next.IsZero() {
		info.RetryAfter = &next
	}
	return info, nil
}

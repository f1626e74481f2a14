package acme

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/mholt/acmez/v3"
	"github.com/mholt/acmez/v3/acme"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

// downloadTimeout bounds the download of a certificate. acmez also fetches its renewal information and its alternate
// chains, and returns the certificate even if they run into this timeout.
const downloadTimeout = 3 * callTimeout

// pendingOrder is an order at the CA whose certificate no node has yet. It is stored before the CA issues, so a node
// that finds it can get that certificate instead of ordering a duplicate.
type pendingOrder struct {
	URL         string    `json:"url"`
	Account     string    `json:"account"` // its thumbprint; no other account can continue the order
	Key         []byte    `json:"key"`     // the private key of the certificate, in PKCS #8
	Created     time.Time `json:"created"`
	IsValidated bool      `json:"validated"` // the CA has accepted the proof of the domain
}

// orderRequest is the input of [authority.order].
type orderRequest struct {
	domain   string
	replaces *certificate // nil for the first certificate

	// pending is the order to continue, or nil. After an error, it is the order that the next attempt can continue.
	pending *pendingOrder
	// save stores the order. It is called before each step that counts against the CA's rate limits: the validation and
	// the issuance. An error ends the order.
	save func(pendingOrder) error
}

// ordering is one run of [authority.order].
type ordering struct {
	*orderRequest

	authority *authority
	session   *session
	account   acme.Account
}

// order obtains a new certificate from the certificate authority. This takes seconds, sometimes minutes.
func (a *authority) order(ctx context.Context, request *orderRequest) (*tls.Certificate, error) {
	session := newSession(a.options)
	account, err := a.account(ctx, session)
	if err != nil {
		return nil, err
	}

	o := &ordering{orderRequest: request, authority: a, session: session, account: account}
	ordered, err := o.run(ctx)
	if hasType(err, acme.ProblemTypeAccountDoesNotExist) {
		a.forgetRegistration() // the CA has lost its data, as private and staging CAs do
	}
	return ordered, session.withRetryAfter(err)
}

// run takes the order through the states of RFC 8555, section 7.1.6. An order that is continued can be in any of them.
func (o *ordering) run(ctx context.Context) (*tls.Certificate, error) {
	order, err := o.open(ctx)
	if err != nil {
		return nil, err
	}

	if order.Status == acme.StatusPending {
		for _, url := range order.Authorizations {
			if err := o.passChallenge(ctx, url); err != nil {
				return nil, err
			}
		}
	}
	order, err = o.waitWhile(ctx, order, acme.StatusPending)
	if err != nil {
		return nil, err
	}

	if order.Status == acme.StatusReady {
		order, err = o.finalize(ctx, order)
		if err != nil {
			return nil, err
		}
	}
	order, err = o.waitWhile(ctx, order, acme.StatusProcessing)
	if err != nil {
		return nil, err
	}

	if order.Status != acme.StatusValid {
		o.pending = nil
		if order.Error != nil {
			return nil, *order.Error
		}
		return nil, fmt.Errorf("the order has ended with the status %q", order.Status)
	}
	return o.download(ctx, order)
}

// open returns the pending order if it can still succeed, and otherwise places a new one.
func (o *ordering) open(ctx context.Context) (acme.Order, error) {
	if o.pending != nil && o.pending.Account == o.authority.thumbprint {
		order, err := o.session.GetOrder(ctx, o.account, acme.Order{Location: o.pending.URL})

		// The CA may have issued the certificate, and a refusal can be temporary, as from a replica that lags.
		isWorthWaiting := o.pending.IsValidated && time.Since(o.pending.Created) < time.Hour
		isOver := (o.session.isRefused(err) && !isWorthWaiting) || order.Status == acme.StatusInvalid
		if !isOver {
			return order, err
		}
	}
	o.pending = nil

	order, err := o.place(ctx)
	if err != nil {
		return order, err
	}

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return order, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return order, err
	}
	o.pending = &pendingOrder{URL: order.Location, Account: o.authority.thumbprint, Key: der, Created: time.Now()}
	return order, nil
}

// place creates an order. If the CA has renewal information, the order names the certificate that it replaces, which
// exempts it from the rate limits of Let's Encrypt.
func (o *ordering) place(ctx context.Context) (acme.Order, error) {
	wanted := acme.Order{
		Identifiers: []acme.Identifier{{Type: "dns", Value: o.domain}},
		Profile:     o.authority.options.Profile,
	}

	directory, err := o.session.GetDirectory(ctx)
	if err != nil {
		return wanted, err
	}
	if err := checkProfile(wanted.Profile, directory); err != nil {
		return wanted, err
	}

	if o.replaces != nil && directory.RenewalInfo != "" {
		replacement := wanted
		replacement.Replaces, _ = acme.ARIUniqueIdentifier(o.replaces.Leaf) // without an ID, it is a plain order

		// The CA refuses if another account has ordered the certificate, or if another order already replaces it.
		// Some respond with a 500 if they have lost the certificate.
		order, err := o.session.NewOrder(ctx, o.account, replacement)
		if !o.session.isRefused(err) && o.session.lastStatus != http.StatusInternalServerError {
			return order, err
		}
	}
	return o.session.NewOrder(ctx, o.account, wanted)
}

// checkProfile returns an error if the CA does not offer the profile, which can be empty.
func checkProfile(profile string, directory acme.Directory) error {
	var offered []string
	if directory.Meta != nil {
		offered = slices.Sorted(maps.Keys(directory.Meta.Profiles))
	}

	if profile == "" || slices.Contains(offered, profile) {
		return nil
	}
	return fmt.Errorf("server.tls.acme.profile: the certificate authority offers %q, got %q", offered, profile)
}

// passChallenge completes the authorization at url. It proves control of the domain by having the CA send a challenge,
// which any node can answer.
func (o *ordering) passChallenge(ctx context.Context, url string) error {
	authorization, err := o.session.GetAuthorization(ctx, o.account, url)
	if err != nil || authorization.Status == acme.StatusValid {
		return err
	}

	challengeType := acme.ChallengeTypeTLSALPN01
	if o.authority.options.HasHTTPPort {
		challengeType = acme.ChallengeTypeHTTP01
	}
	i := slices.IndexFunc(authorization.Challenges, func(c acme.Challenge) bool { return c.Type == challengeType })
	if i < 0 {
		return fmt.Errorf("the certificate authority does not offer the challenge %s; "+
			"a node with server.http_port uses http-01, and any other tls-alpn-01", challengeType)
	}
	challenge := authorization.Challenges[i]

	// Store the token first, because the challenge can arrive at any node.
	token := storedToken{Token: challenge.Token, Thumbprint: o.authority.thumbprint, StoredAt: time.Now()}
	stopRestoring, err := o.authority.tokens.keep(ctx, o.domain, token)
	if err != nil {
		return err
	}
	defer stopRestoring()

	err = selfCheck(ctx, o.authority.options.Dial, o.domain, challenge)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		log := &o.authority.options.Log
		log.Warn().Err(err).Str("domain", o.domain).Msg("cannot reach the domain from this node, ordering anyway")
	}

	if err := o.save(*o.pending); err != nil {
		return err
	}
	if challenge.Status != acme.StatusProcessing { // otherwise, an earlier attempt has asked for the validation
		if _, err := o.session.InitiateChallenge(ctx, o.account, challenge); err != nil {
			return err
		}
	}

	_, err = o.session.PollAuthorization(ctx, o.account, authorization)
	return err
}

// waitWhile polls an order for as long as it has this status.
func (o *ordering) waitWhile(ctx context.Context, order acme.Order, status string) (acme.Order, error) {
	for polls := 0; order.Status == status; polls++ {
		if !deadline.Sleep(ctx, time.Duration(polls)*pollInterval) {
			return order, fmt.Errorf("the order is still %s: %w", status, ctx.Err())
		}

		var err error
		order, err = o.session.GetOrder(ctx, o.account, order)
		if err != nil {
			return order, err
		}
	}
	return order, nil
}

// finalize asks the CA to issue the certificate for the key of the pending order.
func (o *ordering) finalize(ctx context.Context, order acme.Order) (acme.Order, error) {
	key, err := x509.ParsePKCS8PrivateKey(o.pending.Key)
	signer, canSign := key.(crypto.Signer)
	if !canSign {
		o.pending = nil
		return order, fmt.Errorf("the stored order has no usable key: %w", err)
	}
	request, err := acmez.NewCSR(signer, []string{o.domain})
	if err != nil {
		return order, err
	}

	validated := *o.pending
	validated.IsValidated = true
	o.pending = &validated
	if err := o.save(validated); err != nil {
		return order, err
	}

	order, err = o.session.FinalizeOrder(ctx, o.account, order, request.Raw)
	isRejected := o.session.isRefused(err) && order.Status == acme.StatusReady // and not just a poll afterwards
	if isRejected || order.Status == acme.StatusInvalid {
		o.pending = nil
	}
	return order, err
}

// download returns the certificate of a valid order.
func (o *ordering) download(ctx context.Context, order acme.Order) (*tls.Certificate, error) {
	ctx, cancel := context.WithTimeout(ctx, downloadTimeout)
	defer cancel()

	chains, err := o.session.GetCertificateChain(ctx, o.account, order.Certificate)
	if err != nil {
		return nil, err
	}

	// After an error, the order stays pending. Each new order would only add another certificate that is of no use.
	pair, err := parseKeyPair(chains[0].ChainPEM, encodeKey(o.pending.Key))
	if err != nil {
		return nil, fmt.Errorf("cannot use the certificate that was issued: %w", err)
	}
	return &pair, nil
}

package auth

import (
	"crypto/ed25519"
	"errors"
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
)

func TestEd25519IsAnotherNameForEdDSA(t *testing.T) {
	t.Parallel()
	clock := newClock()
	private := testkeys.Private()
	edDSA := jwt.SigningMethodEdDSA
	signed := func(header fields, method jwt.SigningMethod, key any) string {
		return buildToken(t, header, validClaims(clock, nil), method, key)
	}
	header := fields{"alg": "Ed25519"}
	valid := signed(header, edDSA, private.Ed25519)
	publicKey := []byte(private.Ed25519.Public().(ed25519.PublicKey))
	otherKey := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))

	tests := []struct {
		name       string
		algorithms []string // nil allows all
		token      string
		wantErr    error
	}{
		{name: "by default", token: valid},
		{name: "with a kid", token: signed(fields{"alg": "Ed25519", "kid": "ed"}, edDSA, private.Ed25519)},
		{name: "EdDSA is listed", algorithms: []string{"EdDSA"}, token: valid},
		{name: "Ed25519 is listed", algorithms: []string{"Ed25519"}, token: valid},
		{
			name:       "Ed25519 is listed, and the token says EdDSA",
			algorithms: []string{"Ed25519"},
			token:      signed(fields{"alg": "EdDSA"}, edDSA, private.Ed25519),
		},
		{name: "neither is listed", algorithms: []string{"HS256", "RS256"}, token: valid, wantErr: ErrInvalid},
		{name: "another key", token: signed(header, edDSA, otherKey), wantErr: ErrInvalid},
		{name: "no signature", token: signed(header, nil, nil), wantErr: ErrInvalid},
		{name: "a padded signature", token: valid + "==", wantErr: ErrInvalid},
		{name: "the secret", token: signed(header, jwt.SigningMethodHS256, []byte(testSecret)), wantErr: ErrInvalid},
		{
			name:    "the public key as a secret",
			token:   signed(header, jwt.SigningMethodHS512, publicKey),
			wantErr: ErrInvalid,
		},
		{
			name:    "a key of another type",
			token:   signed(fields{"alg": "Ed25519", "kid": "p256"}, jwt.SigningMethodES256, private.P256),
			wantErr: ErrInvalid,
		},
		{name: "lower case", token: signed(fields{"alg": "ed25519"}, edDSA, private.Ed25519), wantErr: ErrInvalid},
		{name: "a list", token: signed(fields{"alg": []any{"Ed25519"}}, edDSA, private.Ed25519), wantErr: ErrInvalid},
		{name: "malformed claims", token: buildToken(t, header, "[]", edDSA, private.Ed25519), wantErr: ErrInvalid},
		{
			name:    "expired",
			token:   buildToken(t, header, validClaims(clock, jwt.MapClaims{"exp": 1}), edDSA, private.Ed25519),
			wantErr: ErrOutdated,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			verifier := newVerifierWithAllKeys(t, clock, func(c *Config) {
				if test.algorithms != nil {
					c.Algorithms = test.algorithms
				}
			})

			if _, err := verify(verifier, test.token); !errors.Is(err, test.wantErr) {
				t.Errorf("%s: got %v, want %v", test.token, err, test.wantErr)
			}
		})
	}
}

func TestEd25519TokenSelectsItsIssuerWithoutChangingTheLibrary(t *testing.T) {
	t.Parallel()
	clock := newClock()
	key := testkeys.Private().Ed25519
	issuers := twoIssuers()
	issuers[0].Algorithms = []string{"EdDSA"}
	issuers[0].PublicKeyFile = testkeys.File(t, testkeys.PEM(t, key.Public()))
	ring := newTestKeyring(t, nil)
	verifier := mustNewVerifier(t, issuers, Options{Now: clock.Now, Keys: ring})
	ring.Retain(verifier.KeySources())

	claims := validClaims(clock, jwt.MapClaims{"iss": "https://staff.example"})
	token := buildToken(t, fields{"alg": "Ed25519"}, claims, jwt.SigningMethodEdDSA, key)

	if principal, err := verify(verifier, token); err != nil || principal.User != "alice" {
		t.Errorf("got the user %q and %v, want alice", principal.User, err)
	}
	if !IsJWT(token) {
		t.Errorf("%s is not recognized as a JWT", token)
	}
	if jwt.GetSigningMethod("Ed25519") != nil {
		t.Error("Ed25519 is registered for all parsers of the process")
	}
}

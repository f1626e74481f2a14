package auth

import (
	"errors"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"
	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The issuer in a token selects the entry. The keys of another entry cannot verify it.
func TestIssuerOfTokenSelectsKeys(t *testing.T) {
	t.Parallel()
	clock := newClock()
	issuers := twoIssuers()
	verifier := mustNewVerifier(t, issuers, Options{Now: clock.Now, Keys: newTestKeyring(t, nil)})

	staff, partners := issuers[0], issuers[1]

	type testCase struct {
		issuer   any // the iss claim
		signedBy Config
		wantUser string // if empty, the token is rejected
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.issuer, test.signedBy.Name), func(t *testing.T) {
			t.Helper()
			claims := validClaims(clock, jwt.MapClaims{"iss": test.issuer, "company": "acme"})
			token := sign(t, jwt.SigningMethodHS256, []byte(test.signedBy.Secret[0]), claims)

			principal, err := verify(verifier, token)

			if principal.User != test.wantUser || (test.wantUser == "" && !errors.Is(err, ErrInvalid)) {
				t.Errorf("issuer %v, signed by %s: got user %q and error %v",
					test.issuer, test.signedBy.Name, principal.User, err)
			}
		})
	}

	// The user of a staff token is its sub, alice. That of a partner's token is its company.
	f(testCase{issuer: "https://staff.example", signedBy: staff, wantUser: "alice"})
	f(testCase{issuer: "https://partners.example", signedBy: partners, wantUser: "acme"})
	// Rejected: the secret of the other issuer, and an issuer that is unknown, missing or no string.
	f(testCase{issuer: "https://staff.example", signedBy: partners})
	f(testCase{issuer: "https://partners.example", signedBy: staff})
	f(testCase{issuer: "https://other.example", signedBy: staff})
	f(testCase{issuer: nil, signedBy: staff})
	f(testCase{issuer: 42, signedBy: staff})
}

func TestClaimHeadersOfAllIssuersAreProtected(t *testing.T) {
	t.Parallel()
	want := []string{"X-User-ID", "X-Company"} // both forward the first, and only the partners the second

	if diff := cmp.Diff(want, twoIssuers().ClaimHeaders()); diff != "" {
		t.Errorf("headers that clients must not send (-want +got):\n%s", diff)
	}
}

func TestValidateChecksAListOfIssuers(t *testing.T) {
	t.Parallel()
	f := func(change func(Issuers), want string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			issuers := twoIssuers()
			change(issuers)
			if err := issuers.Validate(); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}

	// A control: without a change, the list is valid.
	if err := twoIssuers().Validate(); err != nil {
		t.Error(err)
	}

	f(func(i Issuers) { i[1].Name = "staff" }, `jwt[1].name: must be unique and not empty, got "staff"`)
	f(func(i Issuers) { i[0].Name = "" }, `jwt[0].name: must be unique and not empty, got ""`)
	f(func(i Issuers) { i[1].Issuer = i[0].Issuer },
		`jwt[1].issuer: must be unique and not empty, got "https://staff.example"`)
	f(func(i Issuers) { i[1].Name = APIKeyIssuer }, "jwt[1].name: must not be api_keys or client_certificates")
	f(func(i Issuers) { i[1].LeewayS = -1 }, "jwt[1].leeway_s: must be between 0 and 300, got -1")

	if err := (Issuers{}).Validate(); err == nil {
		t.Error("an empty list is accepted")
	}
}

// Two entries with the same JWKS URL share one source of keys. A keyring refreshes only one source per URL.
func TestIssuersShareKeySources(t *testing.T) {
	t.Parallel()
	ring := newTestKeyring(t, nil)
	issuers := twoIssuers()
	for i := range issuers {
		issuers[i].Algorithms = []string{"RS256"}
		issuers[i].JWKSURL = "https://id.example/jwks.json"
	}

	verifier := mustNewVerifier(t, issuers, Options{Now: newClock().Now, Keys: ring})

	if verifier.issuers[0].sources[0] != verifier.issuers[1].sources[0] {
		t.Error("each entry has its own keys, but only one of them would be refreshed")
	}
}

func TestEachProblemOfAKeyFileNamesTheSettingAndTheFile(t *testing.T) {
	t.Parallel()
	// This file has two problems: a block of the wrong type, and so no key at all.
	file := testkeys.File(t, []byte("-----BEGIN OTHER-----\n-----END OTHER-----\n"))

	problems := check.Flatten(Issuers{{PublicKeyFile: file}}.CheckKeyFiles())
	if len(problems) == 0 {
		t.Fatal("the file was accepted")
	}
	for _, err := range problems {
		if !strings.HasPrefix(err.Error(), "jwt.public_key_file: ") || !strings.Contains(err.Error(), file) {
			t.Errorf("got %v, want the setting and the path %s", err, file)
		}
	}
}

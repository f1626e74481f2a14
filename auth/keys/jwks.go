package keys

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	neturl "net/url"
	"slices"
	"time"

	"github.com/MicahParks/jwkset"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/textfile"
)

// maxKeyFileBytes limits the size of key files and JWKS responses. A key with its certificate takes about 2 KiB, so
// this is enough for a hundred keys. Identity providers publish up to about ten.
const maxKeyFileBytes = 256 << 10

// maxJWKSKeys limits the entries of a JWKS. The size alone does not: an invalid entry of two bytes takes hundreds for
// its error.
const maxJWKSKeys = 1000

// fetchTimeout limits a download. The time for the DNS lookup does not count.
const fetchTimeout = 5 * time.Second

// fetchJWKS returns a function that downloads the JSON Web Key Set at url.
func fetchJWKS(client *http.Client, url string) func(ctx context.Context) ([]byte, error) {
	return func(ctx context.Context) ([]byte, error) {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)

		timeout := time.AfterFunc(fetchTimeout, func() { cancel(context.DeadlineExceeded) })
		defer timeout.Stop()

		// Stop the timeout during the DNS lookup, and restart it afterwards. If the first name server is down, the
		// resolver asks the second only after 5 s, when fetchTimeout would already have expired. The resolver has its
		// own timeouts.
		ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
			DNSStart: func(httptrace.DNSStartInfo) { timeout.Stop() },
			DNSDone:  func(httptrace.DNSDoneInfo) { timeout.Reset(fetchTimeout) },
		})

		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return nil, err
		}
		req.Header.Set("Accept", "application/jwk-set+json, application/json")

		resp, err := client.Do(req)
		if withURL, ok := errors.AsType[*neturl.Error](err); ok {
			err = fmt.Errorf("cannot fetch keys from %s: %w", req.URL.Host, withURL.Err) // the query can have a secret
		}
		if err != nil {
			return nil, certfile.WithAdvice(err, certfile.SystemRoots)
		}
		defer resp.Body.Close()

		if resp.StatusCode != http.StatusOK {
			return nil, fmt.Errorf("%s returned status %d", req.URL.Host, resp.StatusCode)
		}
		return readLimited(resp.Body)
	}
}

// readLimited reads all of r. It returns an error that wraps errInvalidKeys if r has more than maxKeyFileBytes.
func readLimited(r io.Reader) ([]byte, error) {
	text, err := io.ReadAll(io.LimitReader(r, maxKeyFileBytes+1))
	if err == nil && len(text) > maxKeyFileBytes {
		return nil, fmt.Errorf("%w: more than %d bytes", errInvalidKeys, maxKeyFileBytes)
	}
	return text, err
}

// parseJWKS parses a JSON Web Key Set (RFC 7517). It skips keys for other purposes. A weak, private or incomplete key
// does not affect the others (section 5), so parseJWKS can return both keys and an error that says why some are
// missing.
func parseJWKS(data []byte) ([]key, error) {
	text := textfile.Decode(data)

	var set struct {
		Keys []json.RawMessage `json:"keys"`
	}
	if err := json.Unmarshal(text, &set); err != nil {
		if _, err := textfile.Text(text); err != nil {
			return nil, fmt.Errorf("is not a JSON Web Key Set: %w", err)
		}
		return nil, errors.New("is not a JSON Web Key Set")
	}
	if len(set.Keys) > maxJWKSKeys {
		return nil, fmt.Errorf("must have at most %d keys, got %d", maxJWKSKeys, len(set.Keys))
	}

	var keys []key
	var problems []error
	for i, text := range set.Keys {
		k, err := parseJWK(text)
		switch {
		case errors.Is(err, errOtherPurpose): // skipped silently
		case err != nil:
			problems = append(problems, fmt.Errorf("key %d: %w", i+1, err))
		default:
			keys = append(keys, k)
		}
	}

	if len(keys) == 0 {
		problems = append(problems, errors.New("must contain a signing key, got none"))
	}
	return keys, errors.Join(problems...)
}

// isForSignatures reports whether a key can verify signatures with a supported algorithm.
func isForSignatures(k jwkset.JWKMarshal) bool {
	if k.USE != "" && k.USE != jwkset.UseSig {
		return false
	}
	if len(k.KEYOPS) > 0 && !slices.Contains(k.KEYOPS, jwkset.KeyOpVerify) {
		return false
	}
	if algorithm := CanonicalAlgorithm(string(k.ALG)); algorithm != "" && familyOf(algorithm) == familyNone {
		return false
	}

	switch k.KTY {
	case jwkset.KtyRSA:
		return true
	case jwkset.KtyEC:
		return k.CRV == jwkset.CrvP256 || k.CRV == jwkset.CrvP384 || k.CRV == jwkset.CrvP521
	case jwkset.KtyOKP:
		return k.CRV == jwkset.CrvEd25519
	}
	return false
}

// errOtherPurpose means that a key is valid, but does not verify tokens.
var errOtherPurpose = errors.New("is not a signing key")

func parseJWK(text []byte) (key, error) {
	var k jwkset.JWKMarshal
	if err := json.Unmarshal(text, &k); err != nil {
		return key{}, errors.New("is not a JSON Web Key")
	}
	if k.KTY == jwkset.KtyOct || k.D != "" || k.K != "" {
		return key{}, errors.New("must not be a secret or private key")
	}
	if !isForSignatures(k) {
		return key{}, errOtherPurpose
	}

	// Only the key itself is used. Certificates and URLs in the JWK are ignored.
	bare := jwkset.JWKMarshal{KTY: k.KTY, CRV: k.CRV, X: k.X, Y: k.Y, N: k.N, E: k.E}
	jwk, err := jwkset.NewJWKFromMarshal(bare, jwkset.JWKReadOptions{})
	if err != nil {
		return key{}, fmt.Errorf("cannot be parsed: %w", err)
	}
	return newKey(k.KID, CanonicalAlgorithm(string(k.ALG)), jwk.Key())
}

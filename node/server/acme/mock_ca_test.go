package acme

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"time"
)

// mockCA is an ACME server that runs in virtual time, and has the faults that Pebble lacks. It checks no signatures.
// The first segment of a path names a step: directory, nonce, account, new-order, order, authorization, challenge,
// finalize, certificate or renewal-info.
type mockCA struct {
	url string // differs for each, because acmez caches directories by their URL

	// fetch returns the answer that a domain gives to the challenge with this token.
	fetch func(token string) string

	mu       sync.Mutex
	faults   map[string]fault // by step
	calls    map[string]int   // by step
	orders   []*mockOrder
	issued   []*x509.Certificate
	failures int // of validations

	lifetime          time.Duration
	notBefore         time.Time // of all certificates, unless it is zero
	statusForReplaces int       // refuses orders that name a certificate to replace, unless it is 0
	issuesLater       bool      // responds to a finalization with "processing"
	// window returns the renewal information of a certificate. If it is nil, the CA has none.
	window func(*x509.Certificate) (start, end time.Time)
}

// fault runs instead of a step. It can call step to let the CA do its work.
type fault func(w http.ResponseWriter, r *http.Request, step http.HandlerFunc)

type mockOrder struct {
	Profile  string
	Replaces string

	account     string // the thumbprint of its key
	status      string
	challenge   string // its status
	certificate []byte
}

// mockRequest has the fields of all requests, from their protected header and their payload.
type mockRequest struct {
	mockOrder

	KID string
	JWK struct{ Crv, Kty, X, Y string }
	CSR string
}

func newMockCA() *mockCA {
	return &mockCA{
		url:      "https://" + rand.Text() + ".test",
		faults:   map[string]fault{},
		calls:    map[string]int{},
		lifetime: 90 * day,
	}
}

// locked runs a function that reads or changes the CA.
func (ca *mockCA) locked(f func()) {
	ca.mu.Lock()
	defer ca.mu.Unlock()
	f()
}

// setFault replaces a step, or restores it if f is nil.
func (ca *mockCA) setFault(step string, f fault) { ca.locked(func() { ca.faults[step] = f }) }

func (ca *mockCA) countCalls(step string) (count int) {
	ca.locked(func() { count = ca.calls[step] })
	return count
}

// respondWithProblem returns a fault that responds with an error. headers are names and values.
func respondWithProblem(status int, problemType, detail string, headers ...string) fault {
	return func(w http.ResponseWriter, _ *http.Request, _ http.HandlerFunc) {
		for i := 0; i < len(headers); i += 2 {
			w.Header().Set(headers[i], headers[i+1])
		}
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(status)
		fmt.Fprintf(w, `{"type": "urn:ietf:params:acme:error:%s", "detail": %q}`, problemType, detail)
	}
}

// neverRespond is a fault in which the call is lost.
func neverRespond(_ http.ResponseWriter, r *http.Request, _ http.HandlerFunc) { <-r.Context().Done() }

// loseResponse is a fault in which the CA does its work, but the client gets no response.
func loseResponse(w http.ResponseWriter, r *http.Request, step http.HandlerFunc) {
	step(w, r)
	<-r.Context().Done()
}

// RoundTrip implements [http.RoundTripper].
func (ca *mockCA) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	step := strings.Split(r.URL.Path, "/")[1]

	var f fault
	ca.locked(func() {
		ca.calls[step]++
		f = ca.faults[step]
	})

	w := httptest.NewRecorder()
	w.Header().Set("Replay-Nonce", rand.Text())
	w.Header().Set("Content-Type", "application/json")
	if f != nil {
		f(w, r, ca.serve)
	} else {
		ca.serve(w, r)
	}

	if err := context.Cause(r.Context()); err != nil {
		return nil, err
	}
	return w.Result(), nil
}

func readMockRequest(r *http.Request) (request mockRequest) {
	if r.Body == nil {
		return request
	}
	var signed struct{ Protected, Payload string }
	text, _ := io.ReadAll(r.Body)
	_ = json.Unmarshal(text, &signed)

	for _, part := range []string{signed.Protected, signed.Payload} {
		text, _ := base64.RawURLEncoding.DecodeString(part)
		_ = json.Unmarshal(text, &request) // the payload can be empty
	}
	return request
}

func (ca *mockCA) serve(w http.ResponseWriter, r *http.Request) {
	request := readMockRequest(r)
	step, id, _ := strings.Cut(r.URL.Path[1:], "/")
	index, _ := strconv.Atoi(id)

	var answer string
	if step == "challenge" {
		answer = ca.fetch("token-" + id) // takes time, so it must not hold the mutex
	}

	ca.mu.Lock()
	defer ca.mu.Unlock()
	account := strings.TrimPrefix(request.KID, ca.url+"/account/")

	switch step {
	case "directory":
		ca.writeDirectory(w)
	case "account":
		key := request.JWK
		canonical := fmt.Appendf(nil, `{"crv":%q,"kty":%q,"x":%q,"y":%q}`, key.Crv, key.Kty, key.X, key.Y)
		thumbprint := sha256.Sum256(canonical)
		w.Header().Set("Location", ca.url+"/account/"+base64.RawURLEncoding.EncodeToString(thumbprint[:]))
		fmt.Fprint(w, `{"status": "valid"}`)
	case "new-order":
		if request.Replaces != "" && ca.statusForReplaces != 0 {
			respondWithProblem(ca.statusForReplaces, "malformed", "cannot replace that certificate")(w, r, nil)
			return
		}
		order := request.mockOrder
		order.account = account
		order.status = "pending"
		order.challenge = "pending"
		ca.orders = append(ca.orders, &order)
		ca.writeOrder(w, len(ca.orders)-1)
	case "order":
		if ca.orders[index].account != account {
			respondWithProblem(404, "malformed", "no such order for this account")(w, r, nil)
			return
		}
		ca.writeOrder(w, index)
	case "challenge":
		ca.validate(ca.orders[index], answer == "token-"+id+"."+ca.orders[index].account)
		fmt.Fprint(w, `{}`)
	case "authorization":
		fmt.Fprintf(w, `{"status": %[1]q, "challenges": [{
			"type": "http-01", "status": %[1]q, "url": "%[2]s/challenge/%[3]d", "token": "token-%[3]d",
			"error": {"type": "urn:ietf:params:acme:error:unauthorized", "detail": "wrong answer"}
		}]}`, ca.orders[index].challenge, ca.url, index)
	case "finalize":
		if ca.orders[index].status != "ready" {
			respondWithProblem(403, "orderNotReady", "the order is not ready")(w, r, nil)
			return
		}
		if ca.issuesLater {
			ca.orders[index].status = "processing"
			ca.writeOrder(w, index)
			ca.issue(ca.orders[index], request.CSR)
			return
		}
		ca.issue(ca.orders[index], request.CSR)
		ca.writeOrder(w, index)
	case "certificate":
		w.Header().Set("Content-Type", "application/pem-certificate-chain")
		_ = pem.Encode(w, &pem.Block{Type: "CERTIFICATE", Bytes: ca.orders[index].certificate})
	case "renewal-info":
		ca.writeRenewalInfo(w, id)
	}
}

func (ca *mockCA) writeDirectory(w http.ResponseWriter) {
	directory := map[string]any{
		"newNonce":   ca.url + "/nonce",
		"newAccount": ca.url + "/account",
		"newOrder":   ca.url + "/new-order",
		"meta":       map[string]any{"profiles": map[string]string{"shortlived": "six days"}},
	}
	if ca.window != nil {
		directory["renewalInfo"] = ca.url + "/renewal-info"
	}
	_ = json.NewEncoder(w).Encode(directory)
}

func (ca *mockCA) writeOrder(w http.ResponseWriter, index int) {
	w.Header().Set("Location", fmt.Sprint(ca.url, "/order/", index))
	fmt.Fprintf(w, `{
		"status": %[1]q,
		"authorizations": ["%[2]s/authorization/%[3]d"],
		"finalize": "%[2]s/finalize/%[3]d",
		"certificate": "%[2]s/certificate/%[3]d"
	}`, ca.orders[index].status, ca.url, index)
}

func (ca *mockCA) writeRenewalInfo(w http.ResponseWriter, id string) {
	_, encodedSerial, _ := strings.Cut(id, ".")
	serial, _ := base64.RawURLEncoding.DecodeString(encodedSerial)

	start, end := ca.window(ca.issued[new(big.Int).SetBytes(serial).Int64()-1])
	w.Header().Set("Retry-After", "21600")
	fmt.Fprintf(w, `{"suggestedWindow": {"start": %q, "end": %q}}`,
		start.Format(time.RFC3339), end.Format(time.RFC3339))
}

func (ca *mockCA) validate(order *mockOrder, isRight bool) {
	if isRight {
		order.status = "ready"
		order.challenge = "valid"
		return
	}
	order.status = "invalid"
	order.challenge = "invalid"
	ca.failures++
}

// issue signs a certificate request in Base64. The serial numbers count from 1.
func (ca *mockCA) issue(order *mockOrder, encodedRequest string) {
	der, _ := base64.RawURLEncoding.DecodeString(encodedRequest)
	request, _ := x509.ParseCertificateRequest(der)

	notBefore := ca.notBefore
	if notBefore.IsZero() {
		notBefore = time.Now()
	}
	template := &x509.Certificate{
		SerialNumber:   big.NewInt(int64(len(ca.issued) + 1)),
		AuthorityKeyId: bytes.Repeat([]byte{1}, 20),
		DNSNames:       request.DNSNames,
		NotBefore:      notBefore,
		NotAfter:       notBefore.Add(ca.lifetime),
	}

	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	order.certificate, _ = x509.CreateCertificate(rand.Reader, template, template, request.PublicKey, key)
	order.status = "valid"

	issued, _ := x509.ParseCertificate(order.certificate)
	ca.issued = append(ca.issued, issued)
}

package cli

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/printable"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

const (
	// adminTimeout bounds a request to the admin API. It allows for the slowest one, a profile of 60 seconds.
	adminTimeout = 70 * time.Second
	// maxResponse bounds a response, in bytes. It is more than the longest list of usage needs.
	maxResponse = 1 << 30
)

// errNoResponse means that the node may or may not have executed the request. After any other error, nothing has
// changed.
var errNoResponse = errors.New("cannot read the response, so the result is unknown; see gateway status")

// call sends a request to the admin API, and returns the raw body of the response. If body is not nil, it is sent as
// JSON. If result is not nil, the response is also decoded into it.
func (a *app) call(method, path string, body, result any) (json.RawMessage, error) {
	var content []byte
	if body != nil {
		content, _ = json.Marshal(body) // cannot fail, because it has only strings, numbers and times
	}

	base := strings.TrimSuffix(a.admin, "/")
	if !strings.Contains(base, "://") {
		base = "http://" + base
	}
	req, err := http.NewRequest(method, base+path, bytes.NewReader(content))
	isHTTPURL := err == nil && req.URL.Host != "" && (req.URL.Scheme == "http" || req.URL.Scheme == "https")
	if !isHTTPURL {
		return nil, usageError("--admin: must be HOST:PORT or an http or https URL, got %q", a.admin)
	}

	token, warning, err := strictyaml.Lookup(os.LookupEnv).ReadSecret("ADMIN_TOKEN")
	if err != nil {
		return nil, err
	}
	if warning != "" {
		fmt.Fprintln(a.stderr, "warning:", warning)
	}
	req.Header.Set("Authorization", "Bearer "+token)

	// Do not follow redirects, such as a proxy's redirect to https. The client would repeat a POST as a GET, which
	// could succeed without making the change.
	client := &http.Client{
		Timeout:       adminTimeout,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	resp, err := client.Do(req)
	if untrusted, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return nil, fmt.Errorf("cannot reach %s: %w", a.admin, certfile.WithAdvice(untrusted, certfile.SystemRoots))
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return nil, fmt.Errorf("cannot reach %s: %w", a.admin, op)
	}
	if err != nil {
		return nil, noResponse(err)
	}
	defer resp.Body.Close()

	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err != nil {
		return nil, noResponse(err)
	}

	// The status alone does not prove success: a proxy in front of the node may respond with its login page and 200. So
	// also check the content type, if JSON is expected.
	isSuccess := resp.StatusCode/100 == 2
	isJSON := resp.Header.Get("Content-Type") == "application/json"
	if !isSuccess || (result != nil && !isJSON) {
		return nil, a.explainRejection(resp, text, token)
	}

	if result != nil {
		if err := json.Unmarshal(text, result); err != nil {
			return nil, noResponse(err)
		}
	}
	return text, nil
}

// noResponse returns an error that wraps errNoResponse and quotes its cause.
func noResponse(cause error) error {
	return fmt.Errorf("%w: %v", errNoResponse, cause) //nolint:errorlint // with two %w, two errors would be printed
}

// explainRejection turns a failed response into an error for the user. Where the node names a JSON field, the error
// names the corresponding flag instead. A body that is not in the node's error format comes from a proxy, and is quoted
// as is.
func (a *app) explainRejection(resp *http.Response, body []byte, token string) error {
	var problem struct{ Errors []check.FieldError }
	err := json.Unmarshal(body, &problem)
	isFromNode := err == nil && len(problem.Errors) > 0 && problem.Errors[0].Text != ""

	switch {
	case !isFromNode:
		return fmt.Errorf("%s responded with %s: %s", a.admin, resp.Status, bytes.TrimSpace(body))
	case resp.StatusCode == http.StatusUnauthorized && token == "":
		return fmt.Errorf("%s needs an admin token; set ADMIN_TOKEN", a.admin)
	case resp.StatusCode == http.StatusUnauthorized:
		return fmt.Errorf("%s does not accept the token in ADMIN_TOKEN", a.admin)
	}

	flagByField := map[string]string{
		"expires_at": "--expires",
		"for_s":      "--for (in seconds)",
		"overlap_s":  "--overlap (in seconds)",
		"period":     "--period",
		"return":     "--tokens",
		"top":        "--top",
	}
	var errs []error
	for _, e := range problem.Errors {
		errs = append(errs, check.Errorf(cmp.Or(flagByField[e.Path], e.Path), "%s", e.Text))
	}
	return errors.Join(errs...)
}

// show sends a GET request and prints the response. With --json it prints the response as it is, and otherwise the
// lines that format returns.
func (a *app) show[T any](path string, format func(T) []string) error {
	var result T
	response, err := a.call(http.MethodGet, path, nil, &result)
	if err != nil {
		return err
	}
	return a.print(response, format(result)...)
}

// change sends a request that changes the cluster, and prints the message done on success.
func (a *app) change(method, path string, body any, done string) error {
	return a.changeAndShow(method, path, body, func(struct{}) string { return done })
}

// changeAndShow sends a request that changes the cluster, and prints what format returns for the response. Warnings go
// to standard error.
func (a *app) changeAndShow[T any](method, path string, body any, format func(T) string) error {
	var result replicated.Receipt
	response, err := a.call(method, path, body, &result)
	if err != nil {
		return err
	}

	var changed T
	if err := json.Unmarshal(response, &changed); err != nil {
		return noResponse(err)
	}

	if len(result.Unconfirmed) > 0 {
		fmt.Fprintln(a.stderr,
			"warning: these nodes have not confirmed the change, "+
				"and will receive it once they are reachable or upgraded:",
			strings.Join(result.Unconfirmed, ", "))
	}
	if !result.Durable {
		fmt.Fprintln(a.stderr,
			"warning: the change is in effect, but not durable: it is lost if the nodes that have it restart")
	}
	a.warn(result.Warning)

	if err := a.print(response, printable.Text(format(changed))); err != nil {
		return err
	}

	// The exit code exitPartial tells scripts to repeat the command.
	if !result.Durable {
		return exitError{code: exitPartial}
	}
	return nil
}

// warn prints the warning of a response, if there is one.
func (a *app) warn(warning string) {
	if warning != "" {
		fmt.Fprintln(a.stderr, "warning:", printable.Text(warning))
	}
}

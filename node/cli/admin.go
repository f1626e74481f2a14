package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/node/admin"
)

const (
	// adminTimeout is longer than a push can take.
	adminTimeout = 30 * time.Second
	// maxResponse is more than the list of all API keys needs.
	maxResponse = 64 << 20
)

// After these errors, nothing has changed.
var (
	errAddress = errors.New("must be host:port or a URL")
	errRefused = errors.New("responded with")
)

// adminClient calls the admin port of one member.
type adminClient struct {
	to    string // host:port, or the URL of a proxy
	token string
}

// call sends a request and decodes the response into result.
func (c adminClient) call(method, path string, body []byte, result any) error {
	ctx, cancel := context.WithTimeout(context.Background(), adminTimeout)
	defer cancel()
	base := strings.TrimSuffix(c.to, "/")
	if !strings.Contains(base, "://") {
		base = "http://" + base
	}
	req, err := http.NewRequestWithContext(ctx, method, base+path, bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("-to: %w, got %q", errAddress, c.to)
	}
	req.Header.Set("Authorization", "Bearer "+c.token)
	// After a redirect, such as that of a proxy to https, a POST would become a GET and seem to succeed.
	client := http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	resp, err := client.Do(req)
	if err != nil {
		return fmt.Errorf("cannot reach %s: %w", c.to, err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err == nil && resp.Header.Get("Content-Type") != "application/json" {
		return fmt.Errorf("%s %w %s: %s", c.to, errRefused, resp.Status, reasonIn(text))
	}
	if err == nil {
		err = json.Unmarshal(text, result)
	}
	if err != nil {
		return fmt.Errorf("cannot read the response, so the result is unknown; see /cluster: %w", err)
	}
	return nil
}

// reasonIn returns the errors in a response as one line.
func reasonIn(body []byte) string {
	var problem struct {
		Errors []struct{ Field, Error string }
	}
	if json.Unmarshal(body, &problem) != nil {
		return strings.TrimSpace(string(body))
	}
	var reasons []string
	for _, e := range problem.Errors {
		reasons = append(reasons, strings.TrimPrefix(e.Field+": "+e.Error, ": "))
	}
	return strings.Join(reasons, "; ")
}

// addKey adds an API key to the cluster. It prints nothing but the key, so that scripts can use it.
func (c adminClient) addKey(w io.Writer, request admin.KeyRequest) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	var added struct {
		admin.NewKey
		replicated.Receipt
	}
	if err := c.call(http.MethodPost, "/keys", body, &added); err != nil {
		return err
	}
	_, err = fmt.Fprintln(w, added.Key)
	return cmp.Or(err, checkDurable(added.Receipt))
}

func checkDurable(r replicated.Receipt) error {
	switch {
	case r.Durable:
		return nil
	case len(r.Unconfirmed) > 0:
		return fmt.Errorf("the change is in force, but not durable, and these members have not confirmed it: %s", strings.Join(r.Unconfirmed, ", "))
	}
	return errors.New("the change is in force, but not durable: it is lost if the nodes that have it restart")
}

func (c adminClient) deleteKey(w io.Writer, name string) error {
	var receipt replicated.Receipt
	if err := c.call(http.MethodDelete, "/keys/"+url.PathEscape(name), nil, &receipt); err != nil {
		return err
	}
	_, err := fmt.Fprintln(w, "deleted", name)
	if len(receipt.Unconfirmed) > 0 {
		fmt.Fprintln(w, "these members have not confirmed it, and may accept the key until they can be reached:", strings.Join(receipt.Unconfirmed, ", "))
	}
	return cmp.Or(err, checkDurable(receipt))
}

func (c adminClient) listKeys(w io.Writer) error {
	var keys []auth.ListedKey
	for after, isLast := "", false; !isLast; {
		var page admin.KeyPage
		if err := c.call(http.MethodGet, "/keys?after="+url.QueryEscape(after), nil, &page); err != nil {
			return err
		}
		keys, after, isLast = append(keys, page.Keys...), page.Next, page.Next == ""
	}
	orNever := func(t time.Time) string {
		if t.IsZero() {
			return "never"
		}
		return t.Format(time.RFC3339)
	}
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "NAME\tSOURCE\tLAST USED\tEXPIRES\tCLAIMS\tSCOPE")
	for _, k := range keys {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\t%s\n", k.Name, k.Source, orNever(k.LastUsedAt), orNever(k.ExpiresAt), cmp.Or(claimsFlag(k.Claims).String(), "-"), cmp.Or(k.Scope, "-"))
	}
	return table.Flush()
}

// claimsFlag collects the values of -claim.
type claimsFlag map[string]string

func (c claimsFlag) String() string {
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(c)) {
		pairs = append(pairs, name+"="+c[name])
	}
	return strings.Join(pairs, ",")
}

// Set implements [flag.Value].
func (c claimsFlag) Set(pair string) error {
	name, value, found := strings.Cut(pair, "=")
	if !found || name == "" {
		return errors.New("must be NAME=VALUE")
	}
	c[name] = value
	return nil
}

// parseExpiry parses the value of -expires.
func parseExpiry(text string) (time.Time, error) {
	if d, err := time.ParseDuration(text); err == nil {
		return time.Now().Add(d).Truncate(time.Second), nil
	}
	for _, layout := range []string{time.DateOnly, time.RFC3339} {
		if t, err := time.Parse(layout, text); err == nil {
			return t, nil
		}
	}
	return time.Time{}, errors.New("must be a duration such as 720h, a date such as 2030-01-31, or a time such as 2030-01-31T12:00:00Z")
}

package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/cli"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// searchPath is the route of config.yaml that has a quota for each plan.
const searchPath = "/api/search"

// customer is a simulated user of searchPath.
type customer struct {
	name, plan string
	searches   int
}

// sendCustomerTraffic lets a few customers search, so that the cluster page has usage to show. initech exceeds its
// quota. If the configuration is another one, which lacks the route, it stops after the first request.
func (d *demo) sendCustomerTraffic(ctx context.Context) error {
	customers := []customer{
		{name: "acme", plan: "pro", searches: 180},
		{name: "globex", plan: "enterprise", searches: 110},
		{name: "initech", plan: config.DefaultPlan, searches: 53},
		{name: "hooli", plan: config.DefaultPlan, searches: 21},
		{name: "umbrella", plan: config.DefaultPlan, searches: 6},
	}

	for _, c := range customers {
		unsigned := cli.Token{User: c.name, TTL: time.Hour, Claims: map[string]string{config.PlanClaim: c.plan}}
		token, err := unsigned.Sign(d.opts.config, d.environment(d.members[0]))
		if err != nil {
			return fmt.Errorf("cannot create a token: %w", err)
		}

		for range c.searches {
			status, err := d.get(ctx, "http://"+d.addrs.gateway+searchPath, token)
			if err != nil {
				return fmt.Errorf("cannot send a request for %s: %w", c.name, err)
			}
			if status != http.StatusOK && status != http.StatusTooManyRequests {
				return nil
			}
		}
	}
	return nil
}

// get sends one request with a token, and returns its status.
func (d *demo) get(ctx context.Context, url, token string) (status int, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, err
	}
	req.Header.Set("Authorization", "Bearer "+token)

	resp, err := d.client.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()

	_, err = io.Copy(io.Discard, resp.Body) // so that the connection can be reused
	return resp.StatusCode, err
}

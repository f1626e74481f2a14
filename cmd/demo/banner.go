package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/cli"
)

// tokenUser is the user of the token in the examples.
const tokenUser = "alice"

const commands = `Type here to break something:
  redis stop | redis start       the Redis that holds the limits
  kill 2     | start 2           a node
  fail users | heal users        an upstream; also public
  flood users                    overload it, until heal users
  slow users | heal users        one of its three backends; also redis
  status     | help | quit       or Ctrl-C`

// example is a shell command for the user to try.
type example struct {
	result string // what the user should see
	lines  []string
}

// printBanner prints the addresses and the commands to try, within 80 columns. Each command's expected result is on the
// line above it. A trailing # comment would be pasted with the command, and not every interactive shell accepts that.
func (d *demo) printBanner(out io.Writer) error {
	tokenPath, err := d.writeToken()
	if err != nil {
		return err
	}

	var text strings.Builder
	fmt.Fprintf(&text, "\n%s\n\n", d.style.Bold("A gateway cluster in one process"))
	d.printAddresses(&text)
	for _, e := range examples("http://"+d.addrs.gateway, "http://"+d.members[0].addrs.admin, tokenPath) {
		fmt.Fprintf(&text, "%s\n%s\n\n", d.style.Dim(e.result), strings.Join(e.lines, "\n"))
	}
	text.WriteString(commands + "\n\nWhat happens in the cluster:\n")

	d.outMu.Lock()
	defer d.outMu.Unlock()
	_, err = io.WriteString(out, text.String())
	return err
}

// examples returns the commands to try against the URLs of the gateway and of an admin port.
func examples(gateway, admin, tokenPath string) []example {
	return []example{
		{
			result: "200, a public route; X-Demo-Node is the node that responded",
			lines:  []string{"curl -i " + gateway + "/api/public/hello"},
		},
		{
			result: "401, a route that needs a token",
			lines:  []string{"curl -i " + gateway + "/api/users/42"},
		},
		{
			result: "200, with a token; cmd/demo/greet.go, a middleware, adds X-Greeting",
			lines: []string{
				"export TOKEN=$(cat " + tokenPath + ")",
				`curl -i -H "Authorization: Bearer $TOKEN" ` + gateway + "/api/users/42",
			},
		},
		{
			result: "the limits of the route and of your plan, and what is left of them",
			lines: []string{
				`curl -si -H "Authorization: Bearer $TOKEN" ` + gateway + `/api/users/42 \`,
				"  | grep -i ratelimit",
			},
		},
		{
			result: "what five customers have used; the cluster page shows it under Customers",
			lines: []string{
				`curl -H "Authorization: Bearer $ADMIN_TOKEN" \`,
				"  '" + admin + "/limits/searches/usage?format=csv'",
			},
		},
		{
			result: "200 and 429: 250 requests, then 200 a second, on all nodes together",
			lines: []string{
				"curl -s -o /dev/null -w '%{http_code}\\n' \\",
				"  '" + gateway + "/api/public/[1-1000]' | sort | uniq -c",
			},
		},
	}
}

// printAddresses prints the addresses of all parts.
func (d *demo) printAddresses(w io.Writer) {
	row := func(name, addr, what string) {
		fmt.Fprintf(w, "  %-10s %s  %s\n", name, d.style.Link(fmt.Sprintf("%-22s", addr)), what)
	}
	page := "/"
	if token, _ := d.env("ADMIN_TOKEN"); token != "" {
		page = "/login"
	}

	row("gateway", "http://"+d.addrs.gateway, "load balancer; Swagger UI at /docs")
	for _, m := range d.members {
		pageLink := d.style.Link("http://" + m.addrs.admin + page)
		row(fmt.Sprintf("node-%d", m.number), "http://"+m.addrs.data, "cluster page "+pageLink)
	}
	row("users", d.users.urls[0], "an upstream, the first of three backends")
	row("public", d.public.urls[0], "another")
	row("login", "http://"+d.addrs.login, "a login service, for /api/account")
	row("redis", d.addrs.redis, "shared by all nodes")
	row("config", d.opts.config, "changed: copied to "+filepath.Join(d.opts.dir, "node-N.yaml"))
	row("log", d.logName, "of all nodes")

	fmt.Fprintf(w, "\n%s\n\n", d.style.Bold("Paste into another terminal"))
}

// writeToken signs a JWT for the example commands, and writes it to a file, because it is too long to print in them.
func (d *demo) writeToken() (path string, err error) {
	token, err := cli.Token{User: tokenUser, TTL: 24 * time.Hour}.Sign(d.opts.config, d.environment(d.members[0]))
	if err != nil {
		return "", fmt.Errorf("cannot create a token: %w", err)
	}

	path = filepath.Join(d.opts.dir, "token")
	if err := os.WriteFile(path, []byte(token+"\n"), 0o600); err != nil {
		return "", fmt.Errorf("cannot write a token, choose another directory with -dir: %w", err)
	}
	return path, nil
}

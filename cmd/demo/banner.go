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
  status     | help | quit       or Ctrl-C`

// printBanner prints the addresses and commands to try, within 80 columns. The expected result is on a line above each
// command and not in a comment, because not every interactive shell accepts comments.
func (d *demo) printBanner(out io.Writer) error {
	token, err := d.writeToken()
	if err != nil {
		return err
	}
	var text strings.Builder
	fmt.Fprintf(&text, "\n%s\n\n", d.style.Bold("A gateway cluster in one process"))
	d.printAddresses(&text)
	gateway := "http://" + d.addrs.gateway
	for _, example := range [][]string{ // the result and the lines of the command
		{"200, a public route; X-Demo-Node is the node that responded", "curl -i " + gateway + "/api/public/hello"},
		{"401, a route that needs a token", "curl -i " + gateway + "/api/users/42"},
		{
			"200, with a token; cmd/demo/greet.go, a middleware, adds X-Greeting", "export TOKEN=$(cat " + token + ")",
			`curl -i -H "Authorization: Bearer $TOKEN" ` + gateway + "/api/users/42",
		},
		{
			"the limits of the route and of your plan, and what is left of them",
			`curl -si -H "Authorization: Bearer $TOKEN" ` + gateway + `/api/users/42 \`, "  | grep -i ratelimit",
		},
		{
			"200 and 429: 250 requests, then 200 a second, on all nodes together", "curl -s -o /dev/null -w '%{http_code}\\n' \\",
			"  '" + gateway + "/api/public/[1-1000]' | sort | uniq -c",
		},
	} {
		fmt.Fprintf(&text, "%s\n%s\n\n", d.style.Dim(example[0]), strings.Join(example[1:], "\n"))
	}
	text.WriteString(commands + "\n\nWhat happens in the cluster:\n")
	d.outMu.Lock()
	defer d.outMu.Unlock()
	_, err = io.WriteString(out, text.String())
	return err
}

// printAddresses prints the addresses of all parts.
func (d *demo) printAddresses(w io.Writer) {
	row := func(name, addr, what string) {
		fmt.Fprintf(w, "  %-10s %s  %s\n", name, d.style.Link(fmt.Sprintf("%-22s", addr)), what)
	}
	row("gateway", "http://"+d.addrs.gateway, "load balancer; Swagger UI at /docs")
	page := "/"
	if token, _ := d.env("ADMIN_TOKEN"); token != "" {
		page = "/login"
	}
	for _, m := range d.members {
		row(fmt.Sprintf("node-%d", m.number), "http://"+m.addrs.data, "cluster page "+d.style.Link("http://"+m.addrs.admin+page))
	}
	row("users", d.users.url, "an upstream")
	row("public", d.public.url, "another")
	row("login", "http://"+d.addrs.login, "a login service, for /api/account")
	row("redis", d.addrs.redis, "shared by all nodes")
	row("config", d.opts.config, "changed: copied to "+filepath.Join(d.opts.dir, "node-N.yaml"))
	row("log", d.logName, "of all nodes")
	fmt.Fprintf(w, "\n%s\n\n", d.style.Bold("Paste into another terminal"))
}

// writeToken writes a token to a file, because it is too long for the examples.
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

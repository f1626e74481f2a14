package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/go-api-gateway-pro/gateway/node"
)

// runCommands executes each line of in as a command, until ctx is canceled or the user types quit. It does not return
// at EOF, so that the demo also runs without a terminal.
func (d *demo) runCommands(ctx context.Context, in io.Reader) {
	defer d.printf("stopping")

	lines := readLines(ctx, in)
	for {
		select {
		case <-ctx.Done():
			return
		case line, isOpen := <-lines:
			words := strings.Fields(line)
			switch {
			case !isOpen:
				lines = nil // from now on, only wait for ctx
			case len(words) == 0:
				// Ignore an empty line.
			case words[0] == "quit", words[0] == "exit":
				return
			default:
				result, err := d.execute(ctx, words)
				if err != nil {
					result = err.Error()
				}
				d.printf("%s", result)
			}
		}
	}
}

// readLines returns the lines of in. Its goroutine may outlive ctx, because reading from a terminal cannot be
// interrupted.
func readLines(ctx context.Context, in io.Reader) <-chan string {
	lines := make(chan string)
	go func() {
		defer close(lines)

		scanner := bufio.NewScanner(in)
		for scanner.Scan() {
			select {
			case lines <- scanner.Text():
			case <-ctx.Done():
				return
			}
		}
	}()
	return lines
}

// execute runs one typed command, such as "kill 2", and returns the message to print.
func (d *demo) execute(ctx context.Context, words []string) (string, error) {
	object := strings.Join(words[1:], " ")
	switch words[0] {
	case "redis":
		return d.switchRedis(object)
	case "kill":
		return d.kill(object)
	case "start":
		return d.restartNode(ctx, object)
	case "fail":
		return d.setFailing(object, true)
	case "slow":
		return d.slowDown(object)
	case "heal":
		return d.heal(object)
	case "flood":
		return d.flood(ctx, object)
	case "status":
		return d.status(ctx), nil
	case "help":
		return commands, nil
	}
	return "", fmt.Errorf("unknown command %q; help lists all", strings.Join(words, " "))
}

func (d *demo) switchRedis(to string) (string, error) {
	switch to {
	case "stop":
		return "redis is stopped; the nodes notice with the next requests", d.redis.stop()
	case "start":
		return "redis is running again on " + d.redis.addr, d.redis.start()
	}
	return "", fmt.Errorf("redis: must be stop or start, got %q", to)
}

// member returns the node whose number the user has typed.
func (d *demo) member(text string) (*member, error) {
	number, err := strconv.Atoi(text)
	if err != nil || number < 1 || number > len(d.members) {
		return nil, fmt.Errorf("node: must be from 1 to %d, got %q", len(d.members), text)
	}
	return d.members[number-1], nil
}

func (d *demo) kill(object string) (string, error) {
	m, err := d.member(object)
	if err != nil {
		return "", err
	}

	err = m.stop(node.ErrCrash)
	return fmt.Sprintf("node-%d was killed: the load balancer skips it, %d left", m.number, len(d.running())), err
}

func (d *demo) restartNode(ctx context.Context, object string) (string, error) {
	m, err := d.member(object)
	if err != nil {
		return "", err
	}

	if err := d.startNode(m); err != nil {
		return "", err
	}
	err = d.waitForCluster(ctx)

	return fmt.Sprintf("node-%d is running again on http://%s, the cluster has %d nodes",
		m.number, m.addrs.data, len(d.running())), err
}

// slowDown delays Redis, or one backend of the upstream "users".
func (d *demo) slowDown(name string) (string, error) {
	switch name {
	case "redis":
		d.redis.isSlow.Store(true)
		return fmt.Sprintf("redis takes %v: after about 20 s, the nodes report it", redisDelay), nil
	case d.users.name:
		d.users.isSlow.Store(true)
		return fmt.Sprintf("a backend of /api/teams takes %v: after about 35 s, the nodes avoid it", backendDelay), nil
	}
	return "", fmt.Errorf("slow: must be redis or users, got %q", name)
}

// heal ends what the commands slow, fail and flood have done to Redis or an upstream.
func (d *demo) heal(name string) (string, error) {
	if name == "redis" {
		d.redis.isSlow.Store(false)
		return "redis is no longer slow", nil
	}
	return d.setFailing(name, false)
}

// setFailing makes the named upstream respond with 503, or work again. In both cases, it also stops the load that the
// flood command sends to that upstream.
func (d *demo) setFailing(name string, failing bool) (string, error) {
	if name == d.users.name {
		d.stopFlood()
	}

	for _, u := range []*upstream{d.users, d.public} {
		if u.name != name {
			continue
		}
		if failing {
			const effect = "after five seconds, a few requests open its breaker"
			return "upstream " + name + " responds with 503: " + effect, u.fail()
		}
		const effect = "after about five seconds, the next request closes an open breaker"
		return "upstream " + name + " works again: " + effect, u.heal()
	}
	return "", fmt.Errorf("upstream: must be users or public, got %q", name)
}

package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

const pollInterval = 200 * time.Millisecond

// printEvents starts a goroutine that prints the events of the cluster page, one line each, until ctx is canceled. The
// goroutine also copies the configuration file to the nodes whenever it changes.
func (d *demo) printEvents(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	d.onClose(func() {
		cancel()
		<-done
	})

	printer := eventPrinter{demo: d, last: time.Now(), printed: map[string]printedEvent{}}
	go func() {
		defer close(done)
		for deadline.Sleep(ctx, pollInterval) {
			if err := d.files.copyToNodes(len(d.addrs.nodes)); err != nil {
				d.printf("%s %v", d.style.Bad("config"), err)
			}
			printer.poll(ctx)
		}
	}()
}

// eventPrinter prints the cluster's events as they appear. It polls the running node with the lowest number for them.
type eventPrinter struct {
	demo    *demo
	last    time.Time // time of the newest printed event
	printed map[string]printedEvent
}

// printedEvent records when a line was last printed, and which node reported it, to detect duplicates.
type printedEvent struct {
	at   time.Time
	node int
}

// repeatAfter is how long a printed line is suppressed if another node reports it too. This happens when the node that
// the demo reads from is stopped: the next node reports the same recent events.
const repeatAfter = 3 * time.Second

// poll prints the events that are new since the last call, oldest first.
func (p *eventPrinter) poll(ctx context.Context) {
	running := p.demo.running()
	if len(running) == 0 {
		return
	}
	view, err := p.demo.fetchView(ctx, running[0])
	if err != nil {
		return // the node is starting or stopping
	}

	// Compare with the value of p.last from before the loop. Several new events can have the same time, and all but the
	// first would be skipped otherwise.
	last := p.last
	for _, e := range slices.Backward(view.Events) {
		if e.At.After(last) {
			p.last = e.At
			p.print(e, running[0].number)
		}
	}
}

// print prints an event that the given node has reported, unless another node has just reported the same event.
func (p *eventPrinter) print(e status.Event, node int) {
	line := p.demo.nameUpstreams(e.Subject + ": " + e.Text)
	before := p.printed[line]
	if node != before.node && e.At.Sub(before.at) < repeatAfter {
		return
	}
	p.printed[line] = printedEvent{at: e.At, node: node}

	kind := fmt.Sprintf("%-8s", e.Kind)
	switch e.Severity {
	case "ok":
		kind = p.demo.style.Good(kind)
	case "error":
		kind = p.demo.style.Bad(kind)
	default:
		kind = p.demo.style.Warn(kind)
	}
	p.demo.printf("%s %s", kind, line)

	if e.Kind == "config" && strings.Contains(e.Text, "rejected") {
		p.demo.printConfigErrors()
	}
}

// nameUpstreams replaces the addresses of backends with the names of their upstreams.
func (d *demo) nameUpstreams(text string) string {
	for _, u := range []*upstream{d.users, d.public} {
		for i, url := range u.urls {
			name := "upstream " + u.name
			if len(u.urls) > 1 {
				name += fmt.Sprint(", backend ", i+1)
			}
			text = strings.ReplaceAll(text, strings.TrimPrefix(url, "http://"), name)
		}
	}
	return text
}

// printConfigErrors prints the first error of the first node whose configuration file is invalid.
func (d *demo) printConfigErrors() {
	for _, m := range d.members {
		if _, err := config.Load(d.files.path(m.number), d.environment(m)); err != nil {
			d.printf("%s", check.Flatten(err)[0])
			return
		}
	}
}

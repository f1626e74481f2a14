package cli

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/internal/term"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/middleware"
)

// checkFile checks a configuration file as a starting node does. The error joins every problem found.
func checkFile(w io.Writer, path string, known middleware.Handlers) error {
	cfg, err := config.Load(path, nil)
	if err == nil {
		err = cfg.CheckMiddleware(known.Names())
	}
	if err != nil {
		return err
	}
	text := fmt.Sprintf("%s is valid: %s\n", path, pluralize(len(cfg.Routes), "route"))
	for _, warning := range cfg.Warnings() {
		text += "warning: " + warning + "\n"
	}
	_, err = io.WriteString(w, text)
	return err
}

// checkHealth sends a request to the node that runs this configuration file on this machine. Any response means that the node works,
// because /health can belong to an application.
func checkHealth(path string) error {
	server, err := config.LoadServer(path)
	if err != nil {
		return err
	}
	host := server.Host
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		host = "127.0.0.1"
	}
	client, scheme := http.Client{Timeout: 3 * time.Second}, "http://"
	if server.TLS.IsEnabled() {
		scheme = "https://"
		// The request stays on this machine, and no certificate is for its address.
		client.Transport = &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	}
	resp, err := client.Get(scheme + net.JoinHostPort(host, strconv.Itoa(server.Port)) + "/health")
	if err != nil {
		return fmt.Errorf("cannot reach the node: %w", err)
	}
	return resp.Body.Close()
}

// printErrors prints the errors joined in err as compilers do: the position in the file, the message, and the line with
// a caret below the position. Secrets in the line are replaced.
func printErrors(w io.Writer, path string, err error, style term.Style) {
	errs := strictyaml.SplitErrors(err)
	slices.SortStableFunc(errs, comparePositions)
	for _, e := range errs {
		printError(w, path, e, style)
	}
	if len(errs) > 1 {
		fmt.Fprintln(w, style.Bold(pluralize(len(errs), "error")))
	}
}

// comparePositions puts errors without a position first.
func comparePositions(a, b error) int {
	position := func(err error) (line, column int) {
		if p, ok := errors.AsType[*strictyaml.Problem](err); ok {
			return p.Line, p.Column
		}
		return 0, 0
	}
	lineA, columnA := position(a)
	lineB, columnB := position(b)
	return cmp.Or(lineA-lineB, columnA-columnB)
}

func printError(w io.Writer, path string, err error, style term.Style) {
	p, ok := errors.AsType[*strictyaml.Problem](err)
	if !ok || p.Line == 0 {
		fmt.Fprintln(w, style.Bad("error: ")+err.Error())
		return
	}
	column := max(p.Column, 1)
	fmt.Fprintln(w, style.Bold(fmt.Sprintf("%s:%d:%d: ", path, p.Line, column))+style.Bad("error: ")+p.Message())
	source := sanitize(p.Source)
	indent := min(column-1, utf8.RuneCountInString(source))
	fmt.Fprintln(w, style.Dim(fmt.Sprintf("%5d | ", p.Line))+source)
	fmt.Fprintln(w, style.Dim("      | ")+strings.Repeat(" ", indent)+style.Good("^"))
}

// sanitize replaces control characters, which could change the terminal. A tab becomes one space, so that the caret is below
// the right character.
func sanitize(line string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == '\t':
			return ' '
		case r < ' ' || 0x7f <= r && r < 0xa0:
			return '�'
		}
		return r
	}, line)
}

func pluralize(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

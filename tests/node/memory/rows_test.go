//go:build !race

package memory

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/url"
	"slices"
	"strings"

	"golang.org/x/net/http2"
)

// rows returns all ways to misbehave that TestOneAddressHoldsLittleMemory tries.
func rows() []row {
	return slices.Concat(reuseRows(), budgetRows(), jsonRows(), responseHeaderRows(), connectionRows())
}

const (
	urlEncoded = "application/x-www-form-urlencoded"
	longField  = 9000 // bytes; with 190 short fields, it fits into the header limit of both protocols
)

// moving returns one request for each position of a long field. The positions descend, so that no request reveals what
// the earlier ones have left behind it.
func moving(positions int, at func(position int) request) (history []request) {
	for position := positions; position > 0; position-- {
		history = append(history, at(position))
	}
	return history
}

// fieldAt returns header fields, of which the one at a position is long.
func fieldAt(position int) []string {
	return append(slices.Repeat([]string{"a", "1"}, position), "long", long(longField))
}

// pairAt returns cookies or parameters, of which the one at a position is long.
func pairAt(position int, separator string) string {
	return strings.Repeat("a=1"+separator, position) + "long=" + long(longField)
}

// reuseRows make something grow that the node reuses, and then keep it in use.
func reuseRows() []row {
	// Fifty positions exceed what a client may hold, and all of them are enough to kill a container.
	const some = 50
	all := some
	if *inContainer {
		all = 190
	}

	unmatched := request{target: "/nowhere"}
	download := request{target: "/plain/", reply: reply{Body: 1 << 20}}
	movingIn := func(in place, body int) []request {
		return moving(some, func(i int) request {
			return request{target: "/plain/", reply: reply{Body: body, Short: i, Long: longField, In: in}}
		})
	}
	onAdminPort := func(name string, at func(int) request) row {
		return row{
			name:      name + " on the admin port",
			protocols: []protocol{h1},
			connect:   (*node).connectToAdmin,
			history:   moving(all, at),
			last:      unmatched,
			stalls:    inHeader,
			status:    401,
		}
	}

	return []row{
		{
			name:    "moving header",
			history: moving(all, func(i int) request { return request{target: "/nowhere", fields: fieldAt(i)} }),
			last:    unmatched,
			stalls:  inHeader,
			status:  404,
		},
		{
			name: "moving header that is forwarded",
			history: moving(some, func(i int) request {
				return request{target: "/plain/", fields: append(fieldAt(i), "cookie", "a=1")}
			}),
			last:   request{target: "/plain/", reply: reply{Hangs: true}},
			stalls: inResponse,
		},
		{name: "moving response header", history: movingIn(inFields, 0), last: unmatched, stalls: inHeader},
		{
			name:      "moving response cookie",
			protocols: []protocol{h1},
			history:   movingIn(inCookies, 0),
			last:      unmatched,
			stalls:    inHeader,
		},
		{
			name:      "moving header that is removed",
			protocols: []protocol{h1},
			history:   movingIn(inRemovedFields, 0),
			last:      unmatched,
			stalls:    inHeader,
		},
		{
			name:      "moving response trailer",
			protocols: []protocol{h2},
			history:   movingIn(inTrailers, 20_000),
			last:      download,
			stalls:    inResponse,
		},
		{
			name:      "moving early hint",
			protocols: []protocol{h1},
			last: request{
				target: "/plain/",
				reply:  reply{Short: 50, Long: longField, In: inEarlyHints, Hangs: true},
			},
			stalls: inResponse,
		},
		onAdminPort("moving header", func(i int) request { return request{target: "/cluster", fields: fieldAt(i)} }),
		onAdminPort("moving cookie", func(i int) request {
			return request{target: "/cluster", fields: []string{"cookie", pairAt(i, "; ")}}
		}),
		{name: "moving header without its body on the admin port", protocols: []protocol{h1}, attack: abandonChunked},
		{name: "many lines on the admin port", protocols: []protocol{h1}, attack: sendLinesWithoutBody},
		{
			name:      "long span attributes",
			protocols: []protocol{h1},
			sections:  `otel: {endpoint: "$UPSTREAM", sample_ratio: 1}`,
			history: slices.Repeat([]request{
				{target: "/plain/", fields: []string{"user-agent", long(15_000)}},
				{target: "/plain/" + long(15_000)},
				{target: "/plain/", fields: []string{
					"traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
					"tracestate", "a=1" + strings.Repeat(",", 15_000),
				}},
			}, 8),
			last:   unmatched,
			stalls: inHeader,
		},
	}
}

// abandonChunked moves a long field through requests that end before their body, so that no handler runs.
func abandonChunked(n *node) error {
	const start = "POST /login HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n"

	for position := range 20 {
		conn, err := n.dial(n.admin)
		if err != nil {
			return err
		}

		fmt.Fprint(conn, start, strings.Repeat("a:1\r\n", position), "long:", long(19_000), "\r\n\r\n")
		_ = conn.(*net.TCPConn).CloseWrite()
		_, _ = io.Copy(io.Discard, conn)
		_ = conn.Close()
	}
	return sendTo(n, n.admin, []byte(start))
}

// sendLinesWithoutBody sends all lines at once, so that the node first sees them in a complete header.
func sendLinesWithoutBody(n *node) error {
	conn, err := n.dial(n.admin)
	if err != nil {
		return err
	}

	push(conn, []byte("POST /login HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n"))
	push(conn, []byte(strings.Repeat("a:\r\n", 5000)+"\r\n"))
	return nil
}

// post returns a POST request that asks the upstream for the reply r.
func post(target, contentType, body string, r reply) request {
	return request{
		method: "POST",
		target: target,
		fields: []string{"content-type", contentType},
		body:   []byte(body),
		reply:  r,
	}
}

// multipartForm returns a form with files that each have further header lines.
func multipartForm(target string, files, lines int, r reply) request {
	part := "--b\nContent-Disposition:form-data;name=a;filename=a\n"
	for i := range lines {
		part += fmt.Sprintf("%x:\n", i)
	}
	return post(target, "multipart/form-data; boundary=b", strings.Repeat(part+"\n\n", files)+"--b--\n", r)
}

// budgetRows make the node buffer or parse something, and then do not read the response.
func budgetRows() []row {
	// Even twice, as a middleware needs it, such a body fits into the client's share of max_buffered_bytes.
	size := 900_000
	if *inContainer {
		size = 2_000_000
	}
	upload := func(target string) request {
		return request{method: "PUT", target: target, body: filler[:size], reply: reply{Body: 60_000}}
	}
	download := reply{Body: size}
	unread := func(name string, r request) row {
		return row{name: name, last: r, stalls: inResponse, extra: forBodies + forDownloads}
	}
	parsed := func(name string, r request) row {
		r.reply.Hangs = true
		return row{name: name, last: r, stalls: inResponse, extra: forBodies}
	}

	return []row{
		unread("upload with retry", upload("/retry/")),
		unread("upload with buffer_requests", upload("/buffer/")),
		{
			name:      "unfinished chunked upload",
			protocols: []protocol{h1},
			attack:    func(n *node) error { return sendChunk(n, filler[:size]) },
			extra:     forBodies,
		},
		unread("upload that a middleware returns", upload("/echo/")),
		unread("response that a middleware has read", request{target: "/etag/", reply: download}),
		unread("response that a middleware waits for",
			request{target: "/etag/", reply: reply{Body: 900_000, Hangs: true}}),
		{
			name:   "long path behind a middleware",
			last:   request{target: "/etag/" + strings.Repeat("!", 15_000), reply: reply{Hangs: true}},
			stalls: inResponse,
		},
		parsed("many parameters", request{target: "/form/?" + strings.Repeat("a&", 7500)}),
		parsed("many fields",
			post("/form/?"+strings.Repeat("a&", 1000), urlEncoded, strings.Repeat("a&", 4000), reply{})),
		parsed("many parts", multipartForm("/form/", 990, 0, reply{})),
		parsed("many lines in a part", multipartForm("/form/", 1, 9000, reply{})),
	}
}

// jsonRows make the node read the fields of a body. Its decoders are reused, and must keep nothing of what they read.
func jsonRows() []row {
	const size = 900_000
	prompt := func(body string, r reply) request { return post("/json/", "application/json", body, r) }
	longString := `"\u0061` + long(size) + `"`
	afterwards := func(name, body string, status int) row {
		return row{
			name:    name,
			history: []request{prompt(body, reply{})},
			last:    request{target: "/nowhere"},
			stalls:  inHeader,
			status:  status,
		}
	}

	return []row{
		{
			name:   "JSON body that waits for its response",
			last:   prompt(`{"model": "small", "prompt": "`+long(size)+`"}`, reply{Hangs: true}),
			stalls: inResponse,
			extra:  forBodies,
		},
		afterwards("after a long JSON text", `{"model": "small", "prompt": `+longString+`}`, 200),
		afterwards("after a JSON error behind a long name", `{`+longString+`: {"a": ?}}`, 400),
		afterwards("after deeply nested JSON", `{"a": `+strings.Repeat("[", size), 400),
	}
}

// sendChunk begins an upload of unknown length, which the node buffers on every route, and never ends it.
func sendChunk(n *node, data []byte) error {
	conn, err := n.dial(n.addr)
	if err != nil {
		return err
	}

	const start = "POST /plain/ HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
	push(conn, fmt.Appendf(nil, "%s%x\r\n", start, len(data)), data)
	return nil
}

// responseHeaderRows ask for large response headers, as an upstream sends them if it repeats parts of a request. A
// response header may have 256 KiB and 1,000 fields, and trailers over HTTP/2 64 KiB.
func responseHeaderRows() []row {
	huge := request{target: "/plain/", reply: reply{Long: 250_000, Body: 1}}

	// The response breaks off, so this row cannot check its request first.
	hugeTrailer := row{
		last:   request{target: "/h2c/", reply: reply{Long: 250_000, In: inTrailers, Body: 40_000}},
		stalls: inResponse,
	}

	return []row{
		{
			name:      "huge early hints",
			protocols: []protocol{h1},
			last: request{
				target: "/plain/",
				fields: []string{"sec-fetch-mode", "navigate"},
				reply:  reply{Short: 5, Long: 200_000, In: inEarlyHints, Hangs: true},
			},
			stalls: inResponse,
		},
		{name: "huge trailer", protocols: []protocol{h2}, attack: hugeTrailer.run},
		{
			name:      "large header behind a middleware",
			protocols: []protocol{h1},
			last:      request{target: "/form/", reply: reply{Long: 40_000, Events: true}},
			stalls:    inResponse,
		},
		{name: "huge response header", last: huge, stalls: withFullTCP, extra: forBodies},
		{
			name:   "many response headers",
			last:   request{target: "/plain/", reply: reply{Short: 990, Body: 1 << 20}},
			stalls: inResponse,
			extra:  forBodies,
		},
		{
			name:   "too many response headers",
			last:   request{target: "/plain/", reply: reply{Short: 4000, Body: 1 << 20}},
			stalls: inResponse,
			status: 502,
		},
		{
			name:      "large header of a download",
			protocols: []protocol{h2},
			last:      request{target: "/plain/", reply: reply{Long: 17_000, Body: 1 << 20}},
			stalls:    inResponse,
		},
		{name: "after a huge response header", history: []request{huge}, last: huge, stalls: inHeader},
	}
}

// connectionRows hold memory without any request. A client may send 16 KiB in a TLS handshake, and afterwards 32 KiB
// without application data. A binder takes two bytes.
func connectionRows() []row {
	overTLS := func(name string, attack func(*node) error) row {
		return row{name: name, protocols: []protocol{h1TLS}, attack: attack}
	}
	send := func(name string, data ...[]byte) row {
		return overTLS(name, func(n *node) error { return sendTo(n, n.addr, slices.Concat(data...)) })
	}
	hugeHello := clientHello(tls.VersionTLS13, protocolNames(32_000))

	// This one takes a little more than a node assumes. A lower limit would refuse long chains of client certificates.
	worstHello := send("ClientHello just below the limit", clientHello(tls.VersionTLS13, binders(8100)))
	worstHello.extra = fewClients * 48 << 10

	return []row{
		{name: "unread PINGs", protocols: []protocol{h2, h2TLS}, attack: sendPings},
		{name: "unfinished header with many lines", protocols: []protocol{h1}, attack: func(n *node) error {
			return sendTo(n, n.addr, []byte("GET / HTTP/1.1\r\n"+strings.Repeat("a:\n", 5400)))
		}},
		{name: "unfinished trailers on the admin port", protocols: []protocol{h1}, attack: func(n *node) error {
			const start = "POST /login HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n"
			return sendTo(n, n.admin, []byte(start+strings.Repeat("a:\n", 6700)))
		}},
		overTLS("long ClientHello on the gossip port", func(n *node) error {
			return sendTo(n, n.gossip, clientHello(tls.VersionTLS13, binders(8100)))
		}),
		send("huge ClientHello", hugeHello),
		worstHello,
		send("unfinished Certificate", clientHello(tls.VersionTLS12, nil), records(unfinishedCertificate(260_000))),
		overTLS("Certificate after the handshake", func(n *node) error {
			return sendAfterHandshake(n, unfinishedCertificate(260_000))
		}),
		overTLS("Certificate just below the limit", func(n *node) error {
			return sendAfterHandshake(n, unfinishedCertificate(32_000))
		}),
		overTLS("valid chain with a forged addition", sendForgedAddition),
		overTLS("huge ClientHello on the gossip port", func(n *node) error { return sendTo(n, n.gossip, hugeHello) }),
	}
}

// sendTo sends data on a new connection, which stays open.
func sendTo(n *node, addr string, data []byte) error {
	conn, err := n.dial(addr)
	if err == nil {
		push(conn, data)
	}
	return err
}

// sendPings asks for 1 MB of answers.
func sendPings(n *node) error {
	c, err := n.connect()
	if err != nil {
		return err
	}

	var ping bytes.Buffer
	_ = http2.NewFramer(&ping, nil).WritePing(false, [8]byte{}) // writes to memory
	push(c.(*http2Client).conn, bytes.Repeat(ping.Bytes(), 60_000))
	return nil
}

// sendForgedAddition presents a valid client certificate, and one more that nobody has issued. That one has 5,000 URIs,
// and a chain may have 100.
func sendForgedAddition(n *node) error {
	forged := certificateTemplate("forged")
	forged.URIs = slices.Repeat([]*url.URL{{}}, 5000)
	chain := clientChain(1, rootKey)
	chain.Certificate = append(chain.Certificate, sign(forged, rootKey, forged, rootKey).Raw)

	conn, err := n.dial(n.addr)
	if err != nil {
		return err
	}
	return tls.Client(conn, &tls.Config{InsecureSkipVerify: true, GetClientCertificate: present(chain)}).Handshake()
}

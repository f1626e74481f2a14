package framing

import "strings"

// verdict says what a gateway must do with a request.
type verdict string

const (
	valid       verdict = "valid"        // serve it
	tolerable   verdict = "tolerable"    // serve it as it was meant, or refuse it and close the connection
	invalid     verdict = "invalid"      // refuse it, and close the connection
	invalidBody verdict = "invalid body" // like invalid, but a route that reads no body gives its usual response
	incomplete  verdict = "incomplete"   // it does not end, or not within the limits; a response is optional
)

// oddity is the unusual part of a request.
type oddity struct {
	text    string
	verdict verdict
}

// oddStarts replace the request line and the Host header.
var oddStarts = []oddity{
	{"\r\n{method} {target} {version}\r\nHost: a\r\n", valid},
	{"\r\n\r\n\r\n{method} {target} {version}\r\nHost: a\r\n", tolerable},
	{"\n{method} {target} {version}\r\nHost: a\r\n", tolerable},
	{"\r{method} {target} {version}\r\nHost: a\r\n", invalid},
	{"\r\r\n{method} {target} {version}\r\nHost: a\r\n", invalid},
	{" {method} {target} {version}\r\nHost: a\r\n", invalid},
	{strings.Repeat("\r\n", maxHeaderBytes) + "{method} {target} {version}\r\nHost: a\r\n", incomplete},
	{"{method} {target} {version}\nHost: a\r\n", tolerable},
	{"{method} {target} {version} \r\nHost: a\r\n", invalid},
	{"{method} {target} {version}\r\r\nHost: a\r\n", invalid},
	{"{method}  {target} {version}\r\nHost: a\r\n", invalid},
	{"{method}\t{target}\t{version}\r\nHost: a\r\n", invalid},
	{"get {target} {version}\r\nHost: a\r\n", invalid},
	{"G(T {target} {version}\r\nHost: a\r\n", invalid},
	{"\x16\x03\x01\x02\x00\x01\r\n", invalid},

	{"{method} {target}\r\nHost: a\r\n", invalid},
	{"{method} {target} http/1.1\r\nHost: a\r\n", invalid},
	{"{method} {target} HTTP/1.2\r\nHost: a\r\n", invalid},
	{"{method} {target} HTTP/2.0\r\nHost: a\r\n", invalid},
	{"{method} {target} HTTP/0.9\r\nHost: a\r\n", invalid},
	{"{method} {target} HTTP/1.10\r\nHost: a\r\n", invalid},

	{"{method} {target}#fragment {version}\r\nHost: a\r\n", tolerable},
	{"{method} {target} x {version}\r\nHost: a\r\n", invalid},
	{"{method} {target}\x00 {version}\r\nHost: a\r\n", invalid},
	{"{method} {target}\x7f {version}\r\nHost: a\r\n", invalid},
	{"{method} {target}" + strings.Repeat("x", maxHeaderBytes) + " {version}\r\nHost: a\r\n", invalid},
	{"{method} x{target} {version}\r\nHost: a\r\n", invalid},
	{"GET * {version}\r\nHost: a\r\n", invalid},
	{"CONNECT a:443 {version}\r\nHost: a:443\r\n", invalid},

	{"{method} http://a{target} {version}\r\nHost: a\r\n", valid},
	{"{method} HTTP://A{target} {version}\r\nHost: a\r\n", valid},
	{"{method} http://a{target} {version}\r\nHost: A\r\n", valid},
	{"{method} https://a:8443{target} {version}\r\nHost: a:8443\r\n", valid},
	{"{method} http://[::1]:80{target} {version}\r\nHost: [::1]:80\r\n", valid},
	{"{method} ftp://a{target} {version}\r\nHost: a\r\n", tolerable},
	{"{method} http://a:80{target} {version}\r\nHost: a\r\n", tolerable},
	{"{method} http://b{target} {version}\r\nHost: a\r\n", invalid},
	{"{method} http://u:p@a{target} {version}\r\nHost: a\r\n", invalid},
	{"{method} http://{target} {version}\r\nHost: a\r\n", invalid},
	{"{method} http://{target} HTTP/1.0\r\n", invalid},
	{"{method} http://a{target} {version}\r\n", invalid},

	{"{method} {target} {version}\r\nhOsT:A.Example:8080 \r\n", valid},
	{"{method} {target} {version}\r\nHost: [::1]\r\n", valid},
	{"{method} {target} {version}\r\nHost:\r\n", tolerable},
	{"{method} {target} {version}\r\nHost: a%41\r\n", tolerable},
	{"{method} {target} HTTP/1.1\r\n", invalid},
	{"{method} {target} {version}\r\nHost: a\r\nHost: a\r\n", invalid},
	{"{method} {target} {version}\r\n Host: a\r\n", invalid},
	{"{method} {target} {version}\r\nHost: a b\r\n", invalid},
	{"{method} {target} {version}\r\nHost: u@a\r\n", invalid},
	{"{method} {target} {version}\r\nHost: a:port\r\n", invalid},
	{"{method} {target} {version}\r\nHost: [::1\r\n", invalid},
	{"{method} {target} {version}\r\nHost: a%zz\r\n", invalid},
}

// oddLines are added to the header.
var oddLines = []oddity{
	{"X-A:\r\n", valid},
	{"X-A:\t b \t\r\n", valid},
	{"X-A: b\r\nx-a: c\r\n", valid},
	{"X-A: \xe4\xff\r\n", valid},
	{"X-A: " + strings.Repeat("x", maxHeaderBytes-500) + "\r\n", valid},
	{strings.Repeat("A: b\r\n", 190), valid},
	{"Cookie: a=b\r\nCookie: c=d\r\n", valid},
	{"Content-Type: multipart/form-data; boundary=b\r\n", valid},
	{"Content-Type: application/x-www-form-urlencoded\r\n", valid},
	{"Content-Encoding: gzip\r\n", valid},
	{"Connection: X-A\r\nX-A: b\r\n", valid},
	{"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: x\r\n", valid},
	{"Upgrade: websocket\r\n", valid},
	{"TE: trailers\r\n", valid},
	{"Content_Length: 3\r\nTransfer_Encoding: chunked\r\n", valid},
	{"Expect: something\r\n", tolerable},

	{strings.Repeat("A: b\r\n", 196), tolerable}, // with the other lines, just below or above the limit of 200
	{strings.Repeat("A: b\r\n", 201), invalid},
	{"X-A: " + strings.Repeat("x", maxHeaderBytes) + "\r\n", invalid},
	{"Cookie: " + strings.Repeat("a=b;", 401) + "\r\n", invalid},
	{"X-A: b\n", invalid},
	{"X-A: b\r\r\n", invalid},
	{"X-A: b\r\n c\r\n", invalid},
	{"X-A: b\r\n \r\n", invalid},
	{"X-A: b\rc\r\n", invalid},
	{"X-A: b\x00c\r\n", invalid},
	{"X-A : b\r\n", invalid},
	{"X A: b\r\n", invalid},
	{": b\r\n", invalid},
	{"X-A\r\n", invalid},
	{"\n", invalid},
	{"Trailer: X-A\r\n", invalid},
	{"Content-Type: a/b\r\nContent-Type: c/d\r\n", invalid},
}

// oddLengths are the end of an HTTP/1.1 header, and the body "hello".
var oddLengths = []oddity{
	{"content-length:5\r\n\r\nhello", valid},
	{"Content-Length: \t5 \r\n\r\nhello", valid},
	{"Content-Length: 005\r\n\r\nhello", valid},
	{"Content-Length: 0000000000000000000000005\r\n\r\nhello", tolerable},
	{"Content-Length: 5\r\n\nhello", invalid},
	{"Content-Length: +5\r\n\r\nhello", invalid},
	{"Content-Length: -1\r\n\r\n5\r\nhello\r\n0\r\n\r\n", invalid},
	{"Content-Length: 0x5\r\n\r\nhello", invalid},
	{"Content-Length: 5, 5\r\n\r\nhello", invalid},
	{"Content-Length:\r\n\r\nhello", invalid},
	{"Content-Length:\r\n 5\r\n\r\nhello", invalid},
	{"Content-Length : 5\r\n\r\nhello", invalid},
	{"Content-Length: 5\r\nContent-Length: 5\r\n\r\nhello", invalid},
	{"Content-Length: 0\r\nContent-Length: 5\r\n\r\nhello", invalid},
	{"Content-Length: 18446744073709551621\r\n\r\nhello", invalid}, // 2^64 + 5
	{"Content-Length: 4294967301\r\n\r\nhello", incomplete},        // 2^32 + 5
	{"Content-Length: 9223372036854775807\r\n\r\nhello", incomplete},

	{"transfer-encoding:\tCHUNKED \r\n\r\n5\r\nhello\r\n0\r\n\r\n", valid},
	{"Transfer-Encoding: identity\r\n\r\n", invalid},
	{"Transfer-Encoding:\r\n\r\n", invalid},
	{"Transfer-Encoding: gzip, chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n", invalid},
	{"Transfer-Encoding: chunked, identity\r\n\r\n5\r\nhello\r\n0\r\n\r\n", invalid},
	{"Transfer-Encoding: \vchunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n", invalid},
	{"Transfer-Encoding:\r\n chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n", invalid},
	{"Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n", invalid},
	{"Transfer-Encoding: chunked\r\nContent-Length: 3\r\n\r\n5\r\nhello\r\n0\r\n\r\n", invalid},
	{"Content-Length: 0\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n", invalid},
}

// oddChunks are the end of a chunked body, with the data "hello".
var oddChunks = []oddity{
	{"005\r\nhello\r\n000\r\n\r\n", valid},
	{"000000000000005\r\nhello\r\n0\r\n\r\n", valid},
	{"0000000000000005\r\nhello\r\n0\r\n\r\n", tolerable},
	{"00000000000000000005\r\nhello\r\n0\r\n\r\n", tolerable},
	{"5 \t\r\nhello\r\n0 \r\n\r\n", tolerable},
	{" 5\r\nhello\r\n0\r\n\r\n", invalidBody},
	{"+5\r\nhello\r\n0\r\n\r\n", invalidBody},
	{"-5\r\nhello\r\n0\r\n\r\n", invalidBody},
	{"5\r\nhello\r\n-0\r\n\r\n", invalidBody},
	{"0x5\r\nhello\r\n0\r\n\r\n", invalidBody},
	{"0_5\r\nhello\r\n0\r\n\r\n", invalidBody},
	{"5 5\r\nhello\r\n0\r\n\r\n", invalidBody},
	{"\r\n5\r\nhello\r\n0\r\n\r\n", invalidBody},
	{"5\r\nhello\r\n\r\n\r\n", invalidBody},
	{"10000000000000005\r\nhello\r\n0\r\n\r\n", invalidBody}, // 2^64 + 5
	{"ffffffffffffffff\r\nhello\r\n0\r\n\r\n", incomplete},
	{"7fffffffffffffff\r\nhello\r\n0\r\n\r\n", incomplete},
	{"fffffffffffffff\r\nhello\r\n0\r\n\r\n", incomplete},
	{"100000005\r\nhello\r\n0\r\n\r\n", incomplete}, // 2^32 + 5

	{"5;a\r\nhello\r\n0;b=c;d\r\n\r\n", valid},
	{"5;a=\"b;\\\"c\"\r\nhello\r\n0\r\n\r\n", valid},
	{"5;" + strings.Repeat("e", 1000) + "\r\nhello\r\n0\r\n\r\n", valid},
	{"5;" + strings.Repeat("e", 5000) + "\r\nhello\r\n0\r\n\r\n", tolerable},
	{"5;" + strings.Repeat("e", 20_000) + "\r\nhello\r\n0\r\n\r\n", invalidBody},
	{"5;\r\nhello\r\n0\r\n\r\n", tolerable},
	{"5 ;a\r\nhello\r\n0\r\n\r\n", tolerable},
	{"5;a\x00\r\nhello\r\n0\r\n\r\n", tolerable},
	{";a\r\nhello\r\n0\r\n\r\n", invalidBody},
	{"5;a\nb\r\nhello\r\n0\r\n\r\n", invalidBody},
	{"5;a\rb\r\nhello\r\n0\r\n\r\n", invalidBody},

	{"5\nhello\r\n0\r\n\r\n", invalidBody},
	{"5\rhello\r\n0\r\n\r\n", invalidBody},
	{"5\r\r\nhello\r\n0\r\n\r\n", invalidBody},
	{"5\r\nhello\n0\r\n\r\n", invalidBody},
	{"5\r\nhello0\r\n\r\n", invalidBody},
	{"5\r\nhelloXX0\r\n\r\n", invalidBody},
	{"3\r\nhello\r\n0\r\n\r\n", invalidBody},
	{"5\r\nhello\r\n0\n\r\n", invalidBody},
	{"5\r\nhello\r\n0\r\n\n", invalidBody},
	{"5\r\nhello\r\n0\r\n\rX\r\n\r\n", invalidBody},

	{"5\r\nhello\r\n0\r\nX-A: b\r\n\r\n", invalidBody},
	{"5\r\nhello\r\n0\r\nContent-Length: 5\r\n\r\n", invalidBody},
	{"5\r\nhello\r\n0\r\n \r\n\r\n", invalidBody},
	{"5\r\nhello\r\n0\r\nX-A: " + strings.Repeat("x", maxHeaderBytes) + "\r\n\r\n", invalidBody},
	{"5\r\nhello\r\n0\r\nGET /buffered/smuggled HTTP/1.1\r\nHost: a\r\n\r\n", invalidBody},
}

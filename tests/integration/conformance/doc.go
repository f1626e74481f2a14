// Package conformance checks that the gateway passes HTTP on unchanged. It sends each request twice,
// directly to an upstream and through a gateway. The upstream must receive the same request, and the
// client the same response, except for the differences that docs/reference/http.md lists.
package conformance

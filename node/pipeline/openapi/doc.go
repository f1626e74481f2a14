// Package openapi provides the OpenAPI documents and the Swagger UI page that the gateway serves to its clients.
//
// A document comes from one of two sources:
//
//   - [Document] and [Overview] generate one from the configuration. It covers what the gateway knows: paths, methods,
//     authentication, rate limits and its own errors. The input is trusted, and the output is built from typed structs.
//     See the files generate*.go.
//   - Only an upstream knows its operations and bodies. [Upstream] translates the upstream's own document for the
//     clients of a route. That input is untrusted, so it is decoded under limits into plain maps, and only known
//     fields are copied. See the files upstream*.go. Package routes fetches the document and caches the result.
//
// The two parts share only route.go, which describes the hosts and the credentials of a route.
package openapi

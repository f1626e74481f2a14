// Package router finds the route of a request by method, host and path.
//
// [CanonicalPath] normalizes the path or rejects it. The gateway uses the same normalized path for
// routing, authorization and forwarding, so that gateway and upstream cannot interpret it
// differently. [Router] is a tree of path segments for each host. Its cost depends on the length of
// the path, not on the number of routes. [LenientRouter] finds the other routes that a less strict
// upstream may take a request for. [Target] creates the path and the query for the upstream, and
// [Redirect] creates the location of a redirect.
//
// The most specific route wins, and the order of the routes does not matter. An exact host is more specific than
// *.example.com, which is more specific than no host. Then the path segments decide, from left to right: a literal,
// the longest text around a *, a parameter for digits, any other parameter, and a trailing /*.
// Two equally specific routes for the same method are a configuration error.
//
// Trade-off: if a literal and a parameter are possible at the same position, the router may have to
// try both. In the worst case it visits every route once.
package router

// Package auth authenticates requests.
//
// A [Policy] says how one route authenticates. Its [Verifier] checks a token, an API key or a client certificate and
// returns a [Principal]: the user, the headers for the upstream and the requirements that the user meets.
//
// The configuration determines the algorithms, the issuer, the audience and the clock leeway. They are never taken from
// the token, and a key is only used with algorithms of its own type. If anything about a credential is invalid or
// ambiguous, the request is rejected.
//
// Verified tokens are cached, which saves checking the signature and parsing the claims. Expiry and revocations are
// still checked for every request.
package auth

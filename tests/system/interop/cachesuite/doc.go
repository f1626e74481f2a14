// Package cachesuite runs the public tests for HTTP caches (https://github.com/http-tests/cache-tests) against the
// gateway. They are not a part of this repository: CACHE_TESTS names a checkout of them.
package cachesuite

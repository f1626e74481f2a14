// Package containers tests the gateway's image as a cluster: testcontainers starts three gateways, nginx, Redis and an
// upstream. Another test lets Docker reuse an address. They need the build tag containers, which
// `make test-integration` sets.
package containers

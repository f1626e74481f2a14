// Package containers tests the gateway's image as a cluster: testcontainers starts three gateways, nginx, Redis and an
// upstream. The test needs the build tag containers, which `make test-integration` sets.
package containers

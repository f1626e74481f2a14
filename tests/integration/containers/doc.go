// Package containers tests the gateway's image as a cluster: testcontainers starts three gateways, nginx, Redis and an
// upstream. Other tests let Docker reuse an address, and check the files in deploy/nginx with the pinned nginx. They
// need the build tag containers, which `make test-integration` sets.
package containers

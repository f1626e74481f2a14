// Package containers tests the gateway's image as a cluster: testcontainers starts three gateways, nginx, Redis and an
// upstream. Other tests let Docker reuse an address, and check deploy/nginx/nginx.conf with the image and the command
// of docker-compose.yml. They need the build tag containers, which `make test-integration` sets.
package containers

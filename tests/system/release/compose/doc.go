// Package compose starts what is shipped for Docker:
// docker-compose.yml with nginx, Prometheus and Jaeger, and the image of the gateway.
//
// A test starts with [requireDocker], which skips it on machines that cannot run it. Two things are different from a
// real deployment: the programs are compiled on this machine instead of in Docker (only tests of a release build the
// real Dockerfile), and timeouts are long enough for a busy machine.
package compose

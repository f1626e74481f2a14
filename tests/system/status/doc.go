// Package status checks that `gateway status` tells what clients get. Three gateway processes serve real clients and
// upstreams in real time, so the tests take minutes. `make test-status` runs them.
//
// The exact thresholds are tested in virtual time, in package node/admin/status.
package status

// Package node is one gateway process: it builds the components, starts and stops them, and reloads the configuration.
//
// The packages below it do the work. Package server reads a request, and package pipeline handles it. The configuration
// comes from package config, and package admin serves the cluster page.
//
// Connections, circuit breakers, rate limits and the cluster live as long as the node. Everything that the
// configuration defines is compiled into a snapshot, which a reload replaces.
//
// Most of its tests see a node from outside: tests/node has one node, and tests/integration has clusters.
package node

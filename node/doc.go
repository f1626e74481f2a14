// Package node is one gateway process: it builds the components, starts and stops them, and reloads the configuration.
//
// Packages below it do the work. A request is handled by package pipeline, which gets it from package server. The
// configuration comes from package config, and package admin serves the cluster page.
//
// Connections, circuit breakers, rate limits and the cluster live as long as the node. Everything that the
// configuration defines is compiled into a snapshot, which a reload replaces.
package node

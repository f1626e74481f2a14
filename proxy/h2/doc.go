// Package h2 is an HTTP/2 server and client (RFC 9113) for fasthttp's requests and responses.
//
// The type conn implements what both roles share: framing, flow control and output. serverConn and [Client] embed it.
// Each of them has one goroutine that reads frames, and a method named handle for the frames whose meaning depends on
// the role. Start reading at [Server.ServeConn] or at [Client.Open].
//
//	serverConn.serve ─▶ handle ─▶ onHeaders ─▶ Stream.run ─▶ Handler ─▶ respond ─▶ flush
//	                           └─▶ onData ─▶ request body
//
// Outgoing frames are collected in one buffer per connection. Before it is written, other goroutines can add their
// frames, so that many requests or responses need only one system call.
//
// Both roles protect themselves against floods of frames that only cause work (RFC 9113 section 10.5), see flood.go.
package h2

// Package server accepts client connections and hands valid requests to a handler. It runs on fasthttp and, for
// HTTP/2, on package h2. It knows neither routes nor configuration.
//
// What it adds to fasthttp:
//
//   - It limits the connections of each client, and the total by the available memory and file descriptors.
//   - Idle connections release their buffers, so that 10,000 of them cost little memory.
//   - It notices within seconds that a client has disconnected while its request is in progress.
//   - It parses each request once, see [Request], and rejects ambiguous ones (request smuggling).
//   - A graceful shutdown also serves clients that are just connecting, if they complete their TCP handshake within
//     handshakeTime.
package server

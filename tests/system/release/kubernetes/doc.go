// Package kubernetes checks what the Helm chart renders against the types of the Kubernetes API, the gateway's
// configuration and the gateway itself. It is a separate module, since the gateway needs none of these libraries.
package kubernetes

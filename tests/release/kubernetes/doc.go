// Package kubernetes checks deploy/kubernetes: both builds by kustomize, against the types of the Kubernetes API, the
// gateway's configuration and the gateway itself. It is a separate module, since the gateway needs none of these
// libraries.
package kubernetes

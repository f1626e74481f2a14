//go:build !containers

package containers

import "testing"

func TestClusterOfContainers(t *testing.T) {
	t.Skip("NOT RUN: three gateway containers behind nginx (`make test-integration` runs them)")
}

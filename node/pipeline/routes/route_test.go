package routes

import "testing"

// A reload that only reorders the upstreams of a route must not give a service that hangs a new share.
func TestBulkheadNameDoesNotDependOnTheOrderOfUpstreams(t *testing.T) {
	t.Parallel()
	primaries := []string{"b:80", "a:80", "b:80"}
	backups := []string{"c:80"}

	got := BulkheadName(primaries, backups)

	if want := "a:80+b:80+c:80"; got != want { // sorted, and each only once
		t.Errorf("BulkheadName(%q, %q) is %q, want %q", primaries, backups, got, want)
	}
}

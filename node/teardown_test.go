package node

import (
	"context"
	"errors"
	"slices"
	"testing"
)

func TestTeardownRunsInReverseAndNamesFailures(t *testing.T) {
	t.Parallel()
	var order []string
	var stack teardown
	for _, name := range []string{"first", "second", "third"} {
		stack.push(name, func(context.Context) error {
			order = append(order, name)
			if name == "second" {
				return errors.New("stuck")
			}
			return nil
		})
	}

	err := stack.run(t.Context())

	if want := []string{"third", "second", "first"}; !slices.Equal(order, want) {
		t.Errorf("the steps ran in the order %v, want %v", order, want)
	}
	if want := "cannot stop second: stuck"; err == nil || err.Error() != want {
		t.Errorf("got the error %v, want %s", err, want)
	}

	if stack.run(t.Context()) != nil || len(order) != 3 {
		t.Error("a second run repeats the steps")
	}
}

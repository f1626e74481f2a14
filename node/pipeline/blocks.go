package pipeline

import (
	"cmp"
	"slices"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/limiter/exceptions"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// checkAddressBlock rejects a client whose address an operator has blocked.
func (req *request) checkAddressBlock() error {
	block, isBlocked := req.pipeline.options.Exceptions.FindAddress(req.Client.IP)
	if isBlocked {
		return problem.Blocked.Because("%s is %s", block.Subject, block.Terms)
	}
	return nil
}

// checkUserBlock rejects a user whom an operator has blocked. It must follow each step that can name the user, because
// the next such step can replace the name.
func (req *request) checkUserBlock(name string) error {
	// If this user were served, the lists of usage would invite an operator to block a name that is somebody else's.
	if auth.IsImitation(name) {
		return problem.Blocked.Because("the name of the user imitates the hashed name of another")
	}

	// An operator can know the user by two names.
	for _, name := range slices.Compact([]string{name, auth.PrintableName(name)}) {
		user := exceptions.Subject{User: name}
		if terms := req.pipeline.options.Exceptions.Find(user); terms != nil {
			return problem.Blocked.Because("%s is %s", user, terms)
		}
	}
	return nil
}

// checkBlocksAfterQueue rejects a request whose caller was blocked while it was queued, which can take minutes.
func (req *request) checkBlocksAfterQueue() error {
	if req.outcome.waited == 0 {
		return nil
	}
	return cmp.Or(req.checkAddressBlock(), req.checkUserBlock(req.principal.User))
}

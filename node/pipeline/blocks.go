package pipeline

import (
	"cmp"

	"github.com/go-api-gateway-pro/gateway/internal/claimset"
)

// checkAddressBlocks rejects a request from an address that an operator has blocked.
func (req *request) checkAddressBlocks() error {
	return req.pipeline.callers.CheckAddresses(req.Client.IP, req.RelayedFor)
}

// checkUserBlock rejects a user whom an operator has blocked by name or by a claim, and lets a later block end the
// request. It must follow each step that can name the user, because the next such step can replace the user.
func (req *request) checkUserBlock(name string, claims claimset.Set) error {
	if name == "" {
		return nil
	}
	if err := req.pipeline.callers.CheckUser(name); err != nil {
		return err
	}
	if err := req.pipeline.callers.CheckClaims(claims); err != nil {
		return err
	}

	req.caller.AddUser(name, claims)
	return nil
}

// checkBlocksAfterQueue rejects a request whose caller was blocked while it was queued, which can take minutes.
func (req *request) checkBlocksAfterQueue() error {
	if req.outcome.waited == 0 {
		return nil
	}
	return cmp.Or(req.checkAddressBlocks(), req.pipeline.callers.CheckUsers(req.caller))
}

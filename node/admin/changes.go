package admin

import (
	"context"
	"errors"
	"fmt"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
)

// record records a change that the sender of a request has made, and commits it together with its entries in replicated
// maps. The commit continues if the client disconnects.
func (s *Server) record(c fiber.Ctx, event audit.Event, changes ...replicated.Change) replicated.Receipt {
	event.Who = userOf(c).Name
	event.Address = s.auth.accounts().clientIP(credentialsOf(c)).String()
	changes = append(changes, s.opts.Audit.Record(event))

	receipt := s.opts.Shared.Commit(context.WithoutCancel(c.Context()), changes...)
	receipt.IsAlone = !receipt.Durable && s.opts.IsAlone()

	return receipt
}

var errNotCurrent = errors.New("this node may have missed changes, and cannot fetch them")

// refresh fetches the changes of the other nodes. Call it before a change that depends on what this node knows: a name
// may stand for another key by now, and only a write that has seen an earlier one replaces it whatever the clocks say.
//
// The error wraps errNotCurrent. Taking access away must stay possible in an outage, so most changes go ahead anyway,
// and pass the error to [doubtReceipt] and [doubtRefusal].
func (s *Server) refresh(c fiber.Ctx) (stale error) {
	if s.opts.IsAlone() {
		return nil
	}

	err := s.opts.Shared.Refresh(c.Context())
	if err != nil {
		return fmt.Errorf("%w: %v", errNotCurrent, err) //nolint:errorlint // two wrapped errors are listed as two
	}

	return nil
}

// doubtReceipt does not call a change durable that was made to a stale replica.
func doubtReceipt(receipt replicated.Receipt, stale error) replicated.Receipt {
	if stale != nil {
		receipt.Durable = false
		receipt.Warning = "the change may not hold on other nodes, so repeat it until it is durable: " + stale.Error()
	}

	return receipt
}

// doubtRefusal replaces a claim that something exists or is missing, if it comes from a stale replica.
func doubtRefusal(err, stale error) error {
	isMissing := errors.Is(err, apikeys.ErrNotFound) || errors.Is(err, revocation.ErrNotRevoked)
	if stale != nil && (isMissing || errors.Is(err, apikeys.ErrExists)) {
		return stale
	}

	return err
}

// statusOf returns the status of the response to a change: ifDurable, or else 202.
func statusOf(receipt replicated.Receipt, ifDurable int) int {
	if !receipt.Durable {
		return fiber.StatusAccepted
	}

	return ifDurable
}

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

// record writes an event to the audit log in the name of the request's user. It commits the event together with the
// given changes to replicated maps. The commit continues if the client disconnects.
func (s *Server) record(c fiber.Ctx, event audit.Event, changes ...replicated.Change) replicated.Receipt {
	event.Who = userOf(c).Name
	event.Address = s.auth.accounts().clientIP(credentialsOf(c)).String()
	changes = append(changes, s.opts.Audit.Record(event))

	receipt := s.opts.Shared.Commit(context.WithoutCancel(c.Context()), changes...)
	receipt.IsAlone = !receipt.Durable && s.opts.IsAlone()

	return receipt
}

var errNotCurrent = errors.New("this node may have missed changes, and cannot fetch them")

// refresh fetches the changes that other nodes have made. Call it before a change that depends on what this node
// knows, for two reasons. A name may belong to another API key by now. And a write is only certain to replace an
// earlier write, whatever the clocks say, if its node has seen that write.
//
// The error wraps errNotCurrent. Taking access away must stay possible in an outage, so most changes go ahead anyway,
// and pass the error to [doubtReceipt] and [doubtRejection].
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

// doubtReceipt marks a change as not durable if it was made to a stale replica. stale is the result of
// [Server.refresh].
func doubtReceipt(receipt replicated.Receipt, stale error) replicated.Receipt {
	if stale != nil {
		receipt.Durable = false
		receipt.Warning = "the change may not hold on other nodes, so repeat it until it is durable: " + stale.Error()
	}

	return receipt
}

// doubtRejection returns stale instead of err if err says that something exists or is missing, because a stale replica
// cannot know that. stale is the result of [Server.refresh].
func doubtRejection(err, stale error) error {
	isMissing := errors.Is(err, apikeys.ErrNotFound) || errors.Is(err, revocation.ErrNotRevoked)
	if stale != nil && (isMissing || errors.Is(err, apikeys.ErrExists)) {
		return stale
	}

	return err
}

// statusOf returns the HTTP status for the response to a change: ifDurable if the change is durable, and otherwise 202.
func statusOf(receipt replicated.Receipt, ifDurable int) int {
	if !receipt.Durable {
		return fiber.StatusAccepted
	}

	return ifDurable
}

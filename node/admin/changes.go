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

// record writes an event to the audit log in the name of the request's user, and commits it to the cluster together
// with the given changes. The receipt says whether they are durable. The commit continues if the client disconnects.
func (s *Server) record(c fiber.Ctx, event audit.Event, changes ...replicated.Change) replicated.Receipt {
	event.Who = userOf(c).Name
	event.Address = s.auth.accounts().clientIP(credentialsOf(c)).String()
	changes = append(changes, s.opts.Audit.Record(event)...)

	return s.opts.Shared.Commit(context.WithoutCancel(c.Context()), changes...)
}

var errNotCurrent = errors.New("this node may have missed changes, and cannot fetch them")

// refresh brings this node's replica up to date with the other nodes and Redis. Call it before changing something that
// already exists, for two reasons. First, another node may have deleted an API key and created a new one with the same
// name. Second, a write is only certain to win over an earlier write if this node has seen that write; otherwise, clock
// skew could decide.
//
// An error wraps errNotCurrent, and means that the replica may be stale. Most handlers make their change anyway,
// because taking access away must stay possible during an outage. They pass the error to [warnIfStale] and
// [preferStaleError].
func (s *Server) refresh(c fiber.Ctx) (stale error) {
	err := s.opts.Shared.Refresh(c.Context())
	if err != nil {
		return fmt.Errorf("%w: %v", errNotCurrent, err) //nolint:errorlint // two %w would be listed as two errors
	}

	return nil
}

// warnIfStale marks a receipt as not durable, and adds a warning, if the change was made to a replica that may be
// stale. stale is the error from [Server.refresh]. If it is nil, the receipt is unchanged.
func warnIfStale(receipt replicated.Receipt, stale error) replicated.Receipt {
	if stale != nil {
		receipt.Durable = false
		receipt.Warning = "the change may not hold on other nodes, so repeat it until it is durable: " + stale.Error()
	}

	return receipt
}

// preferStaleError chooses the error to report for a failed change. stale is the error from [Server.refresh]. If it is
// not nil, it replaces a "not found" or "already exists" error, which a stale replica could be wrong about.
func preferStaleError(err, stale error) error {
	isMissing := errors.Is(err, apikeys.ErrNotFound) || errors.Is(err, revocation.ErrNotRevoked)
	if stale != nil && (isMissing || errors.Is(err, apikeys.ErrExists)) {
		return stale
	}

	return err
}

// statusOf returns the HTTP status for the response to a change: 200 if the change is durable, and otherwise 202.
func statusOf(receipt replicated.Receipt) int {
	if !receipt.Durable {
		return fiber.StatusAccepted
	}

	return fiber.StatusOK
}

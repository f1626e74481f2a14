package limiter

import (
	"slices"
	"time"
)

// maxLostCalls is the number of unconfirmed rollbacks at which a bucket is backlogged, see [receipts.isBacklogged].
const maxLostCalls = 1024

// callID identifies a call for one quota of one node. It is about the time of the call, in microseconds on the node's
// clock, so it keeps growing if the bucket is evicted and recreated.
type callID int64

// receipts keep a quota exact when calls fail.
//
// A node cannot know whether Redis has run a call that timed out. For a rate it guesses, see [redisState.assume], because
// time soon refills the difference. In a quota, each wrong guess would stay on the customer's bill. So Redis keeps a
// receipt with what each call has charged. The node treats a failed call as if it had not run, and its next call makes
// that true by rolling it back:
//
//	call 1: take 4 tokens            Redis charges 4, but the reply is lost. The node admits 1 request locally.
//	call 2: roll back 1, charge 1    Redis finds the receipt, and refunds 3. Without a receipt, it would charge 1.
//
// receipts.lua has the other half.
type receipts struct {
	last   callID
	needed []callID // the calls that are running, or whose rollback is not confirmed, in ascending order
	lost   []callID // the calls that the next one must roll back

	unconfirmed int // counts the calls in lost, and those that running calls roll back
}

// isBacklogged reports whether calls must not charge or refund until Redis has confirmed the rollbacks. The node decides
// locally meanwhile. That bounds the lists without forgetting a call, whose charge would then be sent again with every
// further one. See TestQuotaStaysExactWhileRepliesAreLost.
func (r *receipts) isBacklogged() bool { return r.unconfirmed >= maxLostCalls }

// receiptArgs is the part of [scriptArgs] for receipts.lua.
type receiptArgs struct {
	ID       callID
	KeepFrom callID   // Redis can delete the receipts of earlier calls
	RollBack []callID `json:",omitempty"`
}

// startCall returns the arguments of a new call.
func (r *receipts) startCall(now instant) receiptArgs {
	r.last = max(r.last+1, callID(time.Duration(now).Microseconds()))
	r.needed = append(r.needed, r.last)

	args := receiptArgs{ID: r.last, KeepFrom: r.needed[0], RollBack: r.lost}
	r.lost = nil
	return args
}

// confirm notes that Redis has replied to a call.
func (r *receipts) confirm(call receiptArgs) {
	r.release(call.ID)
	r.release(call.RollBack...)
	r.unconfirmed -= len(call.RollBack)
}

// fail leaves the rollbacks of a failed call to the next one. Repeating a rollback has no effect.
func (r *receipts) fail(call receiptArgs, needsRollback bool) {
	r.lost = append(r.lost, call.RollBack...)
	if needsRollback {
		r.lost = append(r.lost, call.ID)
		r.unconfirmed++
	} else {
		r.release(call.ID)
	}
}

func (r *receipts) release(calls ...callID) {
	for _, id := range calls {
		if i, found := slices.BinarySearch(r.needed, id); found {
			r.needed = slices.Delete(r.needed, i, i+1)
		}
	}
}

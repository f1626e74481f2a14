package quota

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"
)

// Clients can read their own history as often as their rate allows, and can make it large by inventing splits. So each
// caller has one read at a time, followed by a pause that grows with the rows read, and few callers read at once.
const (
	maxOwnReads = 4
	// pausePerRow is several times what a row costs Redis and the node together.
	pausePerRow = 20 * time.Microsecond
	// ownReadTimeout bounds the wait for a read, and then the read.
	ownReadTimeout = 5 * time.Second
)

// ErrExpired means that all the days that a client has asked for have expired.
var ErrExpired = errors.New("these days have expired")

// ownReads are the reads of histories that clients have asked for.
type ownReads struct {
	permits chan struct{} // has a value for each running read
	locks   sync.Map      // by caller, a chan struct{} that is closed after its read and the pause
}

// lock waits until the caller has no other read, and returns the function that unlocks it.
func (o *ownReads) lock(ctx context.Context, c caller) (unlock func(), _ error) {
	own := make(chan struct{})
	for {
		other, isTaken := o.locks.LoadOrStore(c, own)
		if !isTaken {
			return func() {
				o.locks.Delete(c)
				close(own)
			}, nil
		}

		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// ReadOwnHistory is like [Set.ListHistory] for one caller. It is safe to call for clients, and does not look for
// faults. Call [Set.Read] first, which reports this node's usage.
func (s *Set) ReadOwnHistory(ctx context.Context, query HistoryQuery) (*Rows, error) {
	if query.Key == "" {
		return nil, errors.New("the caller has no key") // the query would list all callers
	}
	listing, err := newHistoryListing(query, s.redisTime(s.now()))
	if _, hasExpired := errors.AsType[expiredError](err); hasExpired {
		return nil, ErrExpired
	}
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, ownReadTimeout)
	defer cancel()

	unlock, err := s.ownReads.lock(ctx, caller{limitID: query.Quota.ID, key: strings.Clone(query.Key)})
	if err != nil {
		return nil, err
	}
	var pause time.Duration
	defer func() { time.AfterFunc(pause, unlock) }()

	select {
	case s.ownReads.permits <- struct{}{}:
		defer func() { <-s.ownReads.permits }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	// A read that has begun is not canceled with its request. Otherwise a client could avoid the pause.
	ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), ownReadTimeout)
	defer cancel()

	switch {
	case s.disk != nil:
		err = s.awaitSave(ctx)
	case s.redis == nil:
		err = errNotStored
	}
	if err != nil {
		return nil, err
	}

	start := time.Now()
	err = s.readHistories(ctx, listing)
	pause = time.Duration(listing.storedRows) * pausePerRow
	if err != nil {
		pause = max(pause, time.Since(start)) // not all the rows that were read are counted
	}
	return listing.rows, err
}

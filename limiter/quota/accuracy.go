package quota

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

var errNotStored = errors.New("the usage of all callers is unknown, because there is neither Redis nor a state file")

// Accuracy says how far an operator can rely on stored numbers.
type Accuracy struct {
	// IsProvisional means that the numbers can still change. They then include the tokens that running requests have
	// reserved, and lack what other nodes have admitted since their last sync.
	IsProvisional bool
	// CountingSince is when the gateway began to use this Redis or state file for quotas, or when it was last found
	// empty. After a restore, it is the backup's.
	CountingSince time.Time
	// Warnings say why the numbers may be wrong.
	Warnings []string
}

// warn adds warnings that are new.
func (a *Accuracy) warn(warnings ...string) {
	for _, warning := range warnings {
		if !slices.Contains(a.Warnings, warning) {
			a.Warnings = append(a.Warnings, warning)
		}
	}
}

// warnOfMaximum warns if the largest of some counts may have stopped counting. One that has reached the maximum can be
// below it again, because reservations were refunded since.
func (a *Accuracy) warnOfMaximum(largest int) {
	if largest >= limiter.MaxQuota/10*9 {
		a.warn(fmt.Sprintf(
			"a caller is near %d, beyond which a quota does not count, and may have used more", limiter.MaxQuota))
	}
}

// readStored stores this node's usage, and calls read, which reads some periods from Redis or the state file. It then
// finds out which faults can have changed their numbers. includes selects the limits by their IDs.
func (s *Set) readStored(
	ctx context.Context, periods []Period, includes func(limitID string) bool, read func() error,
) (accuracy Accuracy, err error) {
	now := s.redisTime(s.now())
	canChange := func(p Period) bool { return now.Before(p.End.Add(settleTime)) }
	accuracy.IsProvisional = slices.ContainsFunc(periods, canChange)

	switch {
	case s.redis != nil:
		err = s.readRedis(ctx, periods, read, &accuracy)
	case s.disk != nil:
		err = s.readDisk(ctx, periods, read, &accuracy)
		s.warnOfDiskLosses(periods, includes, &accuracy)
	default:
		err = errNotStored
	}
	return accuracy, err
}

// readRedis is [Set.readStored] for Redis.
func (s *Set) readRedis(ctx context.Context, periods []Period, read func() error, accuracy *Accuracy) error {
	if s.isInOutage() {
		return fmt.Errorf("the usage is unknown, because Redis is unavailable: %s", s.health.Failure())
	}

	s.syncer.Sync(ctx)

	if err := read(); err != nil {
		return fmt.Errorf("the usage is unknown, because not all of it could be read from Redis: %w", err)
	}

	// This comes after the read, so that it also finds what was lost during it.
	s.recordUnsent()
	if err := s.syncLossesPatiently(ctx); err != nil {
		return fmt.Errorf("the usage is unknown, because Redis cannot say whether it has lost any: %w", err)
	}

	if nodes := s.cluster().WithoutRedis; nodes > 0 {
		accuracy.IsProvisional = true
		accuracy.warn(fmt.Sprintf(
			"%d of the nodes cannot reach Redis, and will add what they admit when they reconnect", nodes))
	}

	accuracy.CountingSince = s.losses.tracker.CountingSince()
	for _, period := range periods {
		accuracy.warn(s.losses.tracker.Warnings(period.Name, period.Start)...)
	}
	return nil
}

// readDisk is [Set.readStored] for the state file, without its losses.
func (s *Set) readDisk(ctx context.Context, periods []Period, read func() error, accuracy *Accuracy) error {
	// Periods that are saved can still be listed from a full disk.
	err := s.awaitSave(ctx)
	if err != nil && slices.ContainsFunc(periods, func(p Period) bool { return s.isOpen(p.Name) }) {
		accuracy.IsProvisional = true
		accuracy.warn("the latest usage is missing, because the node cannot save it in its state file: " + err.Error())
	}

	if err := read(); err != nil {
		return fmt.Errorf("the usage is unknown, because not all of it could be read from the state file: %w", err)
	}
	return nil
}

// warnOfDiskLosses notes what the state file knows of the faults in some periods.
func (s *Set) warnOfDiskLosses(periods []Period, includes func(limitID string) bool, accuracy *Accuracy) {
	counts := s.disk.ledger
	accuracy.CountingSince = counts.CountingSince()

	losses := counts.Losses()
	for _, period := range periods {
		if until := counts.RedisUntil(); until.After(period.Start) {
			accuracy.warn("Redis was removed before " + until.Format(time.RFC3339) +
				", and the usage that was counted there is missing")
		}
		for _, loss := range losses {
			if loss.Period == period.Name && (loss.LimitID == "" || includes(loss.LimitID)) {
				accuracy.warn(loss.Warning())
			}
		}
	}
}

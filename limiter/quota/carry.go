package quota

import (
	"context"
	_ "embed" // the script
	"fmt"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
)

// A node that has counted in its state file and then gets a Redis carries its counts over. They are added, unlike the
// totals that a node restores, because Redis can already have the requests of other nodes and of the first moments.

//go:embed carry.lua
var carryScript string

// carryOver moves all counts from the ledger to Redis, and tries that until it succeeds or the Set is closed.
func (s *Set) carryOver(counts *ledger.Ledger) {
	defer close(s.carried)

	var lostPeriods []string
	for _, loss := range counts.Losses() {
		lostPeriods = append(lostPeriods, loss.Period)
	}
	allPeriods := slices.Clone(lostPeriods)
	for table := range counts.Tables() {
		allPeriods = append(allPeriods, table.Period)
	}

	// The export of every node warns of the periods that are not in Redis yet, and afterwards of those with a loss.
	name := "file-" + counts.ID()
	warnOf := func(periods []string) {
		slices.Sort(periods)
		s.losses.tracker.SetUnsentOf(name, slices.Compact(slices.Clone(periods)), s.redisTime(s.now()))
	}
	warnOf(allPeriods)

	isCarried := s.repeatUntilDone(func() error { return s.sendTables(counts, name) })
	if !isCarried {
		return
	}

	isCleared := s.repeatUntilDone(func() error {
		warnOf(lostPeriods)
		if err := s.losses.tracker.Sync(s.ctx); err != nil {
			return err
		}
		return counts.Clear()
	})
	if isCleared {
		s.log.Info().Msg("limiter: carried the counts of quotas over from the state file to redis")
	}
}

// awaitCarryOver waits until carryOver has noticed [Set.stop], unless the disk hangs. The next start carries the rest.
func (s *Set) awaitCarryOver() {
	if s.carried == nil {
		return
	}

	select {
	case <-s.carried:
	case <-time.After(saveTimeout):
		s.log.Warn().Err(errDiskHangs).Msg("limiter: stopping before the counts of quotas are carried over to redis")
	}
}

// repeatUntilDone calls step while Redis is available, until it succeeds. It returns false if the Set is closed first.
func (s *Set) repeatUntilDone(step func() error) bool {
	isLogged := false
	for {
		if s.health.IsAvailable() {
			err := step()
			if err == nil {
				return true
			}

			if !isLogged {
				s.log.Warn().Err(err).Msg("limiter: cannot carry the counts of quotas over to redis yet")
				isLogged = true
			}
		}

		if !deadline.Sleep(s.ctx, lossInterval) {
			return false
		}
	}
}

// sendTables adds the counts of all tables that have not expired to Redis. It is idempotent for each name.
func (s *Set) sendTables(counts *ledger.Ledger, name string) error {
	script := redisclient.NewScript(carryScript)

	var batch [][]any
	send := func() error {
		err := s.runCarryScripts(script, batch)
		batch = batch[:0]
		return err
	}

	for table, expiresAt := range counts.Tables() {
		ttl := int(expiresAt.Sub(s.redisTime(s.now())) / time.Second)
		if ttl <= 0 {
			continue
		}
		if table.Period == limiter.Lifetime {
			ttl = int(lifetimeRetention / time.Second)
		}
		isForever := neverExpires(table.LimitID, table.Period)

		err := counts.Each(table, func(key, value string) error {
			count, err := parseCount(value)
			if err != nil {
				return err
			}

			key = s.prefix + key
			terms := fmt.Sprintf(" 0 %d %d %s", count.terms.Quota, count.terms.Claimed, count.terms.Plan)
			batch = append(batch,
				[]any{"evalsha", script.Digest, 2, key, key + ":" + name, count.used, terms, ttl, isForever})
			if len(batch) < redisclient.ItemsPerSync {
				return nil
			}
			return send()
		})
		if err != nil {
			return err
		}
	}
	return send()
}

// runCarryScripts sends commands for carry.lua in one write, and returns the first error.
func (s *Set) runCarryScripts(script redisclient.Script, commands [][]any) error {
	if len(commands) == 0 || s.ctx.Err() != nil {
		return s.ctx.Err()
	}

	ctx, cancel := s.redis.WithTimeout(context.Background(), s.redis.SetupTimeout)
	defer cancel()

	calls := make([]redisclient.Call, len(commands))
	for i, command := range commands {
		calls[i] = redisclient.NewCall(ctx, command)
	}
	s.redis.Run(ctx, script, calls)

	for _, call := range calls {
		if err := call.Err(); err != nil {
			return err
		}
	}
	return nil
}

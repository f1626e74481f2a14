package quota

import (
	"context"
	_ "embed" // the script
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/history"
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

// carryArgs is the argument of carry.lua, which gets it as JSON.
type carryArgs struct {
	Tokens    int
	Terms     string // " AT QUOTA CLAIMED PLAN"
	TTL       int    // see [scriptArgs]
	IsForever bool

	Rows       history.Rows `json:",omitempty"`
	HistoryTTL int
}

// MarshalBinary encodes the arguments as JSON. go-redis calls it when it writes the command.
func (a carryArgs) MarshalBinary() ([]byte, error) { return json.Marshal(a) }

// sendTables adds the counts of all tables that have not expired to Redis. It is idempotent for each name.
func (s *Set) sendTables(counts *ledger.Ledger, name string) error {
	now := s.redisTime(s.now())
	historyDays := daysOnDisk(counts)

	argsByTable := map[ledger.Table]carryArgs{}
	for table, expiresAt := range counts.Tables() {
		ttl := int(expiresAt.Sub(now) / time.Second)
		isHistory := table.Month != ""
		table.Month = ""

		args := argsByTable[table]
		switch {
		case isHistory:
			args.HistoryTTL = max(args.HistoryTTL, ttl)
		case neverExpires(table.LimitID, table.Period):
			args.TTL = int(lifetimeRetention / time.Second)
			args.IsForever = true
		default:
			args.TTL = ttl
		}
		argsByTable[table] = args
	}

	for table, args := range argsByTable {
		if args.TTL <= 0 {
			continue
		}
		if args.HistoryTTL <= 0 {
			delete(historyDays, table)
		}
		if err := s.sendTable(counts, name, table, args, historyDays[table]); err != nil {
			return err
		}
	}
	return nil
}

// sendTable adds the counts of one table to Redis, with their history on these days. common has their expiry.
func (s *Set) sendTable(
	counts *ledger.Ledger, name string, table ledger.Table, common carryArgs, days []history.Day,
) error {
	// The histories cannot be read while the table is.
	values := map[string]string{}
	err := counts.Each(table, func(key, value string) error {
		values[key] = value
		return nil
	})
	if err != nil {
		return err
	}

	script := redisclient.NewScript(limiter.CommonScript + historyScript + carryScript)
	var batch [][]any
	batchRows := 0

	for key, value := range values {
		count, err := parseCount(value)
		if err != nil {
			return err
		}

		args := common
		args.Tokens = count.used
		args.Terms = fmt.Sprintf(" 0 %d %d %s", count.terms.Quota, count.terms.Claimed, count.terms.Plan)
		if args.Rows, err = readDays(counts, table, key, days); err != nil {
			return err
		}

		key = s.prefix + key
		batch = append(batch, []any{"evalsha", script.Digest, 3, key, key + ":" + name, historyKeyOf(key), args})
		batchRows += len(args.Rows)
		if len(batch) < redisclient.ItemsPerSync && batchRows < fieldsPerRead {
			continue
		}

		if err := s.runCarryScripts(script, batch); err != nil {
			return err
		}
		batch = batch[:0]
		batchRows = 0
	}
	return s.runCarryScripts(script, batch)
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
		calls[i] = script.NewCall(ctx, command)
	}
	s.redis.Run(ctx, calls)

	for _, call := range calls {
		if err := call.Err(); err != nil {
			return err
		}
	}
	return nil
}

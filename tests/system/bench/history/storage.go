//go:build linux

package main

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	allCustomers = 5000
	historyDays  = 400

	monthLayout = "2006-01"
)

func routes() []string { return []string{"/v1/chat", "/v1/embeddings", "/v1/images"} }

func customer(i int) string { return fmt.Sprintf("customer-%04d", i) }

func models(count int) (names []string) {
	for i := range count {
		names = append(names, fmt.Sprint("large-model-", i))
	}
	return names
}

// dayNumber returns the days since 1970 in UTC.
func dayNumber(t time.Time) int { return int(t.Unix() / (24 * 60 * 60)) }

// month is the days with usage in one period.
type month struct {
	name     string
	firstDay int // see dayNumber
	days     int
}

// keptMonths returns the months that have one of the last 400 days. Redis keeps the oldest of them whole.
func keptMonths() (months []month) {
	today := time.Now().UTC()
	oldest := today.AddDate(0, 0, -historyDays)

	start := time.Date(oldest.Year(), oldest.Month(), 1, 0, 0, 0, 0, time.UTC)
	for start.Before(today) {
		next := start.AddDate(0, 1, 0)
		days := min(dayNumber(next), dayNumber(today)+1) - dayNumber(start)
		months = append(months, month{name: start.Format(monthLayout), firstDay: dayNumber(start), days: days})
		start = next
	}
	return months
}

// store writes what nodes store for customers who use each route with each split on each day. The formats are in
// history.lua and quota.lua of limiter/quota.
func (e *experiment) store(quota string, customers int, months []month, splits []string) {
	const ttl = historyDays * 24 * time.Hour
	ctx := e.tb.Context()

	// Without this marker, a node that starts would first extend the expiry of all months.
	if err := e.env.Redis.Client.Set(ctx, "gateway:history-days:name:"+quota, historyDays, ttl).Err(); err != nil {
		e.tb.Fatalf("cannot store the marker of %s: %v", quota, err)
	}

	for _, m := range months {
		fields, total := m.fields(splits)
		count := fmt.Sprintf("%d 0 %d 1000000000 0 ", total, time.Now().UnixMicro())
		keyOf := func(i int) string { return fmt.Sprintf("gateway:{name%%3A%s:%s:%s}", quota, customer(i), m.name) }

		// All customers have the same rows, and a copy is much faster than an HSET.
		pipe := e.env.Redis.Client.Pipeline()
		pipe.HSet(ctx, keyOf(0)+":history", fields...)
		pipe.Expire(ctx, keyOf(0)+":history", ttl)
		for i := range customers {
			pipe.Set(ctx, keyOf(i)+":count", count, ttl)
			if i > 0 {
				pipe.Copy(ctx, keyOf(0)+":history", keyOf(i)+":history", 0, true)
			}
		}
		if _, err := pipe.Exec(ctx); err != nil {
			e.tb.Fatalf("cannot store the histories of %s: %v", m.name, err)
		}
	}
}

// fields returns the names and values in the history of a month, and the sum of its rows.
func (m month) fields(splits []string) (fields []any, total int) {
	for day := m.firstDay; day < m.firstDay+m.days; day++ {
		for _, route := range routes() {
			for _, split := range splits {
				used := 1 + (7919*len(fields))%20_000 // tokens
				fields = append(fields, fmt.Sprint(day, "\t", route, "\t", split), used)
				total += used
			}
		}
		if splits[0] != "" {
			fields = append(fields, day, len(routes())*len(splits))
		}
	}
	return append([]any{"total", total}, fields...), total
}

// measureMemory reports the memory of Redis. It leaves the last data there, which has all customers and no split.
func (e *experiment) measureMemory() {
	months := keptMonths()
	days := 0
	for _, m := range months {
		days += m.days
	}

	e.report.BeginTable(fmt.Sprintf("3 routes on each of %d days, in %d months", days, len(months)),
		results.AlignRight("customers stored"), results.AlignRight("bytes per row"),
		results.AlignRight("KiB per customer"), results.AlignRight("MiB for 5,000 customers"))
	for _, data := range []struct {
		name      string
		customers int
		splits    []string
	}{
		{"with 10 models each", 100, models(10)},
		{"with 3 models each", 500, models(3)},
		{"without a split", allCustomers, []string{""}},
	} {
		customers := e.scaled(data.customers)
		e.flushRedis()
		before := e.redisBytes()
		e.store("calls", customers, months, data.splits)
		bytesEach := (e.redisBytes() - before) / float64(customers)

		rowsEach := days * len(routes()) * len(data.splits)
		e.report.AddRow(data.name, results.Number(float64(customers)), results.Number(bytesEach/float64(rowsEach)),
			results.Number(bytesEach/(1<<10)), results.Number(bytesEach*allCustomers/(1<<20)))
	}
}

// redisBytes returns the memory that Redis has allocated.
func (e *experiment) redisBytes() float64 {
	_, rest, _ := strings.Cut(e.env.Redis.Info("memory"), "used_memory:")
	used, err := strconv.ParseFloat(strings.Fields(rest)[0], 64)
	if err != nil {
		e.tb.Fatalf("cannot read the memory of Redis: %v", err)
	}
	return used
}

func (e *experiment) flushRedis() {
	if err := e.env.Redis.Client.FlushAll(e.tb.Context()).Err(); err != nil {
		e.tb.Fatalf("cannot flush Redis: %v", err)
	}
}

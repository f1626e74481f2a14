package pipeline

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/ledger"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// watchedFile is a state file that calls onWrite before each write.
type watchedFile struct {
	*state.File

	onWrite func()
}

func (f watchedFile) Write(records ...state.Record) error {
	f.onWrite()
	return f.File.Write(records...)
}

// Otherwise a crash right after a reload would lose usage without a warning.
func TestReloadOpensThePeriodBeforeRequestsUseTheQuota(t *testing.T) {
	p, _ := newTestPipeline(t, `routes: [{path: /a, upstream: "http://127.0.0.1:1"}]`)
	before := p.Snapshot()

	file := testutil.Must(state.Open(state.Options{Dir: t.TempDir()}))
	t.Cleanup(func() { _ = file.Close() })
	var atFirstWrite atomic.Pointer[routes.Snapshot]
	watched := watchedFile{File: file, onWrite: func() { atFirstWrite.CompareAndSwap(nil, p.Snapshot()) }}

	rates := limiter.New(limiter.Options{})
	t.Cleanup(rates.Close)
	counts := testutil.Must(ledger.Open(watched, time.Now()))
	p.options.Limits = limits.NewEnforcer(rates, counts, nil, zerolog.Nop(), time.Now)
	t.Cleanup(p.options.Limits.Close)

	cfg := parse(t, `routes: [{path: /a, upstream: "http://127.0.0.1:1", rate_limit: {quota: 5, per: day}}]`)
	p.Use(testutil.Must(p.Compile(cfg)))

	if atFirstWrite.Load() != before {
		t.Error("the period was not opened while the old configuration was in use")
	}
}

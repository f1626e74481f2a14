//go:build linux

package benchenv

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// program is the [testing.TB] of a program, so that benchmarks can use tests/harness. It has only the
// methods that these packages call.
type program struct {
	testing.TB // nil: the interface has an unexported method

	ctx      context.Context
	cleanups []func()
	failed   bool
}

// Main runs a benchmark as a program. Relative paths start at the root of the repository, wherever the program was
// started. The exit code is 1 if the benchmark fails.
func Main(benchmark func(tb testing.TB)) {
	if err := os.Chdir(harness.Path(".")); err != nil {
		log.Fatal(err)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends the program at once
	p := &program{ctx: ctx}
	ended := make(chan struct{})
	go func() { // a goroutine of its own, because Fatal ends it
		defer close(ended)
		defer p.cleanUp()
		benchmark(p)
	}()
	<-ended
	if p.failed {
		os.Exit(1)
	}
}

func (p *program) cleanUp() {
	for len(p.cleanups) > 0 {
		last := len(p.cleanups) - 1
		cleanup := p.cleanups[last]
		p.cleanups = p.cleanups[:last]
		cleanup()
	}
}

func (p *program) Helper()                  {}
func (p *program) Context() context.Context { return p.ctx }
func (p *program) Cleanup(cleanup func())   { p.cleanups = append(p.cleanups, cleanup) }
func (p *program) Failed() bool             { return p.failed }

func (p *program) Logf(format string, args ...any) { fmt.Fprintf(os.Stderr, format+"\n", args...) }

func (p *program) Error(args ...any) {
	p.failed = true
	fmt.Fprintln(os.Stderr, args...)
}

func (p *program) Errorf(format string, args ...any) { p.Error(fmt.Sprintf(format, args...)) }

func (p *program) Fatal(args ...any) {
	p.Error(args...)
	runtime.Goexit()
}

func (p *program) Fatalf(format string, args ...any) { p.Fatal(fmt.Sprintf(format, args...)) }

func (p *program) TempDir() string {
	dir, err := os.MkdirTemp("", "bench")
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

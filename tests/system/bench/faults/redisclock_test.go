package faults

import (
	"encoding/binary"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// clockLibrary is loaded into redis-server before libc. It adds the number of seconds in a file to the
// time of the system.
const clockLibrary = `
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
static volatile long long *skew;
__attribute__((constructor)) static void begin(void) {
	int fd = open(getenv("CLOCK_SKEW"), O_RDONLY);
	void *at = fd < 0 ? MAP_FAILED : mmap(0, 8, PROT_READ, MAP_SHARED, fd, 0);
	if (at == MAP_FAILED) abort();
	skew = at;
}
int clock_gettime(clockid_t id, struct timespec *t) {
	static int (*real)(clockid_t, struct timespec *);
	if (!real) real = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
	int r = real(id, t);
	if (!r && skew && (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE)) t->tv_sec += *skew;
	return r;
}
int gettimeofday(struct timeval *restrict t, void *restrict zone) {
	struct timespec now;
	int r = clock_gettime(CLOCK_REALTIME, &now);
	t->tv_sec = now.tv_sec;
	t->tv_usec = now.tv_nsec / 1000;
	return r;
}
time_t time(time_t *t) {
	struct timespec now;
	clock_gettime(CLOCK_REALTIME, &now);
	if (t) *t = now.tv_sec;
	return now.tv_sec;
}
`

// redisClock is the clock of a redis-server.
type redisClock struct{ file, library string }

// newRedisClock compiles clockLibrary. The clock is correct until it is set.
func newRedisClock(tb testing.TB) *redisClock {
	tb.Helper()
	dir := tb.TempDir()
	c := &redisClock{file: filepath.Join(dir, "skew"), library: filepath.Join(dir, "clock.so")}
	source := filepath.Join(dir, "clock.c")
	if err := os.WriteFile(source, []byte(clockLibrary), 0o600); err != nil {
		tb.Fatal(err)
	}
	compile := exec.Command("cc", "-shared", "-fPIC", "-O1", "-o", c.library, source, "-ldl")
	if out, err := compile.CombinedOutput(); err != nil {
		tb.Fatalf("cannot compile the clock of Redis: %v\n%s", err, out)
	}
	c.set(tb, 0)
	return c
}

// set changes the clock by whole seconds. redis-server has mapped the file, so it is written in place.
func (c *redisClock) set(tb testing.TB, ahead time.Duration) {
	tb.Helper()
	file, err := os.OpenFile(c.file, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		tb.Fatal(err)
	}
	defer file.Close()
	if err := binary.Write(file, binary.NativeEndian, int64(ahead/time.Second)); err != nil {
		tb.Fatal(err)
	}
}

// env returns the environment variables that make a redis-server use this clock.
func (c *redisClock) env() []string {
	return []string{"LD_PRELOAD=" + c.library, "CLOCK_SKEW=" + c.file}
}

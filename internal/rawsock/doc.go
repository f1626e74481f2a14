// Package rawsock reads and writes TCP connections with system calls that the Go scheduler does not see.
//
// A system call can block its thread. So the Go runtime has a monitor thread (sysmon), which looks for blocked threads
// and moves their goroutines to other threads. It sleeps while the process has nothing to do. An ordinary system call
// wakes it, and then it checks every 20 µs, at least 50 times.
//
// A gateway at partial load is idle between two requests, so nearly every request wakes the monitor thread. That costs
// CPU time, and is not needed: Go's sockets are non-blocking, so their calls return at once. This package uses
// [syscall.RawSyscall6] for them, which does not wake the monitor thread. Waiting, deadlines and Close are still
// handled by package net.
//
// This has two costs. A raw call must never block, because that would stop other goroutines and the garbage collector.
// And the monitor thread must still run now and then; see limitMonitorSleep.
//
// Raw calls are only used on Linux, on amd64 and arm64. Builds with the race detector use ordinary calls, because only
// ordinary calls tell it that a write to a socket happens before the read at the other end.
package rawsock

// Package rawsock reads and writes TCP connections with system calls that the Go scheduler does not see.
//
// A system call can block its thread. So the Go runtime has a monitor thread (sysmon), which looks for blocked threads and moves their
// goroutines to other ones. It sleeps while the process has nothing to do. An ordinary system call wakes it, and then it looks around
// every 20 µs, at least 50 times.
//
// A gateway at partial load is idle between two requests, so nearly every request wakes the monitor thread. That costs a sixth of the CPU
// time, and is not needed: Go's sockets are non-blocking, so their calls return at once. This package uses [syscall.RawSyscall] for them,
// which does not wake the monitor thread. Waiting, deadlines and Close are still those of package net.
//
// Only Linux on amd64 and arm64 has these calls. Other systems use the ordinary ones. So does the race detector, which learns the order of
// events from them.
package rawsock

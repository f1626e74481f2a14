//go:build linux && (amd64 || arm64) && !race

package rawsock

import (
	"syscall"
	"unsafe"
)

// maxRawBytes is the largest buffer for a raw call. The garbage collector has to wait for the end of such a call, so it must be short.
const maxRawBytes = 128 << 10

func read(fd uintptr, b []byte) (int, error) { return call(syscall.SYS_RECVFROM, fd, b, 0) }

// Write writes to a socket without waiting. It may write only a part of b.
func Write(fd uintptr, b []byte) (int, error) {
	return call(syscall.SYS_SENDTO, fd, b, syscall.MSG_NOSIGNAL)
}

// Peek reads from a socket without waiting. The bytes stay there for the next read.
func Peek(fd uintptr, b []byte) (int, error) {
	return call(syscall.SYS_RECVFROM, fd, b, syscall.MSG_PEEK)
}

// call makes a system call that cannot block: it fails for anything but a socket, and MSG_DONTWAIT also applies to blocking sockets.
func call(number, fd uintptr, b []byte, flags uintptr) (int, error) {
	size := uintptr(min(len(b), maxRawBytes))
	// The pointer must be converted inside the arguments. Only then does the compiler keep b in place during the call.
	n, _, errno := syscall.RawSyscall6(number, fd, uintptr(unsafe.Pointer(unsafe.SliceData(b))), size, flags|syscall.MSG_DONTWAIT, 0, 0)
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

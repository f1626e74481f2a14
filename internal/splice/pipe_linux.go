package splice

import (
	"cmp"
	"errors"
	"io"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

const (
	// capacity is how many bytes a pipe holds.
	capacity = 256 << 10
	// maxPipes bounds the kernel's memory to 8 MiB, and the file descriptors to 64.
	maxPipes = 32
)

var openPipes atomic.Int32 //nolint:gochecknoglobals // file descriptors belong to the process

// Pipe holds bytes on their way between two sockets. It is not safe for concurrent use.
type Pipe struct {
	readEnd, writeEnd int // file descriptors
	held              int // bytes
}

// Open returns an empty pipe that must be closed, or nil if none is available.
func Open() *Pipe {
	if count := openPipes.Add(1); count > maxPipes {
		openPipes.Add(-1)
		return nil
	}

	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
		openPipes.Add(-1)
		return nil
	}
	p := &Pipe{readEnd: ends[0], writeEnd: ends[1]}

	// A user who exceeds fs.pipe-user-pages-soft gets pipes of 8 KiB, which are slower than a copy.
	if _, err := unix.FcntlInt(uintptr(p.writeEnd), unix.F_SETPIPE_SZ, capacity); err != nil {
		p.Close()
		return nil
	}
	return p
}

// Close discards what the pipe holds. It must be called only once.
func (p *Pipe) Close() {
	_ = unix.Close(p.readEnd)
	_ = unix.Close(p.writeEnd)
	openPipes.Add(-1)
}

// Write copies bytes that were already read from the socket into an empty pipe. It may take only a part of b.
func (p *Pipe) Write(b []byte) (int, error) {
	n, err := unix.Write(p.writeEnd, b)
	if err != nil {
		return 0, os.NewSyscallError("write", err)
	}

	p.held += n
	return n, nil
}

// Fill waits for input on a socket, and moves at most limit bytes of it into an empty pipe. limit must be positive. At
// the end of the input, the error is io.EOF.
func (p *Pipe) Fill(read RawCall, limit int) (n int, err error) {
	waitErr := read(func(socket uintptr) bool {
		n, err = move(int(socket), p.writeEnd, min(limit, capacity))
		return !errors.Is(err, unix.EAGAIN)
	})
	p.held += n

	if n == 0 {
		return 0, cmp.Or(waitErr, err, io.EOF)
	}
	return n, nil
}

// Drain moves all that the pipe holds to a socket, and returns how many bytes it has moved.
func (p *Pipe) Drain(write RawCall) (sent int, err error) {
	waitErr := write(func(socket uintptr) bool {
		err = nil
		for sent < p.held && err == nil {
			var n int
			n, err = move(p.readEnd, int(socket), p.held-sent)
			sent += n
		}
		return !errors.Is(err, unix.EAGAIN)
	})

	p.held -= sent
	return sent, cmp.Or(waitErr, err)
}

// move moves at most size bytes from one file descriptor to another, without waiting.
func move(from, to, size int) (int, error) {
	for {
		n, err := unix.Splice(from, nil, to, nil, size, unix.SPLICE_F_NONBLOCK)
		if err == nil {
			return int(n), nil
		}
		if !errors.Is(err, unix.EINTR) {
			return 0, os.NewSyscallError("splice", err)
		}
	}
}

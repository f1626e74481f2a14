package server

import (
	"errors"
	"fmt"
	"os"
	"syscall"
)

// pollBarrier lets one goroutine at a time wait for Go's network poller.
//
// The scheduler consults the poller when a core has nothing to run, and otherwise only every 10 ms. A goroutine that
// calls [runtime.Gosched] stays runnable, and so keeps it from doing the first.
type pollBarrier struct {
	reader, writer *os.File // the ends of a pipe
	rawReader      syscall.RawConn
}

func newPollBarrier() (*pollBarrier, error) {
	reader, writer, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("cannot create a pipe: %w", err)
	}

	b := &pollBarrier{reader: reader, writer: writer}
	b.rawReader, err = reader.SyscallConn()
	if err != nil {
		return nil, errors.Join(err, b.close())
	}
	return b, nil
}

// wait returns when the poller has reported the sockets that are ready now. After close, it returns at once.
func (b *pollBarrier) wait() {
	var message [1]byte
	isSent := false

	// An ordinary read would find the byte at once. A raw one waits for the poller if its function returns false.
	_ = b.rawReader.Read(func(uintptr) (isDone bool) {
		if isSent {
			return true
		}
		_, err := b.writer.Write(message[:])
		isSent = err == nil
		return !isSent
	})

	if isSent {
		_, _ = b.reader.Read(message[:]) // fails only after close
	}
}

// close frees the pipe. Closing it again is not an error.
func (b *pollBarrier) close() error {
	if err := errors.Join(b.reader.Close(), b.writer.Close()); !errors.Is(err, os.ErrClosed) {
		return err
	}
	return nil
}

package proxy

import (
	"cmp"
	"errors"
	"io"
	"os"
	"sync"
	"syscall"

	"github.com/go-api-gateway-pro/gateway/internal/rawsock"
)

// socketCopySize is how many bytes a [socketCopy] moves at once.
const socketCopySize = 64 << 10

//nolint:gochecknoglobals // a pool is shared by nature
var socketCopyBuffers = sync.Pool{New: func() any { return new([socketCopySize]byte) }}

// socketCopy copies a download when no pipe is free, see maxPipes. It holds no buffer while it waits, so thousands of downloads share a few.
// That works because it only peeks at the upstream's socket. It removes bytes there after the client's socket has accepted them.
//
// Example: it peeks at 64 KiB, and the client accepts 20 KiB. It discards these 20 KiB. The other 44 KiB stay in the kernel for the next peek.
type socketCopy struct {
	download *splicedBody
	writeRaw func(func(uintptr) bool) error
	tryWrite func(client uintptr) bool // onWritable, stored to avoid an allocation for each write

	upstream          uintptr // file descriptor; valid only while onReadable is running
	readErr, writeErr error
}

// sendWithoutPipe sends the rest of the body with a [socketCopy].
func (s *splicedBody) sendWithoutPipe(writeRaw func(func(uintptr) bool) error) error {
	if err := s.sendBuffered(writeRaw); err != nil {
		return err
	}
	upstream := s.source.conn
	releaseBuffer(s.source.reader, upstream)
	c := &socketCopy{download: s, writeRaw: writeRaw}
	c.tryWrite = c.onWritable
	for onReadable := c.onReadable; s.left > 0 && c.writeErr == nil; {
		// Each part gets a new deadline, so the time that a slow client takes does not count against the upstream.
		_ = upstream.renewReadDeadline() // if the connection is closed, the read fails too
		if err := upstream.raw.Read(onReadable); err != nil || c.readErr != nil {
			return s.body.brokeOff(cmp.Or(err, c.readErr))
		}
	}
	return c.writeErr
}

// sendBuffered sends the part of the body that was read together with the header.
func (s *splicedBody) sendBuffered(writeRaw func(func(uintptr) bool) error) error {
	for reader := s.source.reader; reader.Buffered() > 0; {
		early, _ := reader.Peek(reader.Buffered()) // does not block. No buffer holds minSpliced bytes, so all of this is body
		sent, err := whenReady(writeRaw, func(client int) (int, error) { return rawsock.Write(uintptr(client), early) })
		if s.count(sent); err != nil {
			return err
		}
		_, _ = reader.Discard(sent) // cannot fail
	}
	return nil
}

func (s *splicedBody) count(sent int) {
	s.body.ex.BytesSent += int64(sent)
	s.left -= int64(sent)
}

// onReadable copies one part, and waits for the client if necessary. It returns false to wait for the upstream.
func (c *socketCopy) onReadable(upstream uintptr) (isDone bool) {
	c.upstream, c.readErr = upstream, nil
	if err := c.writeRaw(c.tryWrite); err != nil {
		c.writeErr = err
	}
	return !errors.Is(c.readErr, syscall.EAGAIN)
}

// onWritable copies one part if the upstream has sent one. It returns false to wait for the client.
func (c *socketCopy) onWritable(client uintptr) (isDone bool) {
	buffer := socketCopyBuffers.Get().(*[socketCopySize]byte)
	defer socketCopyBuffers.Put(buffer)
	n, err := rawsock.Peek(c.upstream, buffer[:min(c.download.left, socketCopySize)])
	if n == 0 {
		c.readErr = cmp.Or(err, io.ErrUnexpectedEOF)
		return true
	}
	sent, err := rawsock.Write(client, buffer[:n])
	if err != nil {
		if errors.Is(err, syscall.EAGAIN) {
			return false
		}
		c.writeErr = os.NewSyscallError("write", err)
		return true
	}
	c.download.count(sent)
	if n, _ := rawsock.Discard(c.upstream, buffer[:sent]); n < sent {
		c.readErr = io.ErrUnexpectedEOF // a retry would send these bytes to the client twice
	}
	return true
}

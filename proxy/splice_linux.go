package proxy

import (
	"cmp"
	"errors"
	"io"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// minSpliced is the size of the smallest body that is worth a pipe.
	minSpliced = 1 << 20
	// pipeSize is how many bytes the kernel moves at once.
	pipeSize = 256 << 10
	// maxPipes is how many downloads are spliced at the same time. Others use a [socketCopy]. A pipe needs two file descriptors, and
	// slow clients must not use up those that are reserved for upstreams.
	maxPipes = 32
)

// splicedBody is a download that the kernel can copy from the upstream to the client, through a pipe. See splice(2).
//
// [responseBody.WriteTo] passes it to fasthttp, which passes it to the method ReadFrom of the client's connection. That method calls SpliceTo,
// or Read if the client has TLS. TestSlowDownloadsUseFewPipes fails if a new version of fasthttp breaks this chain.
type splicedBody struct {
	body   *responseBody
	source *http1Body
	left   int64 // bytes that the upstream has still to send
}

// spliceable returns the body as a [splicedBody], or nil if it is small, encrypted or chunked, or if the gateway must see its content.
func (r *responseBody) spliceable() io.Reader {
	source, ok := r.source.(*http1Body)
	if !ok || source.conn.isTLS || source.conn.raw == nil || r.ex.OnBody != nil {
		return nil
	}
	if left := int64(r.size) - r.ex.BytesSent; left >= minSpliced {
		return &splicedBody{body: r, source: source, left: left}
	}
	return nil
}

// Read implements [io.Reader].
func (s *splicedBody) Read(p []byte) (int, error) {
	if s.left == 0 {
		return 0, io.EOF // fasthttp has not seen the spliced bytes, and would wait for them
	}
	n, err := s.body.Read(p)
	s.left -= int64(n)
	return n, err
}

// SpliceTo sends the rest of the body, which must have size bytes. writeRaw is [syscall.RawConn.Write] of the client, with its timeout. SpliceTo
// returns 0 and no error if the body must be read instead.
func (s *splicedBody) SpliceTo(writeRaw func(func(uintptr) bool) error, size int64) (int64, error) {
	if size != s.left {
		return 0, nil
	}
	var err error
	if pipe, ok := s.openPipe(); ok {
		defer s.closePipe(pipe)
		err = s.sendThrough(pipe, writeRaw)
	} else {
		err = s.sendWithoutPipe(writeRaw)
	}
	s.body.ended = err == nil
	return size - s.left, err
}

// openPipe returns false if too many pipes are open.
func (s *splicedBody) openPipe() (pipe [2]int, ok bool) {
	pipes := &s.body.ex.upstream.backends.pipes
	if pipes.Add(1) > maxPipes || unix.Pipe2(pipe[:], unix.O_CLOEXEC|unix.O_NONBLOCK) != nil {
		pipes.Add(-1)
		return pipe, false
	}
	if _, err := unix.FcntlInt(uintptr(pipe[1]), unix.F_SETPIPE_SZ, pipeSize); err != nil {
		s.closePipe(pipe)
		return pipe, false // fs.pipe-user-pages-soft is reached, and a small pipe is slower than copying
	}
	return pipe, true
}

func (s *splicedBody) closePipe(pipe [2]int) {
	_, _ = unix.Close(pipe[0]), unix.Close(pipe[1])
	s.body.ex.upstream.backends.pipes.Add(-1)
}

// sendThrough sends the rest of the body through a pipe.
func (s *splicedBody) sendThrough(pipe [2]int, writeRaw func(func(uintptr) bool) error) error {
	for s.left > 0 {
		n, err := s.fill(pipe[1])
		if err != nil {
			return s.body.brokeOff(err)
		}
		s.body.ex.BytesSent += int64(n)
		sent, err := drain(pipe[0], writeRaw, n)
		if s.left -= int64(sent); err != nil {
			return err
		}
	}
	return nil
}

// fill moves the next part of the body into an empty pipe. It returns 0 and no error if it had to read that part into the buffer instead.
// The next call then moves it.
func (s *splicedBody) fill(pipe int) (int, error) {
	c, reader, most := s.source.conn, s.source.reader, int(min(s.left, pipeSize))
	if early, _ := reader.Peek(min(reader.Buffered(), most)); len(early) > 0 { // it was read together with the header
		n, err := unix.Write(pipe, early)
		if err != nil {
			return 0, err
		}
		return reader.Discard(n)
	}
	if err := c.renewReadDeadline(); err != nil {
		return 0, err
	}
	n, err := whenReady(c.raw.Read, func(socket int) (int, error) {
		n, err := splice(socket, pipe, most)
		if (errors.Is(err, syscall.EAGAIN) || errors.Is(err, io.ErrUnexpectedEOF)) && !hasNoInput(uintptr(socket)) {
			return 0, nil // only an ordinary read gets past TCP urgent data, see TestDownloadWithUrgentData
		}
		return n, err
	})
	if n == 0 && err == nil {
		if _, err = reader.Peek(1); errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
	}
	return n, err
}

// drain moves n bytes from a pipe to the client. After an error, it returns how many it has moved.
func drain(pipe int, writeRaw func(func(uintptr) bool) error, n int) (sent int, err error) {
	for sent < n && err == nil {
		var moved int
		moved, err = whenReady(writeRaw, func(socket int) (int, error) { return splice(pipe, socket, n-sent) })
		sent += moved
	}
	return sent, err
}

// whenReady repeats move until the socket is ready for it. repeat is a method of [syscall.RawConn].
func whenReady(repeat func(func(uintptr) bool) error, move func(socket int) (int, error)) (n int, err error) {
	waitErr := repeat(func(socket uintptr) bool {
		n, err = move(int(socket))
		return !errors.Is(err, syscall.EAGAIN)
	})
	return n, cmp.Or(waitErr, err)
}

func splice(from, to, most int) (int, error) {
	for {
		switch n, err := unix.Splice(from, nil, to, nil, most, unix.SPLICE_F_NONBLOCK); {
		case n > 0:
			return int(n), nil
		case !errors.Is(err, syscall.EINTR):
			return 0, cmp.Or(err, io.ErrUnexpectedEOF)
		}
	}
}

package server

import (
	"net"
	"sync/atomic"

	"github.com/go-api-gateway-pro/gateway/internal/buffers"
)

const (
	// maxRecordBatch is the maximum size of one batched write, in bytes. It is large enough for the largest write of an
	// HTTP/2 connection.
	maxRecordBatch = 96 << 10

	// recordOverhead is the least that TLS adds to the plaintext of a record: 5 bytes of header and 16 of
	// authentication tag. It must not be higher than the real overhead. Write would then count too little plaintext,
	// and would hold back the last record while it waits for more.
	recordOverhead = 21

	// maxAlert is an upper bound on the size of a TLS alert. Records this small never start a batch. After a failed
	// write, more data is still expected but only an alert follows, so a batch that it started would never be flushed,
	// and its buffer would never return to the pool.
	maxAlert = 512
)

// recordBatcher sits between crypto/tls and the socket, and sends all TLS records of one write in one system call.
// crypto/tls alone would make a call for each record, which holds at most 16 KiB.
//
// Example: expect(40000) is followed by records with 16,384, 16,384 and 7,232 bytes of plaintext. Writing the third one
// sends all three. So they are sent before tls.Conn.Write returns, and it sees errors and timeouts as usual.
type recordBatcher struct {
	net.Conn

	// expected is how many bytes of plaintext are still to come. While it is zero or less, records are sent at once.
	expected atomic.Int64

	// The fields below need no lock, because crypto/tls never calls Write concurrently.
	size  int     // bytes in batch
	batch *[]byte // a buffer from recordBatches, or nil if no record is waiting
}

//nolint:gochecknoglobals // a pool is shared by nature
var recordBatches = buffers.Pool{Size: maxRecordBatch, Max: 128} // 12 MiB

// expect announces that n bytes are about to be written to the tls.Conn, so that Write can recognize their last record.
func (r *recordBatcher) expect(n int) { r.expected.Store(int64(n)) }

// Write sends one TLS record, or adds it to the batch if more records are expected.
func (r *recordBatcher) Write(record []byte) (int, error) {
	content := max(len(record)-recordOverhead, 0)
	remaining := r.expected.Add(-int64(content))
	isLast := remaining <= 0

	if r.batch != nil && r.size+len(record) > maxRecordBatch {
		if err := r.flush(); err != nil {
			return 0, err
		}
	}

	canStartBatch := !isLast && len(record) > maxAlert && len(record) <= maxRecordBatch
	if r.batch == nil && canStartBatch {
		r.batch = recordBatches.Get() // nil if all buffers are in use
	}
	if r.batch == nil {
		return r.Conn.Write(record)
	}

	r.size += copy((*r.batch)[r.size:], record)
	if isLast {
		return len(record), r.flush()
	}
	return len(record), nil
}

// flush sends the batch, and returns its buffer to the pool.
func (r *recordBatcher) flush() error {
	_, err := r.Conn.Write((*r.batch)[:r.size])

	recordBatches.Put(r.batch)
	r.batch = nil
	r.size = 0
	return err
}

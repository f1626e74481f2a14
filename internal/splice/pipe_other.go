//go:build !linux

package splice

import "errors"

// Pipe exists only on Linux.
type Pipe struct{}

// Open returns nil.
func Open() *Pipe { return nil }

// Close does nothing.
func (*Pipe) Close() {}

// Write fails.
func (*Pipe) Write([]byte) (int, error) { return 0, errors.ErrUnsupported }

// Fill fails.
func (*Pipe) Fill(RawCall, int) (int, error) { return 0, errors.ErrUnsupported }

// Drain fails.
func (*Pipe) Drain(RawCall) (int, error) { return 0, errors.ErrUnsupported }

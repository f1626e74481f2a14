package state

import "go.etcd.io/bbolt"

// WriteLaterHeader marks a file as one of the next format.
func WriteLaterHeader(tx *bbolt.Tx) error { return writeHeader(tx, header{Format: format + 1}) }

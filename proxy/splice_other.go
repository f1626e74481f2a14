//go:build !linux

package proxy

import "io"

// spliceable returns nil, because only Linux can copy between sockets.
func (r *responseBody) spliceable() io.Reader { return nil }

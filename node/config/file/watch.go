package file

import (
	"bytes"
	"context"
	"reflect"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/textfile"
)

const (
	pollInterval = 500 * time.Millisecond
	// stableTime is how long the files must stay the same before a change is reported. A file that is only half written
	// can be valid, and yet lack the line that protects a route.
	stableTime = time.Second
)

// Watch calls changed after each change of a configuration file or its api_keys_file, until ctx is canceled. It also
// calls changed once at the start, because the files may have changed since they were read.
//
// It polls the contents. That works on every file system, and for a file that is edited, replaced, or behind the
// symbolic links of a ConfigMap; but see [IsMountPoint]. Comparing size and modification time would not be enough,
// because Nix gives all files the same time.
func Watch(ctx context.Context, path string, changed func()) {
	var last Contents
	keysPath := ""
	changedAt := time.Now()
	isReported := false

	for isRunning := true; isRunning; isRunning = deadline.Sleep(ctx, pollInterval) {
		// Ignore read errors, which leave the text nil. The callback reads the file again, and reports the error.
		var current Contents
		current.Text, _ = textfile.Read(path)
		if !bytes.Equal(current.Text, last.Text) {
			keysPath = APIKeysPath(path, current.Text) // only after a change, because it parses the text
		}
		current.APIKeys, _ = textfile.Read(keysPath)

		if !reflect.DeepEqual(current, last) {
			last = current
			changedAt = time.Now()
			isReported = false
		} else if !isReported && time.Since(changedAt) >= stableTime {
			isReported = true
			changed()
		}
	}
}

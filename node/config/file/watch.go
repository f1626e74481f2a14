package file

import (
	"context"
	"os"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

const (
	pollInterval = 250 * time.Millisecond
	// stableTime is how long the files must stay the same before a change is reported. Half a file can be valid, for
	// example without the line that protects a route.
	stableTime = time.Second
)

// Watch calls changed after each change of a configuration file or its api_keys_file, until ctx ends. It also calls it
// once at the start, because the files may have changed since they were read.
//
// It polls, because that works on every file system, and in the same way for a file that is edited, replaced, mounted
// alone, or behind the symbolic links of a Kubernetes ConfigMap.
func Watch(ctx context.Context, path string, changed func()) {
	config, keys := watchedFile{path: path}, watchedFile{}
	changedAt, isReported := time.Now(), false
	for {
		isConfigChanged := config.poll()
		if isConfigChanged {
			text, _ := os.ReadFile(path) // changed reads it again, and reports the error
			keys.path = APIKeysPath(path, text)
		}
		if keys.poll() || isConfigChanged {
			changedAt, isReported = time.Now(), false
		} else if !isReported && time.Since(changedAt) >= stableTime {
			isReported = true
			changed()
		}
		if !deadline.Sleep(ctx, pollInterval) {
			return
		}
	}
}

type watchedFile struct {
	path string
	last os.FileInfo // nil: the file was missing
}

// poll reports whether the file has changed since the last call.
func (f *watchedFile) poll() bool {
	before := f.last
	f.last, _ = os.Stat(f.path) // nil after an error
	if before == nil || f.last == nil {
		return before != f.last
	}
	return !os.SameFile(before, f.last) || before.Size() != f.last.Size() || before.Mode() != f.last.Mode() ||
		!before.ModTime().Equal(f.last.ModTime())
}

package file

import (
	"bytes"
	"context"
	"os"
	"reflect"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

const (
	pollInterval = 500 * time.Millisecond
	// stableTime is how long the files must stay the same before a change is reported. Half a file can be valid, for
	// example without the line that protects a route.
	stableTime = time.Second
)

// Watch calls changed after each change of a configuration file or its api_keys_file, until ctx ends. It also calls it
// once at the start, because the files may have changed since they were read.
//
// It polls the contents. That works on every file system, and for a file that is edited, replaced, mounted alone or
// behind the symbolic links of a ConfigMap. Size and time would not do: Nix gives all files the same time.
func Watch(ctx context.Context, path string, changed func()) {
	var last Contents
	keysPath := ""
	changedAt := time.Now()
	isReported := false
	for isRunning := true; isRunning; isRunning = deadline.Sleep(ctx, pollInterval) {
		var now Contents // a text is nil while its file cannot be read; changed reads it again, and reports the error
		if now.Text, _ = os.ReadFile(path); !bytes.Equal(now.Text, last.Text) {
			keysPath = APIKeysPath(path, now.Text) // not in each round, because it parses the text
		}
		if now.APIKeys, _ = os.ReadFile(keysPath); !reflect.DeepEqual(now, last) {
			last, changedAt, isReported = now, time.Now(), false
		} else if !isReported && time.Since(changedAt) >= stableTime {
			isReported = true
			changed()
		}
	}
}

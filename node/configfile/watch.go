package configfile

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/fsnotify/fsnotify"
)

// stableTime is how long the file must stay the same before a change is reported. Half a file can be valid, for example
// without the line that protects a route.
const stableTime = time.Second

// Watcher reports changes of a configuration file and of its api_keys_file.
type Watcher struct {
	events  <-chan fsnotify.Event
	errors  <-chan error
	rewatch func() error // needed after the file was replaced
	state   func() fileState
	close   func() error
}

// fileState shows whether somebody is still writing.
type fileState struct {
	size    int64 // total of all files
	changed time.Time
}

// NewWatcher watches the file and its directory: editors replace files, Kubernetes replaces a symbolic link in the
// directory, and a file that is mounted alone into a container changes without the directory.
func NewWatcher(path string) (*Watcher, error) {
	watcher, err := fsnotify.NewWatcher()
	if err != nil {
		return nil, fmt.Errorf("cannot watch for configuration changes: %w", err)
	}
	for _, watched := range []string{filepath.Dir(path), path} {
		if err := watcher.Add(watched); err != nil {
			_ = watcher.Close()
			return nil, fmt.Errorf("cannot watch %s: %w", watched, err)
		}
	}
	return &Watcher{
		events: watcher.Events, errors: watcher.Errors, close: watcher.Close,
		rewatch: func() error { return watcher.Add(path) }, state: func() fileState { return stateOf(path) },
	}, nil
}

func stateOf(path string) fileState {
	var state fileState
	text, _ := os.ReadFile(path)
	for _, file := range []string{path, APIKeysPath(path, text)} {
		if info, err := os.Stat(file); err == nil {
			state.size += info.Size()
			if info.ModTime().After(state.changed) {
				state.changed = info.ModTime()
			}
		}
	}
	return state
}

// Close stops watching.
func (w *Watcher) Close() error { return w.close() }

// Run calls changed after each change until ctx ends, and failed when watching fails.
func (w *Watcher) Run(ctx context.Context, changed func(), failed func(error)) {
	check := time.NewTimer(stableTime) // also for changes before this call
	defer check.Stop()
	waiting, last := true, w.state()
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.events:
		case err := <-w.errors:
			failed(err)
		case <-check.C:
			if now := w.state(); now != last {
				last = now
				check.Reset(stableTime)
				continue
			}
			waiting = false
			_ = w.rewatch() // if the file is missing, the directory is still watched
			changed()
			continue
		}
		if !waiting {
			waiting, last = true, w.state()
			check.Reset(stableTime)
		}
	}
}

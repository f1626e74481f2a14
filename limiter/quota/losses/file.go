package losses

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/state"
)

// The state file has one value, which is a [record] with only its Unsent entries.
const (
	fileTable = "losses"
	fileKey   = "unsent"
)

const (
	// retryInterval is the time after which a failed save is repeated.
	retryInterval = time.Second
	// closeTimeout is how long a stopping node waits for the last save.
	closeTimeout = 5 * time.Second
)

// File is the part of a [state.File] that a [Saver] uses.
type File interface {
	Write(records ...state.Record) error
	Get(table, key string) ([]byte, error)
	Dir() string
}

// Saver keeps a node's announcements of unsent usage in its state file. Otherwise, if the only node or all nodes ended
// during a Redis outage, nobody would be left to warn of the usage that they had admitted.
//
// It saves no entries of other nodes. It could miss their tombstones while it is stopped, and then warn in vain.
type Saver struct {
	tracker *Tracker
	file    File
	log     zerolog.Logger

	nodes []string // this process, and the earlier ones whose entries the file had
	saved []byte   // the value in the file

	changed chan struct{} // has a value if the record may have changed
	stop    chan struct{}
	stopped chan struct{} // is closed after the last save
}

// Announcement is a process's warning of unsent usage, as a state file has it.
type Announcement struct{ entry unsent }

// ReadAnnouncements returns the announcements in a state file, by process. get reads a value of that file.
func ReadAnnouncements(get func(table, key string) ([]byte, error)) (map[string]Announcement, error) {
	saved, err := get(fileTable, fileKey)
	if err != nil || saved == nil {
		return nil, err
	}
	found, err := decodeRecord(saved)
	if err != nil {
		return nil, err
	}

	announcements := map[string]Announcement{}
	for process, entry := range found.Unsent {
		announcements[process] = Announcement{entry: entry}
	}
	return announcements, nil
}

// Restore adds an announcement, unless the tracker has a later one of that process. The zero value adds nothing.
func (t *Tracker) Restore(process string, announcement Announcement) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.record.merge(record{Unsent: map[string]unsent{process: announcement.entry}})
}

// StartSaver adds what earlier processes have left in the file to the tracker. The caller must call [Saver.Notify]
// whenever the tracker broadcasts, and [Saver.Close] after its last change.
func StartSaver(tracker *Tracker, file File, log zerolog.Logger) (*Saver, error) {
	saved, err := file.Get(fileTable, fileKey)
	if err != nil {
		return nil, fmt.Errorf("cannot read the record of lost usage: %w", err)
	}

	var earlier record
	if saved != nil {
		if earlier, err = decodeRecord(saved); err != nil {
			return nil, fmt.Errorf("cannot read the record of lost usage in %s: %w", file.Dir(), err)
		}
	}

	tracker.mu.Lock()
	tracker.record.merge(earlier)
	tracker.mu.Unlock()

	s := &Saver{
		tracker: tracker,
		file:    file,
		log:     log,
		nodes:   append(slices.Collect(maps.Keys(earlier.Unsent)), tracker.node),
		saved:   saved,
		changed: make(chan struct{}, 1),
		stop:    make(chan struct{}),
		stopped: make(chan struct{}),
	}
	go s.run()
	return s, nil
}

// Notify makes the saver write the file soon, if the entries have changed. It does not block.
func (s *Saver) Notify() {
	select {
	case s.changed <- struct{}{}:
	default:
	}
}

// Close writes the last changes. If the disk hangs, it returns after closeTimeout.
func (s *Saver) Close() {
	close(s.stop)

	select {
	case <-s.stopped:
	case <-time.After(closeTimeout):
		s.log.Error().Msg("limiter: stopping before the state file has the record of lost usage")
	}
}

func (s *Saver) run() {
	defer close(s.stopped)

	var retry <-chan time.Time
	for {
		select {
		case <-s.stop:
			s.save()
			return
		case <-s.changed:
		case <-retry:
		}

		// During an outage of Redis, the tracker may never broadcast again.
		retry = nil
		if isSaved := s.save(); !isSaved {
			retry = time.After(retryInterval)
		}
	}
}

// save writes the entries unless the file has them.
func (s *Saver) save() (isSaved bool) {
	value := s.encode()
	if bytes.Equal(value, s.saved) {
		return true
	}

	if err := s.file.Write(state.Record{Table: fileTable, Key: fileKey, Value: value}); err != nil {
		// The node's status reports a file that cannot be written.
		s.log.Debug().Err(err).Msg("limiter: cannot save the record of lost usage")
		return false
	}

	s.saved = value
	if value != nil {
		s.log.Info().Msg("limiter: saved which periods have usage that redis lacks")
	}
	return true
}

// encode returns the value for the file, which is nil if all usage has been sent.
func (s *Saver) encode() []byte {
	s.tracker.mu.Lock()
	defer s.tracker.mu.Unlock()

	entries := map[string]unsent{}
	for _, node := range s.nodes {
		if entry := s.tracker.record.Unsent[node]; len(entry.Periods) > 0 {
			entries[node] = entry
		}
	}
	if len(entries) == 0 {
		return nil
	}

	value, _ := json.Marshal(record{Unsent: entries}) // cannot fail
	return value
}

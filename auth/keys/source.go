package keys

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"
)

// maxStartTime is how long a starting node waits for the keys of its issuers.
const maxStartTime = 30 * time.Second

var (
	// ErrUnavailable means that no public keys were loaded yet.
	ErrUnavailable = errors.New("no verification keys loaded yet")
	// ErrNoKey means that no key matches a token.
	ErrNoKey = errors.New("no key matches the algorithm and kid")
)

// errInvalidKeys means that keys were read but rejected.
var errInvalidKeys = errors.New("invalid keys")

// Sources are the files and endpoints with the keys of one or several issuers.
type Sources []*Source

// Generation returns a number that changes whenever keys change.
func (s Sources) Generation() uint64 {
	var sum uint64
	for _, source := range s {
		sum += source.generation.Load()
	}
	return sum
}

// Refresh asks each source for new keys, and waits at most 1 s for each. It skips sources that have just been read.
func (s Sources) Refresh() {
	for _, source := range s {
		source.schedule.requestAndWait()
	}
}

// Find returns the keys that match the algorithm and kid of a token. If there are none, the error is [ErrNoKey], or
// [ErrUnavailable] if a source has not loaded its keys yet. Find also fails if too many keys match.
func (s Sources) Find(algorithm, id string) ([]any, error) {
	var found []any
	allLoaded := true
	for _, source := range s {
		keys, loaded := source.current()
		allLoaded = allLoaded && loaded
		found = append(found, candidates(keys, algorithm, id)...)
	}

	switch {
	case len(found) == 0 && !allLoaded:
		return nil, ErrUnavailable
	case len(found) == 0:
		return nil, ErrNoKey
	case len(found) > maxTriedKeys:
		return nil, fmt.Errorf("%d keys match the algorithm and kid, the limit is %d", len(found), maxTriedKeys)
	}
	return found, nil
}

// Source keeps the keys of a file or a JWKS endpoint up to date. If a refresh fails, the last
// valid keys stay in use. An unknown kid triggers an early refresh.
type Source struct {
	name     string // kind and location, as in "file /keys.pem"
	kind     string // kindFile or kindJWKS
	host     string // of a JWKS endpoint
	read     func(ctx context.Context) ([]byte, error)
	parse    func(text []byte) ([]key, error) // returns the valid keys, and an error for the others
	schedule *refreshSchedule
	log      zerolog.Logger
	metrics  sourceMetrics
	stop     context.CancelFunc

	startedAt  time.Time              // set before the first fetch
	set        atomic.Pointer[keySet] // nil until the first success
	failure    atomic.Pointer[error]  // of the latest fetch that has failed
	generation atomic.Uint64          // incremented when keys change
	replacing  sync.Mutex             // held while set is replaced
}

// keySet is one version of the keys of a source. It is never modified.
type keySet struct {
	keys      []key
	text      []byte    // the document that the keys were parsed from
	fetchedAt time.Time // when the document was first fetched
	isShared  bool      // another node has fetched it
}

// current returns the keys in use. ok is false if none were loaded yet.
func (s *Source) current() (keys []key, ok bool) {
	if set := s.set.Load(); set != nil {
		return set.keys, true
	}
	return nil, false
}

// fetch makes one attempt to refresh the keys, and reports whether it has succeeded.
func (s *Source) fetch(ctx context.Context) bool {
	s.schedule.start()
	err := s.load(ctx)
	s.recordResult(err)
	s.schedule.finish(err)
	return err == nil
}

// load reads the keys and replaces them if they have changed.
func (s *Source) load(ctx context.Context) error {
	text, err := s.read(ctx)
	if err != nil {
		return err
	}
	if set := s.set.Load(); set != nil && !set.isShared && bytes.Equal(text, set.text) {
		return nil
	}

	keys, err := s.parse(text)
	if len(keys) == 0 {
		return errors.Join(errInvalidKeys, err)
	}
	if err != nil {
		s.log.Warn().Err(err).Msg("ignoring invalid JWT keys, using the others")
	}

	s.replacing.Lock()
	defer s.replacing.Unlock()
	s.replaceLocked(&keySet{keys: keys, text: text, fetchedAt: time.Now()})
	return nil
}

func (s *Source) replaceLocked(set *keySet) {
	s.set.Store(set)
	s.generation.Add(1)
	s.metrics.keys.Set(float64(len(set.keys)))
	s.log.Info().Int("keys", len(set.keys)).Bool("from_other_node", set.isShared).Msg("JWT keys loaded")
}

// recordResult counts an attempt in the metrics, and logs it if it failed.
func (s *Source) recordResult(err error) {
	switch {
	case err == nil:
		s.metrics.recordSuccess()
		return
	case errors.Is(err, errInvalidKeys):
		s.metrics.invalid.Inc()
	default:
		s.metrics.failed.Inc()
	}

	s.failure.Store(&err)
	if _, loaded := s.current(); !loaded && time.Since(s.startedAt) >= maxStartTime {
		s.log.Error().Err(err).Msg("cannot load JWT keys, tokens that need them get a 503")
		return
	}
	s.log.Warn().Err(err).Msg("failed to refresh JWT keys, keeping cached keys")
}

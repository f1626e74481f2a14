// Package keys holds the public keys that verify tokens. They come from files and JWKS endpoints.
//
// A [Keyring] refreshes them in the background. It survives configuration reloads, so a reload loses no keys even while
// their endpoint is down. A request only waits for a refresh if its key is unknown, and for at most 1 s. There is a
// minimum interval between refreshes, so clients cannot flood the endpoint by sending unknown key IDs. If a source is
// unavailable or returns invalid keys, the last valid keys stay in use. Without any keys, all tokens are rejected.
package keys

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
)

// Keyring holds the public keys for token verification and refreshes them. It outlives Verifiers,
// so that a reload keeps the keys. It is safe for concurrent use.
type Keyring struct {
	client  *http.Client
	log     zerolog.Logger
	metrics metrics
	ctx     context.Context
	close   context.CancelFunc
	running sync.WaitGroup

	shared *replicated.Group
	// documents has the JWKS documents that the nodes share, by source name. It must not be used while mu is held,
	// because it calls onDocument, which locks mu.
	documents *replicated.Map

	mu        sync.Mutex         // guards the fields below
	sources   map[string]*Source // by kind and location, as in "file /keys.pem"
	startedAt time.Time          // when the first configuration was put into use
	first     Sources            // the sources of that configuration
}

// Values of the source label in metrics.
const (
	kindFile = "file"
	kindJWKS = "jwks"
)

// Options configure a Keyring.
type Options struct {
	// Client fetches JWKS documents. The default does not follow redirects, because they could lead
	// to a URL without TLS.
	Client     *http.Client
	Log        zerolog.Logger
	Registerer prometheus.Registerer
	// Shared is the group through which nodes share JWKS documents. If it is nil, keys stay on this node.
	Shared *replicated.Group
}

// New returns an empty Keyring. It must be closed.
func New(opts Options) *Keyring {
	if opts.Client == nil {
		opts.Client = newJWKSClient()
	}
	if opts.Shared == nil {
		opts.Shared = replicated.NewGroup(replicated.Options{Now: time.Now})
	}

	k := &Keyring{
		client:  opts.Client,
		log:     opts.Log,
		metrics: newMetrics(opts.Registerer),
		sources: map[string]*Source{},
		shared:  opts.Shared,
	}
	k.documents = k.shared.NewMap(replicated.MapOptions{Name: "jwks", Capacity: maxDocuments, OnChange: k.onDocument})
	k.ctx, k.close = context.WithCancel(context.Background())
	return k
}

// Close stops refreshing keys. Verifiers continue to work with the keys that are already loaded.
func (k *Keyring) Close() {
	k.close()
	k.running.Wait()
}

// Retain starts refreshing the keys of these sources and stops refreshing all others. Call it when the configuration
// that has opened them takes effect.
func (k *Keyring) Retain(sources Sources) {
	k.replaceSources(sources)

	// onDocument ignores a JWKS from another node if its source is not in use. Replay any that arrived too early.
	for _, s := range sources {
		k.onDocument(replicated.Entry{Key: s.name, Value: k.documents.Get(s.name)})
	}
}

func (k *Keyring) replaceSources(sources Sources) {
	k.mu.Lock()
	defer k.mu.Unlock()

	for name, s := range k.sources {
		if !slices.Contains(sources, s) {
			s.stop()
			delete(k.sources, name)
		}
	}

	if k.startedAt.IsZero() {
		k.startedAt = time.Now()
		k.first = sources
	}

	usedKinds := map[string]bool{}
	for _, s := range sources {
		usedKinds[s.kind] = true
		if k.sources[s.name] == nil {
			k.startLocked(s)
		}
	}

	for _, kind := range []string{kindFile, kindJWKS} {
		if !usedKinds[kind] {
			k.metrics.deleteSource(kind)
		}
	}
}

// IsReady reports whether a starting node has loaded the keys of all its issuers, and so may report ready. After 30 s
// it reports true even if keys are missing, because the node can still serve the other issuers.
//
// Issuers that a reload adds do not count. All nodes reload at the same time, so all would become unready at once.
func (k *Keyring) IsReady() bool {
	k.mu.Lock()
	defer k.mu.Unlock()

	isPending := func(s *Source) bool {
		_, loaded := s.current()
		return !loaded && k.sources[s.name] == s
	}
	return time.Since(k.startedAt) >= maxStartTime || !slices.ContainsFunc(k.first, isPending)
}

// Failure returns why a JWKS endpoint has given no keys, or "" if all have keys or are still waiting for their first
// fetch. The issuer may still verify tokens with a secret or a key file. The text can have several lines.
func (k *Keyring) Failure() string {
	k.mu.Lock()
	defer k.mu.Unlock()

	for _, name := range slices.Sorted(maps.Keys(k.sources)) {
		source := k.sources[name]
		_, loaded := source.current()
		err := source.failure.Load()
		if loaded || err == nil {
			continue
		}

		if errors.Is(*err, errInvalidKeys) {
			return source.host + " returned " + (*err).Error() // the errors of a download name the host themselves
		}
		return (*err).Error()
	}
	return ""
}

// startLocked registers a source, and starts the goroutine that refreshes it.
func (k *Keyring) startLocked(s *Source) {
	var ctx context.Context
	ctx, s.stop = context.WithCancel(k.ctx)
	s.startedAt = time.Now()
	k.sources[s.name] = s

	k.running.Go(func() {
		for s.schedule.waitUntilDue(ctx) {
			hasFetched := s.fetch(ctx)
			k.share(s, hasFetched)
		}
	})
}

// Open returns the sources for a key file and a JWKS endpoint, either of which can be "". The file must be valid, but
// the endpoint may be unavailable.
//
// Open returns an existing source for the same file or URL if there is one: either one that is being refreshed, or one
// in opened, which lists the results of earlier calls for the same configuration. New sources are not refreshed until
// [Keyring.Retain] is called.
func (k *Keyring) Open(file, jwksURL string, opened Sources) (Sources, error) {
	var sources Sources

	if file != "" {
		s := k.findOrCreateSource(opened, kindFile, file, func() *Source {
			return &Source{
				read:     readFile(file),
				parse:    parsePEM,
				schedule: newRefreshSchedule(fileInterval, fileInterval),
			}
		})
		if _, ok := s.current(); !ok {
			if err := s.load(k.ctx); err != nil {
				return nil, err
			}
		}
		sources = append(sources, s)
	}

	if jwksURL != "" {
		endpoint, err := url.Parse(jwksURL)
		if err != nil {
			return nil, errors.New("jwks_url is not a URL") // err quotes the URL, whose query can have a secret
		}
		sources = append(sources, k.findOrCreateSource(opened, kindJWKS, jwksURL, func() *Source {
			return &Source{
				host:     endpoint.Host,
				read:     fetchJWKS(k.client, jwksURL),
				parse:    parseJWKS,
				schedule: newRefreshSchedule(jwksRefresh, jwksInterval),
			}
		}))
	}

	return sources, nil
}

func (k *Keyring) findOrCreateSource(opened Sources, kind, location string, create func() *Source) *Source {
	k.mu.Lock()
	defer k.mu.Unlock()

	name := kind + " " + location
	if i := slices.IndexFunc(opened, func(s *Source) bool { return s.name == name }); i >= 0 {
		return opened[i]
	}
	if s := k.sources[name]; s != nil {
		return s
	}

	s := create()
	s.name = name
	s.kind = kind
	s.metrics = k.metrics.source(kind)

	withoutQuery, _, _ := strings.Cut(name, "?") // a query can have a secret
	s.log = k.log.With().Str("source", withoutQuery).Logger()
	return s
}

func readFile(path string) func(context.Context) ([]byte, error) {
	return func(context.Context) ([]byte, error) {
		file, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		defer file.Close()
		return readLimited(file)
	}
}

// CheckFile returns an error if a file has no valid key, or a block that cannot be read.
func CheckFile(path string) error {
	text, err := readFile(path)(context.Background())
	if err != nil {
		return err
	}

	keys, err := parsePEM(text)
	if len(keys) == 0 || errors.As(err, &unreadableError{}) {
		return err
	}
	return nil
}

// newJWKSClient returns the default HTTP client for JWKS endpoints. It does not follow redirects. It keeps no idle
// connections, because requests are minutes apart.
func newJWKSClient() *http.Client {
	return &http.Client{
		Transport: &http.Transport{
			Proxy:                  http.ProxyFromEnvironment,
			DisableKeepAlives:      true,
			DisableCompression:     true,
			MaxResponseHeaderBytes: 64 << 10,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

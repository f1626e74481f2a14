// Package refusal keeps the latest requests that the gateway has answered with an error of its own, for GET /refusals
// and the cluster page.
//
// It keeps only a sample. Refusals are grouped into kinds by route and error code, and each kind keeps its last few
// entries, so a flood of one kind does not evict the others. Only the first refusals of each second are recorded; the
// rest cost just a lock and a map lookup. Use the access log to find a particular request, and the metrics for exact
// numbers.
package refusal

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

const (
	// MaxListed is the most entries that [Log.Latest] and [Merge] return. It is also the most kinds that a [Log] keeps.
	MaxListed = 100
	// maxPerKind is how many entries a kind keeps, and how many of its refusals are sampled per second.
	maxPerKind = 5
	// maxPerSecond is how many refusals of all kinds are sampled per second.
	maxPerSecond = 200
)

// Kind groups the refusals with the same route and error code.
type Kind struct {
	Route string `json:"route"`
	Code  string `json:"code"` // a problem code, or "denied" for the response of an authorization service
}

// Refusal is the record of a rejected request.
type Refusal struct {
	Kind
	Request

	At      time.Time `json:"at"`
	Node    string    `json:"node"`
	Status  int       `json:"status"`
	Caller  string    `json:"caller"`            // the claim whose limit is exhausted, else the user, else the address
	Reason  string    `json:"reason"`            // a few words, such as "monthly quota used up"
	Cause   string    `json:"cause"`             // as in the "error" field of the access log
	Setting string    `json:"setting,omitempty"` // such as routes[2].rate_limit

	// Culprit and Share name the full bulkhead that has caused the refusal, if any: its upstream, and what it holds.
	Culprit string      `json:"culprit,omitempty"`
	Share   budget.Kind `json:"share,omitempty"`

	// Limit and LimitKey name the bucket that has rejected the request, for GET /limits/LIMIT?key=KEY.
	Limit    string `json:"limit,omitempty"`
	LimitKey string `json:"limit_key,omitempty"`

	// Count is how many refusals with this caller and cause were sampled. During a flood, the real number is higher.
	Count uint64 `json:"count"`
}

// Request identifies a rejected request. It has neither the query nor the headers, because they can contain
// credentials.
type Request struct {
	ID       string `json:"request_id"`
	Method   string `json:"method"`
	Host     string `json:"host"`
	Path     string `json:"path"`
	ClientIP string `json:"client_ip"`
	User     string `json:"user,omitempty"`
	Plan     string `json:"plan,omitempty"`
}

// repeats reports whether both records have the same caller and the same cause.
func (r *Refusal) repeats(other *Refusal) bool {
	isSameCaller := r.ClientIP == other.ClientIP && r.User == other.User && r.LimitKey == other.LimitKey
	return isSameCaller && r.Cause == other.Cause
}

// Log holds the latest refusals of one node. The zero value is ready to use. It is safe for concurrent use.
type Log struct {
	mu      sync.Mutex // guards the fields below
	kinds   map[Kind]*sample
	sampled window // enforces maxPerSecond
}

// sample holds the latest refusals of one kind.
type sample struct {
	entries []Refusal // at least one, newest first
	sampled window    // enforces maxPerKind
}

// window counts events in the current second.
type window struct {
	second int64
	count  int
}

// allow counts an event, and reports whether it is among the first limit events of its second.
func (w *window) allow(now time.Time, limit int) bool {
	if now.Unix() != w.second {
		*w = window{second: now.Unix()}
	}

	w.count++
	return w.count <= limit
}

// Add records a refusal. It only calls describe if the refusal is sampled. It copies the strings in the result, so they
// may point into the buffers of the request.
func (l *Log) Add(now time.Time, kind Kind, describe func() Refusal) {
	if !l.admit(now, kind) {
		return
	}

	record := describe()
	// For a built-in endpoint, the route is the request's path, which points into a buffer that is reused.
	kind.Route = strings.Clone(kind.Route)
	record.Kind = kind
	record.At = now.UTC()
	record.Count = 1
	record.mask()

	l.mu.Lock()
	defer l.mu.Unlock()

	if l.kinds == nil {
		l.kinds = map[Kind]*sample{}
	}

	s := l.kinds[kind]
	if s == nil {
		if len(l.kinds) == MaxListed {
			l.evictOldestLocked()
		}
		s = &sample{sampled: window{second: now.Unix(), count: 1}}
		l.kinds[kind] = s
	}
	s.entries = Merge([]Refusal{record}, s.entries)
}

// evictOldestLocked deletes the kind that has gone longest without a new entry.
func (l *Log) evictOldestLocked() {
	byLatestEntry := func(a, b *sample) int { return a.entries[0].At.Compare(b.entries[0].At) }
	oldest := slices.MinFunc(slices.Collect(maps.Values(l.kinds)), byLatestEntry)
	delete(l.kinds, oldest.entries[0].Kind)
}

// admit reports whether a refusal is within the sampling rates, and so is to be recorded. A refusal that is skipped
// does not increase any [Refusal.Count], because Add never finds out who its caller is.
func (l *Log) admit(now time.Time, kind Kind) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	// Check the kind first, so that a flood of one kind does not use up maxPerSecond.
	if s := l.kinds[kind]; s != nil {
		isKindAllowed := s.sampled.allow(now, maxPerKind)
		if !isKindAllowed {
			return false
		}
	}
	return l.sampled.allow(now, maxPerSecond)
}

// Latest returns the entries, newest first, with their Node set to node.
func (l *Log) Latest(node string) []Refusal {
	var all []Refusal

	l.mu.Lock()
	for _, s := range l.kinds {
		all = append(all, s.entries...)
	}
	l.mu.Unlock()

	for i := range all {
		all[i].Node = node
	}
	return Merge(all)
}

// Merge returns the latest entries of several lists, newest first. Entries of one kind with the same caller and cause
// become one entry, with the sum of their counts. The result is never nil.
func Merge(lists ...[]Refusal) []Refusal {
	all := slices.Concat(lists...)
	slices.SortStableFunc(all, func(a, b Refusal) int { return b.At.Compare(a.At) })

	merged := []Refusal{}
	indexes := map[Kind][]int{} // where the entries of each kind are in merged
	for _, record := range all {
		sameKind := indexes[record.Kind]

		repeated := slices.IndexFunc(sameKind, func(i int) bool { return record.repeats(&merged[i]) })
		if repeated >= 0 {
			merged[sameKind[repeated]].Count += record.Count
			continue
		}

		if len(sameKind) < maxPerKind && len(merged) < MaxListed {
			indexes[record.Kind] = append(sameKind, len(merged))
			merged = append(merged, record)
		}
	}
	return merged
}

const (
	maxCauseBytes = 400
	maxFieldBytes = 128
)

// mask hides what may be a credential, and replaces each string with a short, printable copy.
func (r *Refusal) mask() {
	// Look for tokens in a longer prefix of the path than is kept in the end. If the path were cut to its final length
	// first, the cut could split a token, and its first part would not be recognized and masked.
	r.Path = secret.InPath(shorten(r.Path, 2*maxFieldBytes))
	r.Cause = secret.InError(shorten(r.Cause, maxCauseBytes))

	for _, text := range []*string{&r.ID, &r.Method, &r.Host, &r.Path, &r.Caller, &r.Plan, &r.LimitKey} {
		*text = shorten(*text, maxFieldBytes)
	}
	r.User = shorten(r.User, auth.MaxNameBytes) // the page blocks this name, so it must stay whole
}

// shorten truncates text and makes it printable. It always copies, because text can point into a connection's buffer.
func shorten(text string, maxBytes int) string {
	if len(text) > maxBytes {
		text = text[:maxBytes] + "…"
	}
	return strings.Clone(telemetry.Sanitize(text))
}

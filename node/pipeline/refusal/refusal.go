// Package refusal keeps the latest requests that the gateway has answered with an error of its own, for GET /refusals
// and the cluster page.
//
// It is a sample, stratified by route and error code: each such kind keeps its last few entries, so a flood of one kind
// does not evict the others. Only the first refusals of each second are described. The rest cost a lock and a map
// lookup. Use the access log to find a particular request, and the metrics for exact numbers.
package refusal

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

const (
	// MaxListed is the length of a full list.
	MaxListed = 100
	// maxPerKind is how many entries a kind keeps, and how many of its refusals are described in a second.
	maxPerKind = 5
	// maxPerSecond is how many refusals of all kinds are described in a second.
	maxPerSecond = 200
)

// Kind is what similar refusals have in common.
type Kind struct {
	Route string `json:"route"`
	Code  string `json:"code"` // a problem code, or "denied" for the response of an authorization service
}

// Refusal is a refused request.
type Refusal struct {
	Kind
	Request

	At      time.Time `json:"at"`
	Node    string    `json:"node"`
	Status  int       `json:"status"`
	Cause   string    `json:"cause"`             // the field error of the access log
	Setting string    `json:"setting,omitempty"` // such as routes[2].rate_limit

	// Limit and LimitKey name the bucket that has rejected the request, for GET /limits/LIMIT?key=KEY.
	Limit    string `json:"limit,omitempty"`
	LimitKey string `json:"limit_key,omitempty"`

	// Count is how many refusals with this caller and cause were sampled. In a flood, there were more.
	Count uint64 `json:"count"`
}

// Request has neither the query nor the headers, because they can contain credentials.
type Request struct {
	ID       string `json:"request_id"`
	Method   string `json:"method"`
	Host     string `json:"host"`
	Path     string `json:"path"`
	ClientIP string `json:"client_ip"`
	User     string `json:"user,omitempty"`
}

// repeats reports whether the same caller was refused for the same reason.
func (r *Refusal) repeats(other *Refusal) bool {
	return r.Cause == other.Cause && r.ClientIP == other.ClientIP && r.User == other.User && r.LimitKey == other.LimitKey
}

// Log has the latest refusals of one node. The zero value is ready to use. It is safe for concurrent use.
type Log struct {
	mu        sync.Mutex // guards the fields below
	kinds     map[Kind]*sample
	described window
}

// sample has the latest refusals of one kind.
type sample struct {
	entries   []Refusal // at least one, newest first
	described window
}

// window counts events in the current second.
type window struct {
	second int64
	count  int
}

func (w *window) allow(now time.Time, limit int) bool {
	if now.Unix() != w.second {
		*w = window{second: now.Unix()}
	}
	w.count++
	return w.count <= limit
}

// Add records a refusal. It only calls describe if the refusal is part of the sample, and copies the texts of the
// result.
func (l *Log) Add(now time.Time, kind Kind, describe func() Refusal) {
	if !l.admit(now, kind) {
		return
	}
	r := describe()
	kind.Route = strings.Clone(kind.Route) // the label of a built-in endpoint is the path of the request
	r.Kind, r.At, r.Count = kind, now.UTC(), 1
	r.mask()

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.kinds == nil {
		l.kinds = map[Kind]*sample{}
	}
	if l.kinds[kind] == nil {
		if len(l.kinds) == MaxListed {
			byAge := func(a, b *sample) int { return a.entries[0].At.Compare(b.entries[0].At) }
			delete(l.kinds, slices.MinFunc(slices.Collect(maps.Values(l.kinds)), byAge).entries[0].Kind)
		}
		l.kinds[kind] = &sample{described: window{second: now.Unix(), count: 1}}
	}
	l.kinds[kind].entries = Merge([]Refusal{r}, l.kinds[kind].entries)
}

// admit reports whether a refusal is part of the sample. The others are not counted: their callers are unknown.
func (l *Log) admit(now time.Time, kind Kind) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.kinds[kind]

	return (s == nil || s.described.allow(now, maxPerKind)) && l.described.allow(now, maxPerSecond)
}

// Latest returns the entries, newest first, with the name of this node.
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

// Merge returns the latest entries of several lists, newest first. Repetitions become one entry.
func Merge(lists ...[]Refusal) []Refusal {
	all := slices.Concat(lists...)
	slices.SortStableFunc(all, func(a, b Refusal) int { return b.At.Compare(a.At) })
	merged := []Refusal{}
	indexes := map[Kind][]int{}
	for _, r := range all {
		ofKind := indexes[r.Kind]
		if i := slices.IndexFunc(ofKind, func(i int) bool { return r.repeats(&merged[i]) }); i >= 0 {
			merged[ofKind[i]].Count += r.Count
		} else if len(ofKind) < maxPerKind && len(merged) < MaxListed {
			indexes[r.Kind] = append(ofKind, len(merged))
			merged = append(merged, r)
		}
	}
	return merged
}

const (
	maxCauseBytes = 400
	maxFieldBytes = 128
)

// mask hides what may be a credential, and replaces each text with a short, printable copy.
func (r *Refusal) mask() {
	// The margin allows recognizing a token that begins just before the cutoff.
	r.Path = secret.InPath(shorten(r.Path, 2*maxFieldBytes))
	r.Cause = secret.InError(shorten(r.Cause, maxCauseBytes))
	for _, text := range []*string{&r.ID, &r.Method, &r.Host, &r.Path, &r.User, &r.LimitKey} {
		*text = shorten(*text, maxFieldBytes)
	}
}

// shorten always copies, because the text can point into the buffer of a connection.
func shorten(text string, maxBytes int) string {
	if len(text) > maxBytes {
		text = text[:maxBytes] + "…"
	}
	return strings.Clone(telemetry.Sanitize(text))
}

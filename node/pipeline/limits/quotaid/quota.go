package quotaid

import (
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// Quota describes a quota of a configuration. Limits that share their counts are one Quota. It is stored as JSON, so
// fields can only be added.
type Quota struct {
	// DefaultID follows from the configuration alone. Together with Per, it identifies the quota in a [Table].
	DefaultID string `json:"default_id"`
	Per       string `json:"per"`

	Assignment

	Name    string `json:"name,omitempty"` // as it is written in the file, so a variable is not expanded
	Setting string `json:"setting"`        // where it first appears in the file, such as routes[2].rate_limit

	// KeyBy is in the order that the keys of the counts have. After an edit, that can differ from the file.
	KeyBy    []string `json:"key_by"`
	CostFrom string   `json:"cost_from,omitempty"`
	TimeZone string   `json:"time_zone"`
	// SeparatePlans are the plans whose callers have buckets of their own.
	SeparatePlans []string `json:"separate_plans,omitempty"`
	// HistoryDays is history_days, or 0 if the quota has no history.
	HistoryDays int `json:"history_days,omitzero"`

	Traits Traits `json:"traits"`

	// RemovedAt is when a configuration without this quota was loaded, or zero if the latest one has it.
	RemovedAt time.Time `json:"removed_at,omitzero"`

	isInferred bool // it is a result of [Infer], so most of its settings are unknown
}

// Assignment says where a quota counts.
type Assignment struct {
	ID         string    `json:"id"`
	AssignedAt time.Time `json:"assigned_at"`
	// Generation is how often the default ID had to give up its ID, because another quota had inherited it.
	Generation int `json:"generation,omitzero"`
}

// Traits are what an edited quota is recognized by. All but Owners and Numbers are empty outside of routes.
type Traits struct {
	Owners     Trait `json:"owners,omitempty"` // the routes and plans that have the quota, or global_rate_limit
	Paths      Trait `json:"paths,omitempty"`
	Resources  Trait `json:"resources,omitempty"` // the last literal segment of each path
	Segments   Trait `json:"segments,omitempty"`  // all literal segments
	Hosts      Trait `json:"hosts,omitempty"`
	Conditions Trait `json:"conditions,omitempty"`
	Methods    Trait `json:"methods,omitempty"`
	Numbers    Trait `json:"numbers,omitempty"`
	Upstreams  Trait `json:"upstreams,omitempty"`
}

// AddPaths adds the paths of a route, and their segments.
func (t *Traits) AddPaths(paths ...string) {
	isNotLiteral := func(segment string) bool { return segment == "" || segment == "*" || segment[0] == ':' }

	for _, path := range paths {
		segments := slices.DeleteFunc(strings.Split(path, "/"), isNotLiteral)

		t.Paths.Add(path)
		t.Segments.Add(segments...)
		if len(segments) > 0 {
			t.Resources.Add(segments[len(segments)-1])
		}
	}
}

// Trait is a set of values, as sorted checksums. The values themselves are not stored, because they can be secrets.
type Trait []uint32

// Add adds values to the set.
func (t *Trait) Add(values ...string) {
	for _, value := range values {
		sum := crc32.ChecksumIEEE([]byte(value))
		if i, isFound := slices.BinarySearch(*t, sum); !isFound {
			*t = slices.Insert(*t, i, sum)
		}
	}
}

// countShared returns how many values are in both sets.
func (t Trait) countShared(other Trait) (shared int) {
	for _, sum := range t {
		if other.has(sum) {
			shared++
		}
	}
	return shared
}

func (t Trait) has(sum uint32) bool {
	_, isFound := slices.BinarySearch(t, sum)
	return isFound
}

func (t Trait) overlaps(other Trait) bool { return slices.ContainsFunc(t, other.has) }

// without returns the values that are not in the other set.
func (t Trait) without(other Trait) Trait { return slices.DeleteFunc(slices.Clone(t), other.has) }

// key is an ID with a period. Each period has counts of its own.
type key struct{ id, per string }

// entryKey identifies the quota in a [Table].
func (q *Quota) entryKey() key { return key{id: q.DefaultID, per: q.Per} }

// countKey identifies the counts of the quota.
func (q *Quota) countKey() key { return key{id: q.ID, per: q.Per} }

// isLifetime reports whether the quota never resets.
func (q *Quota) isLifetime() bool { return q.Per == limiter.Lifetime }

// hasKeysOf reports whether both quotas have the same key_by, apart from its order and the case of header names.
func (q *Quota) hasKeysOf(other *Quota) bool {
	isMissing := func(name string) bool {
		return !slices.ContainsFunc(other.KeyBy, func(otherName string) bool {
			return name == otherName || (strings.HasPrefix(name, "header:") && strings.EqualFold(name, otherName))
		})
	}
	return len(q.KeyBy) == len(other.KeyBy) && !slices.ContainsFunc(q.KeyBy, isMissing)
}

// continueCount makes q count where another quota has counted.
func (q *Quota) continueCount(earlier *Quota) {
	q.ID = earlier.ID
	if q.hasKeysOf(earlier) && earlier.hasKeysOf(q) {
		q.KeyBy = earlier.KeyBy
	}
}

// describeOld names a quota of an earlier configuration. IDs are not shown, because they contain the values of
// variables.
func (q *Quota) describeOld() string {
	if q.Name != "" {
		return "the quota " + q.Name
	}
	return "the quota in the old " + q.Setting
}

package apikeys

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"
)

// change is one modification of a stored key: either a rotation, which adds a secret, or a JSON merge patch of one
// field, such as {"at": 1, "claims": {"plan": null}}. Each change has its own entry in the replicated map, so
// concurrent changes only overwrite each other if they set the same field.
type change struct {
	// At orders the changes of a key. It is in Unix microseconds, and later than every change that the writer has seen.
	At int64 `json:"at"`
	// OthersUntil is set only in a rotation. All earlier secrets of the key expire no later than this time, even
	// secrets that the rotating node did not know about.
	OthersUntil time.Time `json:"others_until,omitzero"`
	// Requires is for forward compatibility. This release ignores unknown fields, so a later release must put any new
	// restriction on a key here. This release cannot enforce such a restriction, and so rejects the key.
	Requires map[string]*any `json:"requires,omitempty"`

	name  string // "scope", "claims", "claims.NAME", or secretPrefix and the hash of the new secret
	value json.RawMessage
}

// withChange returns a copy of changes in which the named change has a new value, or is removed if value is empty. The
// result is sorted, in the same order on all nodes.
func withChange(changes []change, name string, value []byte) []change {
	changes = slices.DeleteFunc(slices.Clone(changes), func(c change) bool { return c.name == name })

	if len(value) > 0 {
		c := change{name: name, value: value}
		if json.Unmarshal(value, &c) != nil {
			// applyChanges skips changes that have OthersUntil. Clear it, so that applyChanges decodes the value, gets
			// the same error, and marks the key as unsupported.
			c.OthersUntil = time.Time{}
		}
		changes = append(changes, c)
	}

	slices.SortFunc(changes, func(a, b change) int {
		return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.name, b.name))
	})
	return changes
}

// applyChanges computes the key's current scope and claims. It starts with their values at creation (k.entry), and
// applies the changes, which must be sorted. It marks the key as unsupported if this release cannot fully understand
// the entry or a change.
func (k *Key) applyChanges(changes []change) {
	var fields struct {
		change

		Scope  string             `json:"scope"`
		Claims map[string]*string `json:"claims"`
	}

	k.changes = changes
	k.IsUnsupported = json.Unmarshal(k.entry, &fields) != nil || k.isUnreadable

	// Each change is a merge patch, so decoding it into the same struct applies it.
	for _, c := range changes {
		// Skip rotations to save time: they change neither scope nor claims, and a key can have thousands.
		isPlainRotation := !c.OthersUntil.IsZero() && c.Requires == nil
		if !isPlainRotation && json.Unmarshal(c.value, &fields) != nil {
			k.IsUnsupported = true
		}
	}

	k.Scope = fields.Scope
	k.Claims = withoutRemoved(fields.Claims)
	k.IsUnsupported = k.IsUnsupported || len(withoutRemoved(fields.Requires)) > 0 || k.validate() != nil
}

// withoutRemoved returns the members of a JSON object that are not null. In a merge patch, null removes a member.
func withoutRemoved[T any](members map[string]*T) map[string]T {
	kept := map[string]T{}
	for name, value := range members {
		if value != nil {
			kept[name] = *value
		}
	}
	return kept
}

package apikeys

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"
)

// change is a rotation, or a JSON merge patch of one field, such as {"at": 1, "claims": {"plan": null}}. Each has its
// own entry, so concurrent changes only replace each other if they set the same field.
type change struct {
	At int64 `json:"at"` // Unix microseconds; later than every change of the key that the writer has seen
	// OthersUntil is when a rotation ends all earlier secrets at the latest, even those that its writer did not know.
	OthersUntil time.Time `json:"others_until,omitzero"`
	// Requires is where later releases must put restrictions, because other unknown fields are ignored.
	Requires map[string]*any `json:"requires,omitempty"`

	name  string // "scope", "claims", "claims.NAME", or secretPrefix and the hash of the new secret
	value json.RawMessage
}

// withChange returns a copy of changes in which one is replaced, or removed if value is empty. All nodes sort alike.
func withChange(changes []change, name string, value []byte) []change {
	changes = slices.DeleteFunc(slices.Clone(changes), func(c change) bool { return c.name == name })
	if c := (change{name: name, value: value}); len(value) > 0 {
		if json.Unmarshal(value, &c) != nil {
			c.OthersUntil = time.Time{} // so that applyChanges gets the same error, and refuses the key
		}
		changes = append(changes, c)
	}
	slices.SortFunc(changes, func(a, b change) int {
		return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.name, b.name))
	})
	return changes
}

// applyChanges sets the scope and the claims from the key's own entry and its sorted changes.
func (k *Key) applyChanges(changes []change) {
	var fields struct {
		change

		Scope  string             `json:"scope"`
		Claims map[string]*string `json:"claims"`
	}
	k.changes, k.IsUnsupported = changes, json.Unmarshal(k.entry, &fields) != nil || k.isUnreadable
	for _, c := range changes {
		isPlainRotation := !c.OthersUntil.IsZero() && c.Requires == nil // a key can have thousands
		if !isPlainRotation && json.Unmarshal(c.value, &fields) != nil {
			k.IsUnsupported = true
		}
	}
	k.Scope, k.Claims = fields.Scope, withoutRemoved(fields.Claims)
	k.IsUnsupported = k.IsUnsupported || len(withoutRemoved(fields.Requires)) > 0 || k.validate() != nil
}

// withoutRemoved returns the members of a JSON object that are not null.
func withoutRemoved[T any](members map[string]*T) map[string]T {
	kept := map[string]T{}
	for name, value := range members {
		if value != nil {
			kept[name] = *value
		}
	}
	return kept
}

package configfile

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// Merge replaces the shared sections of own with the sections of pushed. The other lines of own stay as they are, with
// comments and variables. If pushed has node-local sections, they must be the same as in own. A shared section of own
// must not be missing in pushed. The result may be invalid; the caller must parse it.
func Merge(own, pushed []byte) ([]byte, error) { return merge(own, pushed, false) }

// MergeAccepted is [Merge] for a push that the cluster has accepted. It removes the shared sections that pushed lacks:
// a node that has missed pushes can have a section that one of them has removed. It ignores the node-local sections of
// pushed, because a node that joins later can have other settings than the nodes that agreed.
func MergeAccepted(own, pushed []byte) ([]byte, error) { return merge(own, pushed, true) }

func merge(own, pushed []byte, isAccepted bool) ([]byte, error) {
	head, ownSections, err := splitSections(own)
	if err != nil {
		return nil, fmt.Errorf("cannot change this node's file: %w", err)
	}
	_, pushedSections, err := splitSections(pushed)
	if err != nil {
		return nil, err
	}
	if !isAccepted {
		err = errors.Join(checkNodeLocal(ownSections, pushedSections), checkComplete(ownSections, pushedSections))
	}
	if err != nil {
		return nil, err
	}
	var extensions, others strings.Builder // extensions come first, because an anchor must come before its aliases
	add := func(s section) {
		if strictyaml.IsExtension(s.name) {
			extensions.WriteString(s.text)
		} else {
			others.WriteString(s.text)
		}
	}
	for _, s := range ownSections {
		if i := sectionIndex(pushedSections, s.name); i >= 0 && !IsNodeLocal(s.name) {
			add(pushedSections[i])
		} else if !isShared(s.name) {
			add(s)
		}
	}
	for _, s := range pushedSections {
		if !IsNodeLocal(s.name) && sectionIndex(ownSections, s.name) < 0 {
			add(s)
		}
	}
	text := []byte(head + extensions.String() + others.String())
	if err := verifyMerge(text, ownSections, pushed); err != nil {
		return nil, err
	}
	return text, nil
}

// verifyMerge checks that the merged text has the same values as its parts. An alias could now refer to another anchor.
func verifyMerge(text []byte, own []section, pushed []byte) error {
	_, merged, err := splitSections(text)
	if err == nil {
		err = checkNodeLocal(own, merged)
	}
	if hash := Hash(text); err == nil && (hash == "" || hash != Hash(pushed)) {
		err = errors.New("its meaning would change: anchors for other sections must be in a section whose name begins with x-")
	}
	if err != nil {
		return fmt.Errorf("cannot put the sections into this node's file: %w", err)
	}
	return nil
}

// checkNodeLocal rejects node-local sections that differ from this node's. The errors have no values, which
// may be secrets.
func checkNodeLocal(own, others []section) error {
	var errs []error
	for _, s := range others {
		if !IsNodeLocal(s.name) {
			continue
		}
		ownValues := map[string]any{}
		if i := sectionIndex(own, s.name); i >= 0 {
			ownValues = valuesByKey(own[i].value)
		}
		if keys := differingKeys(ownValues, valuesByKey(s.value)); len(keys) > 0 {
			errs = append(errs, &strictyaml.Problem{Line: s.value.Line, Path: s.name, Text: fmt.Sprintf(
				"belongs to each node: must be absent or equal to the node's own, differs in %s", strings.Join(keys, ", "))})
		}
	}
	return errors.Join(errs...)
}

// checkComplete rejects a push that lacks a shared section of this node. Otherwise, a forgotten section could make
// routes public.
func checkComplete(own, pushed []section) error {
	var errs []error
	for _, s := range own {
		if isShared(s.name) && !isEmpty(s.value) && sectionIndex(pushed, s.name) < 0 {
			errs = append(errs, &strictyaml.Problem{Path: s.name, Text: fmt.Sprintf(
				"must not be missing, because the nodes have this section; to remove it, push %q without a value", s.name+":")})
		}
	}
	return errors.Join(errs...)
}

// isEmpty reports whether a section has no value, or only {} or [].
func isEmpty(n *yaml.Node) bool {
	if n.Kind == yaml.MappingNode || n.Kind == yaml.SequenceNode {
		return len(n.Content) == 0
	}
	return n.Tag == "!!null"
}

// valuesByKey returns the values of a section before variables are replaced. A value that is not a section gets the key
// "its value", which fits into the error of checkNodeLocal.
func valuesByKey(n *yaml.Node) map[string]any {
	out := map[string]any{}
	if n.Decode(&out) == nil {
		return out
	}
	var value any
	_ = n.Decode(&value) // nil if it cannot be decoded
	return map[string]any{"its value": value}
}

func differingKeys(a, b map[string]any) []string {
	var out []string
	for key, value := range a {
		if other, both := b[key]; !both || !reflect.DeepEqual(value, other) {
			out = append(out, key)
		}
	}
	for key := range b {
		if _, both := a[key]; !both {
			out = append(out, key)
		}
	}
	slices.Sort(out)
	return out
}

// Shared returns the text of the sections that all nodes share, and of the extensions that they can
// reference through aliases.
func Shared(text []byte) ([]byte, error) {
	_, all, err := splitSections(text)
	if err != nil {
		return nil, err
	}
	keysFile, _ := findAPIKeysFile(text)
	var out strings.Builder
	for _, s := range all {
		if !IsNodeLocal(s.name) && (keysFile == nil || s.name != apiKeysKey) {
			out.WriteString(s.text)
		}
	}
	return []byte(out.String()), nil
}

package strictyaml

import (
	"reflect"
	"slices"

	"go.yaml.in/yaml/v3"
)

// entry is a key of a section and its value.
type entry struct{ key, value *yaml.Node }

// entries returns the entries of a section, including what merge keys such as `<<: *defaults` add. The section's own
// keys take precedence, and earlier merged sections take precedence over later ones. done has the sections that were
// already visited. They are skipped, because they have nothing more to add.
func (d *decoder) entries(n *yaml.Node, typ reflect.Type, path string, done map[*yaml.Node]bool) (all []entry) {
	for n.Kind == yaml.AliasNode {
		n = n.Alias
	}

	if done[n] {
		return nil
	}
	done[n] = true
	if n.Kind != yaml.MappingNode {
		d.failType(n, join(path, "<<"), "a section of keys, or a list of them", reflect.TypeFor[entry]())
		return nil
	}

	var merged []*yaml.Node
	for pair := range slices.Chunk(n.Content, 2) {
		key := pair[0]
		value := pair[1]
		isNumber := len(all) > 0 && isRestOfNumber(entry{key, value}, all[len(all)-1])
		switch {
		case isNumber && !isSecretKey(typ, all[len(all)-1].key.Value):
			number := all[len(all)-1]
			d.fail(number.value, join(path, number.key.Value),
				"must be a number without a comma, got %q; write no thousands separator, and a point for a fraction",
				number.value.Value+","+key.Value)
		case d.mayBePartOfSecret(key, typ):
			d.failPartOfSecret(key, path)
		case !d.checkKey(entry{key, value}, path):
			// It has been reported.
		case key.Tag != "!!merge" || path == "":
			// An ordinary key. At the top level, << is treated as one too, and so is rejected as unknown. Some
			// top-level sections are local to a node, so the file's own keys must show which sections it has.
			all = append(all, entry{key, value})
		case value.Kind == yaml.SequenceNode:
			merged = append(merged, value.Content...)
		default:
			merged = append(merged, value)
		}
	}

	if len(merged) == 0 {
		return all
	}

	known := map[string]bool{}
	for _, e := range all {
		known[e.key.Value] = true
	}
	for _, other := range merged {
		before := len(all)
		for _, e := range d.entries(other, typ, path, done) {
			if known[e.key.Value] {
				at := join(path, e.key.Value)
				d.Replaced[at] = append(d.Replaced[at], e.value)
			} else {
				all = append(all, e)
			}
		}

		// Only now, so that a duplicate within the merged section is still reported.
		for _, e := range all[before:] {
			known[e.key.Value] = true
		}
	}
	return all
}

package strictyaml

import "go.yaml.in/yaml/v3"

// withMergedKeys returns the keys and values of a section, including what merge keys such as `<<: *defaults` add. The
// section's own keys win, and then the first merged section.
func (d *decoder) withMergedKeys(n *yaml.Node, path string) []*yaml.Node {
	return d.mergeKeys(n, path, map[*yaml.Node]bool{})
}

// mergeKeys is withMergedKeys without the sections in done, because a section can contain itself.
func (d *decoder) mergeKeys(n *yaml.Node, path string, done map[*yaml.Node]bool) []*yaml.Node {
	for n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	if done[n] {
		return nil
	}
	done[n] = true
	if n.Kind != yaml.MappingNode {
		d.fail(n, join(path, "<<"), "must be a section of keys, or a list of them, got %s", TypeOf(n))
		return nil
	}
	var content, others []*yaml.Node
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, value := n.Content[i], n.Content[i+1]
		switch {
		case key.Tag != "!!merge" || path == "":
			// A file must show which sections it has, because some belong to the node.
			content = append(content, key, value)
		case value.Kind == yaml.SequenceNode:
			others = append(others, value.Content...)
		default:
			others = append(others, value)
		}
	}
	for _, other := range others {
		content = append(content, d.withoutKeysOf(content, d.mergeKeys(other, path, done), path)...)
	}
	return content
}

// withoutKeysOf returns the keys and values of added whose keys are not in content.
func (d *decoder) withoutKeysOf(content, added []*yaml.Node, path string) []*yaml.Node {
	known := map[string]bool{}
	for i := 0; i < len(content); i += 2 {
		known[content[i].Value] = true
	}
	var others []*yaml.Node
	for i := 0; i < len(added); i += 2 {
		if key := added[i].Value; known[key] {
			d.replaced[join(path, key)] = append(d.replaced[join(path, key)], added[i+1])
		} else {
			others = append(others, added[i], added[i+1])
		}
	}
	return others
}

package strictyaml

import (
	"strings"

	"go.yaml.in/yaml/v3"
)

// findBareKeys returns the keys of flow mappings that have neither a colon nor a value. It reads the source, because
// the parser returns the same nodes for {a} and {a: }.
func findBareKeys(root *yaml.Node, lines []string) map[*yaml.Node]bool {
	bareKeys := map[*yaml.Node]bool{}
	source := cursor{lines: lines}

	var visit func(n *yaml.Node)
	visit = func(n *yaml.Node) {
		isFlowMapping := n.Kind == yaml.MappingNode && n.Style&yaml.FlowStyle != 0
		for i, child := range n.Content {
			if isFlowMapping && i%2 == 0 {
				value := n.Content[i+1]
				hasNoValue := value.Tag == "!!null" && value.Value == ""
				if hasNoValue && !hasColon(child, source.advanceTo(child)) {
					bareKeys[child] = true
				}
			}
			visit(child)
		}
	}

	visit(root)
	return bareKeys
}

// hasColon reports whether a colon follows a key. text is the key's line, from the key on.
func hasColon(key *yaml.Node, text string) bool {
	written := key.Value
	if quoted := quotedText.FindStringSubmatch(text); quoted != nil {
		written = quoted[1]
	}

	rest, found := strings.CutPrefix(text, written)
	return found && strings.HasPrefix(strings.TrimLeft(rest, " \t"), ":")
}

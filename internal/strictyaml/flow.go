package strictyaml

import (
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"
)

// commaBeforeAt matches a text whose first word has a comma before an @.
var commaBeforeAt = regexp.MustCompile(`^\S*,\S*@`)

// findSplitURL returns the first unquoted URL in braces or brackets that YAML has split at a comma before its @, as in
// {url: redis://user:aa,bb,cc@host}, or nil. A space after the comma ends the URL, unless the @ is in a key without a
// colon.
func findSplitURL(n *yaml.Node, source *cursor, bareKeys map[*yaml.Node]bool) *yaml.Node {
	var url *yaml.Node // the latest unquoted URL in n
	for _, child := range n.Content {
		if url != nil && bareKeys[child] && strings.Contains(child.Value, "@") {
			return url
		}

		isUnquoted := child.Style&^yaml.TaggedStyle == 0
		if n.Style&yaml.FlowStyle != 0 && isUnquoted && strings.Contains(child.Value, "://") {
			url = child
			_, afterScheme, _ := strings.Cut(source.advanceTo(child), "://")
			untilNextURL, _, _ := strings.Cut(afterScheme, "://")
			if commaBeforeAt.MatchString(untilNextURL) {
				return url
			}
		}

		if found := findSplitURL(child, source, bareKeys); found != nil {
			return found
		}
	}
	return nil
}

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

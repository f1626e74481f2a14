package strictyaml

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/textfile"
)

// These limits count each use of an alias. Otherwise, a few lines of nested aliases could exhaust the memory.
const (
	maxValues = 1_000_000
	maxDepth  = 100 // levels of sections and lists; a real configuration has fewer than 10
)

// File is a parsed YAML file.
type File struct {
	Root *yaml.Node // nil if the file has only comments and white space
	Name string     // how [Document.Include] calls the file; the caller sets it

	lines    []string
	escaped  map[*yaml.Node]bool // the scalars whose invisible characters are written as escapes, such as "\u00a0"
	bareKeys map[*yaml.Node]bool // the keys without a colon, such as b in {a: 1, b}
}

// Parse parses a file with one YAML document, in an encoding that package textfile accepts. The error is a
// [check.FieldError].
func Parse(data []byte) (File, error) {
	text, err := textfile.Text(data)
	if err != nil {
		return File{}, err
	}

	if bytes.HasPrefix(text, []byte("ï»¿")) {
		return File{}, &check.FieldError{
			Line: 1,
			Text: "must not begin with ï»¿, a byte order mark that an editor has read as Windows-1252; delete it",
		}
	}

	text = translateJSONEscapes(text)
	lines := splitLines(string(text))
	documents, err := parseDocuments(text)
	switch {
	case err != nil:
		return File{}, syntaxProblem(lines, err)
	case len(documents) == 0:
		return File{lines: lines}, nil
	case len(documents) > 1:
		return File{}, errorAt(documents[1], "must hold one YAML document, got several")
	}

	root := documents[0].Content[0]
	if _, err := measure(root, map[*yaml.Node]size{}); err != nil {
		return File{}, err
	}

	bareKeys := findBareKeys(root, lines)
	if url := findSplitURL(root, &cursor{lines: lines}, bareKeys); url != nil {
		// The pieces of the password could be any keys and values, so report nothing else, and no path or source line.
		return File{}, errorAt(url, "must have straight quotes around a URL whose password has a comma; "+
			"if the comma ends the URL, write a space after it")
	}
	return File{Root: root, lines: lines, escaped: findEscaped(root, lines), bareKeys: bareKeys}, nil
}

// FindInvisible returns a [check.FieldError] for the first invisible character in the file, or nil. Such a character
// can explain why a file has another structure than it seems to have.
func (f File) FindInvisible() error {
	for i, line := range f.lines {
		if r, found := findInvisible(line); found {
			return &check.FieldError{Line: i + 1, Text: "found " + describeInvisible(r) + "; " + adviceForInvisible(r)}
		}
	}
	return nil
}

// parseDocuments returns the first two documents in text, or fewer.
func parseDocuments(text []byte) (documents []*yaml.Node, err error) {
	parser := yaml.NewDecoder(bytes.NewReader(text))
	for range 2 {
		var document yaml.Node
		err := parser.Decode(&document)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, err
		}
		documents = append(documents, &document)
	}
	return documents, nil
}

// splitLines splits text where the parser counts a new line, which it also does at the three Unicode line breaks of
// YAML 1.1. If the two disagreed, secrets would be masked in the wrong line.
func splitLines(text string) (lines []string) {
	start := 0
	for i, r := range text {
		if r == '\n' || r == '\u0085' || r == '\u2028' || r == '\u2029' {
			lines = append(lines, text[start:i])
			start = i + len(string(r))
		}
	}
	return append(lines, text[start:])
}

// cursor finds the source text of nodes. It only moves forward, so that a long line is scanned only once.
type cursor struct {
	lines        []string
	line, column int
	rest         string // the line from column on
}

// advanceTo returns the line of a node, from the node on. Call it in document order.
func (c *cursor) advanceTo(n *yaml.Node) string {
	if n.Line != c.line {
		c.line = n.Line
		c.column = 1
		c.rest = c.lines[n.Line-1]
	}

	_, c.rest = cutAtColumn(c.rest, n.Column-c.column+1)
	c.column = n.Column
	return c.rest
}

func errorAt(n *yaml.Node, format string, args ...any) error {
	return &check.FieldError{Line: n.Line, Column: n.Column, Text: fmt.Sprintf(format, args...)}
}

// size is what a node holds once its aliases are expanded.
type size struct{ values, bytes, depth int }

// measure returns the size of a node, or an error if it exceeds a limit. anchors has the sizes of the anchored nodes
// that are complete, so that no node is visited twice.
func measure(n *yaml.Node, anchors map[*yaml.Node]size) (size, error) {
	if n.Kind == yaml.AliasNode {
		target, isComplete := anchors[n.Alias]
		if !isComplete {
			return size{}, errorAt(n, "must not use the alias *%s inside its own anchor", n.Value)
		}
		return target, nil
	}

	total := size{values: 1, bytes: len(n.Value)}
	for i, child := range n.Content {
		part, err := measure(child, anchors)
		if err != nil {
			return size{}, err
		}

		total.values += part.values
		total.bytes += part.bytes
		total.depth = max(total.depth, part.depth+1)
		if n.Kind == yaml.MappingNode && i%2 == 0 {
			total.values-- // a key is not a value
		}

		switch {
		case total.depth > maxDepth:
			return size{}, errorAt(child, "%s", tooDeep())
		case total.values > maxValues:
			return size{}, errorAt(child, "must hold at most %d values after its aliases are expanded", maxValues)
		case total.bytes > textfile.MaxBytes:
			return size{}, errorAt(child,
				"must hold at most %d MiB after its aliases are expanded", textfile.MaxBytes>>20)
		}
	}

	if n.Anchor != "" {
		anchors[n] = total
	}
	return total, nil
}

func tooDeep() string {
	return fmt.Sprintf("must have at most %d levels of sections and lists, got more", maxDepth)
}

// Plain converts a node from [Parse] to maps with text keys, lists and scalars, with aliases and merge keys resolved.
// It replaces the library's decoder, which needs quadratic time for a large section.
func Plain(n *yaml.Node) any {
	switch n.Kind {
	case yaml.AliasNode:
		return Plain(n.Alias)
	case yaml.SequenceNode:
		list := make([]any, len(n.Content))
		for i, element := range n.Content {
			list[i] = Plain(element)
		}
		return list
	case yaml.MappingNode:
		return plainSection(n)
	}

	var value any
	if n.Decode(&value) != nil {
		return n.Value // it does not fit its tag
	}
	return value
}

func plainSection(n *yaml.Node) map[string]any {
	section := map[string]any{}
	var merged []any
	for pair := range slices.Chunk(n.Content, 2) {
		value := Plain(pair[1])
		list, isList := value.([]any)
		switch {
		case pair[0].Tag != "!!merge":
			section[fmt.Sprint(Plain(pair[0]))] = value
		case isList:
			merged = append(merged, list...)
		default:
			merged = append(merged, value)
		}
	}

	for _, other := range merged {
		entries, _ := other.(map[string]any)
		for key, value := range entries {
			if _, isKnown := section[key]; !isKnown {
				section[key] = value
			}
		}
	}
	return section
}

package meter

import (
	"slices"
	"strings"
)

// IsValid reports whether text is a valid expression: no key is empty, or has spaces around it.
func IsValid(text string) bool {
	keys := strings.Split(strings.NewReplacer("|", ".", "+", ".").Replace(text), ".")
	return !slices.ContainsFunc(keys, func(key string) bool { return key == "" || key != strings.TrimSpace(key) })
}

// expression is a compiled expression. Meters only read it, so they can share one.
type expression struct {
	root       field
	fieldCount int // not counting the root
	sums       sums
	markers    *markers // is nil unless the expression is llmTokens
}

// sums are the alternatives of an expression, each with the fields that it adds up.
type sums [][]*field

// field is a node in the tree of all paths of an expression.
type field struct {
	key       string
	children  [][]*field // by the length of their keys, which rules out most keys of a response without a comparison
	element   *field     // for the elements of an array; nil if no path leads through them
	index     int        // in [Meter.values]
	isInArray bool       // the numbers of one document are added up
	label     label      // under which a meter keeps the field's string
}

func compile(text string) *expression {
	e := &expression{}
	e.sums = e.addSums(text)
	return e
}

// addSums adds the paths of an expression to the tree, and returns its alternatives.
func (e *expression) addSums(text string) (alternatives sums) {
	for alternative := range strings.SplitSeq(text, "|") {
		var sum []*field
		for path := range strings.SplitSeq(alternative, "+") {
			sum = append(sum, e.addPath(path))
		}
		alternatives = append(alternatives, sum)
	}
	return alternatives
}

// addPath returns the field at a path such as usage.total_tokens, and adds it if it is new.
func (e *expression) addPath(path string) *field {
	f := &e.root
	isInArray := false
	for segment := range strings.SplitSeq(path, ".") {
		key, isArray := strings.CutSuffix(segment, "[]")

		child := f.child([]byte(key))
		if child == nil {
			child = e.newField(key)
			f.addChild(child)
		}
		f = child

		if isArray {
			if f.element == nil {
				f.element = e.newField("")
			}
			f = f.element
			isInArray = true
		}
	}

	f.isInArray = isInArray
	return f
}

func (e *expression) newField(key string) *field {
	e.fieldCount++
	return &field{key: key, index: e.fieldCount - 1}
}

func (f *field) addChild(child *field) {
	length := len(child.key)
	if missing := length + 1 - len(f.children); missing > 0 {
		f.children = append(f.children, make([][]*field, missing)...)
	}
	f.children[length] = append(f.children[length], child)
}

// child returns the field under a key, or nil if no path continues with that key.
func (f *field) child(key []byte) *field {
	if len(key) >= len(f.children) {
		return nil
	}

	for _, child := range f.children[len(key)] {
		if child.key == string(key) {
			return child
		}
	}
	return nil
}

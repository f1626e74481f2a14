package strictyaml

import (
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// maxSourceBytes is the length of the longest line that errors quote. Compact JSON has a whole file on one line, and
// copying that line for each secret and each error would take quadratic time.
const maxSourceBytes = 512

var (
	// reference matches a value that only names a variable. The name is not secret.
	reference = regexp.MustCompile(`^\$\{\w+(:-)?\}$`)
	// quotedText matches a value whose closing quote is on the same line. In single quotes, two of them are an escape.
	quotedText = regexp.MustCompile(`^("(?:\\.|[^"\\])*"|'(?:''|[^'])*')(?:[^']|$)`)
	// joinedPair matches a key and its value that YAML reads as one text, because no ASCII space follows the colon.
	joinedPair = regexp.MustCompile(`^([^:$/]*[\w"”][\p{Z}\p{Cf}]*)[:=：](?:[^/]|/[^/])`)
)

// hide keeps a value out of the source lines of errors.
func (d *decoder) hide(n *yaml.Node) {
	d.secrets[n] = true
	if n.Kind == yaml.AliasNode {
		d.secrets[n.Alias] = true
	}
}

func mayBeURLWithPassword(text string) bool {
	return strings.Contains(text, "://") && strings.Contains(text, "@")
}

// failType reports a node that is not of the wanted kind. Nothing in it is decoded, so any part may be a secret.
func (d *decoder) failType(n *yaml.Node, path, want string, typ reflect.Type) {
	got := TypeOf(n)
	pair := joinedPair.FindStringSubmatch(n.Value)
	switch {
	case n.Kind != yaml.ScalarNode:
		d.hide(n)
	case reference.MatchString(n.Value):
		// The name of a variable is not secret.
	case pair != nil && !check.IsHostPort(n.Value):
		got = strconv.Quote(pair[1]+":…") + "; write a colon and a space after a key"
		d.hide(n)
	case d.secrets[n] || hasSecretKey(typ):
		got = "text"
		d.hide(n)
	}

	d.fail(n, path, "must be %s, got %s%s", want, got, explainText(n.Value))
}

// explainText names what may have kept YAML from seeing the structure in a text. The result is empty, or begins with a
// semicolon.
func explainText(text string) string {
	if r, found := findInvisible(text); found {
		return "; it has " + describeInvisible(r)
	}
	if cause := pasteCause(text); cause != "" {
		return "; " + cause
	}
	return ""
}

// mayBePartOfSecret reports whether a key is unknown and has no colon, in a section that can hold a secret.
// That is how YAML reads the end of {password: ab,cd}, and all of {password abcd}.
func (d *decoder) mayBePartOfSecret(key *yaml.Node, section reflect.Type) bool {
	if !d.bareKeys[key] {
		return false
	}
	if section.Kind() == reflect.Map {
		return isSecretKey(section, key.Value)
	}

	isKnown := slices.ContainsFunc(keysOf(section), func(k *Key) bool { return k.Name == key.Value })
	return !isKnown && hasSecretKey(section)
}

// failPartOfSecret reports a key that may be part of a secret at its section, because its own path would show it.
func (d *decoder) failPartOfSecret(key *yaml.Node, section string) {
	d.hide(key)
	d.fail(key, section, "must have a colon and a space after each key, got text without them; "+
		"put a value that has a comma in straight quotes%s", explainText(key.Value))
}

// isSecretKey reports whether a key of a section or map can have a secret as its value.
func isSecretKey(section reflect.Type, name string) bool {
	if section.Kind() == reflect.Map {
		return isSecret(section.Elem()) || section.Elem() == reflect.TypeFor[Deferred]()
	}
	return slices.ContainsFunc(keysOf(section), func(k *Key) bool {
		return k.Name == name && isSecret(section.FieldByIndex(k.at).Type)
	})
}

// hasSecretKey reports whether a section has a key for a secret, which somebody may have written in place of the
// section.
func hasSecretKey(t reflect.Type) bool {
	return t.Kind() == reflect.Struct &&
		slices.ContainsFunc(keysOf(t), func(k *Key) bool { return isSecret(t.FieldByIndex(k.at).Type) })
}

// redact returns the lines of a file for use in errors. The secrets and their descendants are replaced by asterisks,
// and long lines are empty.
func redact(file File, secrets map[*yaml.Node]bool) []string {
	lines := file.lines
	for i, line := range lines {
		if len(line) > maxSourceBytes {
			lines[i] = ""
		}
	}

	// Nodes do not say where they end. A secret that does not end on its line reaches at most to the next node.
	var open *yaml.Node
	var visit func(n *yaml.Node, isHidden bool)
	visit = func(n *yaml.Node, isHidden bool) {
		if open != nil {
			maskUntil(lines, open, n.Line, n.Column)
			open = nil
		}

		isHidden = isHidden || secrets[n]
		if isHidden && n.Kind == yaml.ScalarNode && !reference.MatchString(n.Value) && !maskInLine(lines, n) {
			open = n
		}
		for _, child := range n.Content {
			visit(child, isHidden)
		}
	}

	if file.Root != nil {
		visit(file.Root, false)
	}
	if open != nil {
		maskUntil(lines, open, len(lines)+1, 1)
	}
	return lines
}

// maskInLine replaces a scalar character by character, so that the columns stay right. It returns false if the scalar
// does not end on its line.
func maskInLine(lines []string, n *yaml.Node) bool {
	if n.Line > len(lines) {
		return true // an empty value at the end of the file
	}

	before, rest := cutAtColumn(lines[n.Line-1], n.Column)
	if n.Style == 0 && n.Anchor == "" && strings.HasPrefix(rest, n.Value) {
		lines[n.Line-1] = before + asterisks(n.Value) + rest[len(n.Value):]
		return true
	}

	m := quotedText.FindStringSubmatch(rest)
	if m == nil {
		return false
	}
	closing := len(m[1]) - 1
	lines[n.Line-1] = before + rest[:1] + asterisks(rest[1:closing]) + rest[closing:]
	return true
}

// maskUntil masks the rest of the line on which n begins, and what follows it up to a position.
func maskUntil(lines []string, n *yaml.Node, line, column int) {
	if before, rest := cutAtColumn(lines[n.Line-1], n.Column); rest != "" {
		lines[n.Line-1] = before + secret.Mask
	}
	for i := n.Line; i < min(line-1, len(lines)); i++ {
		lines[i] = secret.Mask
	}

	if line > n.Line && line <= len(lines) {
		before, rest := cutAtColumn(lines[line-1], column)
		if strings.Trim(before, " -") != "" {
			lines[line-1] = asterisks(before) + rest
		}
	}
}

// cutAtColumn splits a line before a column, which counts characters from 1.
func cutAtColumn(line string, column int) (before, rest string) {
	for i := range line {
		column--
		if column <= 0 {
			return line[:i], line[i:]
		}
	}
	return line, ""
}

func asterisks(text string) string { return strings.Repeat("*", utf8.RuneCountInString(text)) }

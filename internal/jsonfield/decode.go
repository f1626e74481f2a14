package jsonfield

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"
	"unicode"
)

const (
	// MaxDepth is how deeply objects and arrays can be nested.
	MaxDepth = 128

	// maxNames bounds the members of an object along a path. Some frameworks silently drop the later ones.
	maxNames = 1000

	maxValueBytes = 1024

	// maxNameBytes bounds every name in a body, as it is written. For a syntax error, jsontext decodes and copies all
	// names that lead to it, which for long ones takes several times the memory of the body.
	maxNameBytes       = 4096
	maxQuotedNameBytes = maxNameBytes + len(`""`)

	// maxInteger is the largest integer that JavaScript does not round (RFC 7493, section 2.2).
	maxInteger = 1<<53 - 1
)

var errLongName = fmt.Errorf("the body has a name of more than %d bytes", maxNameBytes)

// decoder reads one body.
type decoder struct {
	tokens jsontext.Decoder
	body   []byte
	input  bytes.Buffer // has the body; jsontext parses a bytes.Buffer in place
	values Values
}

//nolint:gochecknoglobals // a pool holds no state
var decoderPool = sync.Pool{New: func() any { return new(decoder) }}

// Read appends the fields of a body to values. The result does not refer to the body. An error says why the body is
// refused. It is safe to log, because it quotes nothing that the client has sent.
func (r *Reader) Read(values Values, body []byte) (Values, error) {
	d := decoderPool.Get().(*decoder)
	d.reset(values, body)

	if err := d.readDocument(&r.root); err != nil {
		// The decoder is dropped, because it may have copied names from the body.
		return values, explainSyntaxError(err)
	}

	values = d.values
	d.reset(nil, nil)
	decoderPool.Put(d)
	return values, nil
}

func (d *decoder) reset(values Values, body []byte) {
	d.values = values
	d.body = body
	d.input = *bytes.NewBuffer(body)
	d.tokens.Reset(&d.input, jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
}

// explainSyntaxError replaces an error of jsontext, which quotes the body, and returns other errors as they are.
func explainSyntaxError(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return errors.New("the body ends before its JSON is complete")
	}
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		return fmt.Errorf("the body is invalid JSON after %d bytes", syntax.ByteOffset)
	}
	return err
}

func (d *decoder) readDocument(root *field) error {
	token, err := d.tokens.ReadToken()
	switch {
	case err != nil:
		return err
	case token.Kind() == jsontext.KindBeginArray:
		return errors.New("the body must be one JSON object, got an array; send the calls of a batch one by one")
	case token.Kind() != jsontext.KindBeginObject:
		return errors.New("the body must be one JSON object, got a single value")
	}

	if err := d.readMembers(root); err != nil {
		return err
	}

	if rest := bytes.TrimLeft(d.tokens.UnreadBuffer(), " \t\r\n"); len(rest) > 0 {
		return errors.New("the body has text after its JSON object")
	}
	return nil
}

// readMembers reads the rest of an object whose opening brace has been read.
func (d *decoder) readMembers(object *field) error {
	var isSeen [MaxPaths]bool // by the index of the child

	for count := 0; d.tokens.PeekKind() != jsontext.KindEndObject; count++ {
		if count == maxNames {
			return fmt.Errorf("the object around %s has more than %d names", object.children[0].path, maxNames)
		}

		i, err := d.readName(object)
		switch {
		case err != nil:
			return err
		case i < 0:
			err = d.skipValue()
		case isSeen[i]:
			return fmt.Errorf("the body has %s twice", object.children[i].path)
		default:
			isSeen[i] = true
			err = d.readField(object.children[i])
		}
		if err != nil {
			return err
		}
	}

	_, err := d.tokens.ReadToken()
	return err
}

// readName reads the name of a member, and returns the index of that child, or -1 if no path leads there.
func (d *decoder) readName(object *field) (int, error) {
	if d.tokens.PeekKind() != jsontext.KindString {
		_, err := d.tokens.ReadToken() // says what is wrong, without reading a whole value as ReadValue would
		return 0, err
	}
	quoted, err := d.tokens.ReadValue()
	if err != nil {
		return 0, err
	}

	if len(quoted) > maxQuotedNameBytes {
		return 0, errLongName
	}

	name := quoted[1 : len(quoted)-1]
	if bytes.IndexByte(name, '\\') >= 0 {
		name, _ = jsontext.AppendUnquote(nil, quoted) // half a surrogate pair becomes U+FFFD
	}

	var stack [64]byte
	loose, ok := appendLooseName(stack[:0], name)
	if !ok {
		return 0, fmt.Errorf("a name beside %s has a control character", object.children[0].path)
	}

	// In JavaScript, a copy of the object can inherit the field from this member.
	if string(name) == "__proto__" {
		return 0, fmt.Errorf("a name beside %s is __proto__", object.children[0].path)
	}

	// lodash and others look for a whole path as one name before they follow its parts.
	if start, _, hasDot := bytes.Cut(loose, []byte(".")); hasDot {
		if i := object.indexOf(start); i >= 0 && len(object.children[i].children) > 0 {
			return 0, fmt.Errorf("the body has a name that begins with %s and a dot", object.children[i].path)
		}
	}

	i := object.indexOf(loose)
	if i >= 0 && string(name) != object.children[i].name {
		return 0, fmt.Errorf("the body has %s in another spelling, which some parsers accept", object.children[i].path)
	}
	return i, nil
}

// skipValue checks the syntax, the depth and the lengths of the names in the next value.
func (d *decoder) skipValue() error {
	start := d.tokens.StackDepth()
	for {
		offset := d.tokens.InputOffset()
		token, err := d.tokens.ReadToken()
		if err != nil {
			return err
		}

		// The offset includes white space, so it only rules out the short tokens.
		if d.tokens.InputOffset()-offset > maxNameBytes && d.isLongName(token, offset) {
			return errLongName
		}

		depth := d.tokens.StackDepth()
		if depth > MaxDepth {
			return fmt.Errorf("the body is nested more than %d levels deep", MaxDepth)
		}
		if depth == start {
			return nil
		}
	}
}

// isLongName reports whether the token that has just been read, from offset on, is a name above maxNameBytes.
func (d *decoder) isLongName(token jsontext.Token, offset int64) bool {
	container, count := d.tokens.StackIndex(d.tokens.StackDepth())
	isName := token.Kind() == jsontext.KindString && container == jsontext.KindBeginObject && count%2 == 1

	quoted := bytes.TrimLeft(d.body[offset:d.tokens.InputOffset()], ", \t\r\n")
	return isName && len(quoted) > maxQuotedNameBytes
}

// readField reads the value of a member to which a path leads.
func (d *decoder) readField(f *field) error {
	kind := d.tokens.PeekKind()
	if kind == jsontext.KindInvalid || kind == jsontext.KindNull {
		_, err := d.tokens.ReadToken()
		return err
	}

	isBoolean := kind == jsontext.KindTrue || kind == jsontext.KindFalse
	switch {
	case len(f.children) > 0 && kind != jsontext.KindBeginObject:
		return fmt.Errorf("%s must be an object", f.path)
	case len(f.children) > 0:
		if _, err := d.tokens.ReadToken(); err != nil {
			return err
		}
		return d.readMembers(f)
	case f.isBoolean && !isBoolean:
		return fmt.Errorf("%s must be true or false", f.path)
	case !f.isBoolean && kind != jsontext.KindString && kind != jsontext.KindNumber:
		return fmt.Errorf("%s must be a string or an integer", f.path)
	}

	raw, err := d.tokens.ReadValue()
	if err != nil {
		return err
	}
	text, err := textOf(raw)
	if err != nil {
		return fmt.Errorf("%s %w", f.path, err)
	}

	d.values = append(d.values, Value{Path: f.path, Text: text, Folded: Fold(text)})
	return nil
}

// textOf returns the text of a string, a number or a boolean, if all parsers agree on it.
func textOf(raw jsontext.Value) (string, error) {
	switch raw.Kind() {
	case jsontext.KindNumber:
		number, err := strconv.ParseInt(string(raw), 10, 64)
		if err != nil || number < -maxInteger || number > maxInteger {
			return "", fmt.Errorf("must be a string or an integer from -%d to %[1]d", maxInteger)
		}
		return strconv.FormatInt(number, 10), nil // -0 is 0

	case jsontext.KindString:
		const longestEscape = len(`\u0061`)
		if len(raw) > longestEscape*maxValueBytes+len(`""`) {
			return "", fmt.Errorf("must have at most %d bytes", maxValueBytes) // without the cost of decoding it
		}

		var stack [64]byte
		text, err := jsontext.AppendUnquote(stack[:0], raw)
		switch {
		case err != nil:
			return "", errors.New("must be valid Unicode")
		case len(text) > maxValueBytes:
			return "", fmt.Errorf("must have at most %d bytes, got %d", maxValueBytes, len(text))
		case bytes.ContainsFunc(text, unicode.IsControl):
			return "", errors.New("must not have control characters")
		}
		return string(text), nil
	}
	return string(raw), nil
}

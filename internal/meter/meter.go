// Package meter finds a number, such as the tokens that a language model has used, in a JSON response while
// it is forwarded.
//
// It parses the JSON as a stream, so it needs little memory however long the response is. It skips the contents of
// strings, so a model cannot fake its usage by generating text that looks like a usage field.
//
// An expression consists of paths such as usage.total_tokens. Paths can be added with +, and sums can be joined as
// alternatives with |. For example, in+out|total is the larger of in+out and total. The largest alternative counts,
// because clients can influence the form of the response, and must not be able to pick a cheaper one. If a path occurs
// in several documents of a stream, its largest number counts, because providers report running totals. A key that
// ends in [] is an array, whose elements are added up: steps[].tokens is the sum of the tokens of all steps.
package meter

import (
	"encoding/json"
	"math"
	"slices"
	"strconv"
	"strings"
)

const (
	maxDepth  = 1000 // of nested objects and arrays; encoding/json has a similar limit
	maxKeyLen = 256  // longer keys match no path
	headLen   = 512  // how many bytes of an event isErrorEvent and isEmptyEvent see

	maxValue = math.MaxInt32 * 1024 // largest result of an expression
)

// Format says how the documents of a response are framed.
type Format uint8

const (
	// JSON is one document, several that follow each other as in NDJSON, or the elements of one array.
	JSON Format = iota
	// ServerSentEvents have a document in each data line.
	ServerSentEvents
	// AmazonEventStream is the binary format of Bedrock's streams, with a document in each message.
	AmazonEventStream
)

// value is what a meter has found at a field.
type value struct {
	number float64 // the largest so far
	found  bool    // a number was found
	isTrue bool    // the value true was found

	sum      float64 // of the numbers in one document, if the field is in an array
	document int     // the number of the document that sum belongs to
}

// container is an open object or array.
type container struct {
	kind  byte    // { or [
	key   keyKind // of the key whose value the container is
	field *field  // nil if no path leads through the container
}

// Meter evaluates an expression for one response.
type Meter struct {
	expression *expression
	values     []value            // by [field.index]
	labels     [labelCount][]byte // the latest string of each, cut off after maxKeyLen bytes
	format     Format
	markLen    int // how much of a byte order mark was skipped; all of it, once there can be none

	nesting  []container
	next     *field // field for the value after the last key; nil if no path leads there
	state    state
	text     []byte  // the current key or number, or a string that a path leads to
	escaped  bool    // the last byte of a string was a backslash
	broken   bool    // the document is not JSON
	key      keyKind // of the key that the current value belongs to
	document int     // how many documents have begun

	line   []byte       // the first len(dataField) bytes of the current line of server-sent events
	binary *eventStream // is nil unless the format is AmazonEventStream

	head                []byte // the beginning of the current event, without white space
	size                Size   // of the current event, without base64Len
	base64Len           int    // how many base64 characters the current string ends in
	largestRepeat       Size   // of the events that repeat earlier ones; see [isRepeatEvent]
	output              Output // of the events that have ended
	hasInteractionEvent bool   // some event was from Gemini's Interactions
}

// state says where in a document the parser is.
type state uint8

const (
	beforeValue state = iota
	beforeKey
	inKey
	afterKey
	inString
	inNumber
	inLiteral // true, false or null
	afterValue
)

// New returns a meter for an expression. It only finds the [Meter.Value].
func New(expression string, format Format) *Meter { return newMeter(compile(expression), format) }

func newMeter(e *expression, format Format) *Meter {
	m := &Meter{expression: e, values: make([]value, e.fieldCount), format: format}
	if format == AmazonEventStream {
		m.binary = newEventStream(m)
	}
	return m
}

// Value returns the result, rounded up. In a sum, a missing number is 0. ok is false if all numbers are missing.
// Numbers below zero count as missing.
func (m *Meter) Value() (n int, ok bool) { return m.evaluate(m.expression.sums) }

func (m *Meter) evaluate(alternatives sums) (n int, ok bool) {
	m.endNumber()

	largest := 0.0
	for _, sum := range alternatives {
		total := 0.0
		for _, f := range sum {
			total += m.values[f.index].number
			ok = ok || m.values[f.index].found
		}
		largest = max(largest, total)
	}

	return int(min(math.Ceil(largest), maxValue)), ok
}

// Write reads the next part of the response. It never fails.
func (m *Meter) Write(p []byte) (int, error) {
	for _, c := range p {
		// JSON and server-sent events can begin with a byte order mark. A binary stream begins with a zero.
		if m.markLen < len(byteOrderMark) && c == byteOrderMark[m.markLen] {
			m.markLen++
			continue
		}
		m.markLen = len(byteOrderMark)

		switch m.format {
		case JSON:
			m.read(c)
		case ServerSentEvents:
			m.readEvent(c)
		case AmazonEventStream:
			m.binary.read(c)
		}
	}
	return len(p), nil
}

const (
	byteOrderMark = "\uFEFF"
	dataField     = "data:"
)

// readEvent reads a byte of server-sent events. Each data line is a document.
func (m *Meter) readEvent(c byte) {
	switch {
	case c == '\n' || c == '\r':
		m.endDocument()
		m.line = m.line[:0]
	case len(m.line) < len(dataField):
		m.line = append(m.line, c)
	case string(m.line) == dataField:
		m.read(c)
	}
}

// endDocument ends the current document, even if it is incomplete, and makes the parser expect a new one.
func (m *Meter) endDocument() {
	m.endNumber()
	m.endEvent()

	m.nesting = m.nesting[:0]
	m.next = nil
	m.state = beforeValue
	m.escaped = false
	m.broken = false
	m.key = otherKey
}

// read reads a byte of a document.
func (m *Meter) read(c byte) {
	if len(m.head) < headLen && c > ' ' {
		m.head = append(m.head, c)
	}
	if m.broken {
		m.size.TextBytes++
		return
	}

	// Continue a string, number or literal. The byte after a number or literal belongs to the next token.
	switch m.state {
	case inKey, inString:
		m.readString(c)
		return
	case inNumber:
		if (c >= '0' && c <= '9') || strings.IndexByte("+-.eE", c) >= 0 {
			m.append(c)
			return
		}
		m.endNumber()
	case inLiteral:
		if c >= 'a' && c <= 'z' {
			return
		}
		m.state = afterValue
	}

	if c == ' ' || c == '\t' || c == '\n' || c == '\r' {
		return
	}
	m.readToken(c)
}

// readToken reads a byte outside of strings, numbers and white space.
func (m *Meter) readToken(c byte) {
	if len(m.nesting) == 0 && m.state == afterValue {
		m.state = beforeValue // the next document
	}

	switch {
	case m.state == beforeKey && c == '"':
		m.state = inKey
		m.text = m.text[:0]
	case m.state == afterKey && c == ':':
		m.state = beforeValue
	case m.state == beforeValue && (c == '{' || c == '['):
		m.open(c)
	case (m.state == afterValue || m.state == beforeKey) && c == '}' && m.top() == '{',
		(m.state == afterValue || m.state == beforeValue) && c == ']' && m.top() == '[':
		m.close()
	case m.state == afterValue && c == ',':
		m.state = beforeValue
		if m.top() == '{' {
			m.state = beforeKey
		} else {
			m.next = m.findElement()
		}
	case m.state == beforeValue && c == '"':
		m.state = inString
		m.text = m.text[:0]
	case m.state == beforeValue && (c == '-' || (c >= '0' && c <= '9')):
		m.state = inNumber
		m.text = append(m.text[:0], c)
	case m.state == beforeValue && (c == 't' || c == 'f' || c == 'n'):
		m.state = inLiteral
		if c == 't' && m.next != nil {
			m.values[m.next.index].isTrue = true
		}
	default:
		m.broken = true
	}
}

// readString reads a byte of a key or a string value. A value is only kept if a path leads to it.
func (m *Meter) readString(c byte) {
	isEscaped := m.escaped
	switch {
	case isEscaped:
		m.escaped = false
	case c == '\\':
		m.escaped = true
	case c == '"' && m.state == inString:
		m.state = afterValue
		m.endBase64()
		if m.next != nil && m.next.label != noLabel {
			m.labels[m.next.label] = append(m.labels[m.next.label][:0], m.text...)
		}
		return
	case c == '"':
		m.state = afterKey
		if m.nesting[len(m.nesting)-1].key != metadataKey {
			m.key = classifyKey(m.text)
		}
		m.next = m.findKey()
		return
	}

	if m.state == inKey || m.next != nil {
		m.append(c)
	}
	if m.state == inString {
		m.measure(c, isEscaped)
	}
}

func (m *Meter) append(c byte) {
	if len(m.text) < maxKeyLen {
		m.text = append(m.text, c)
	}
}

// open handles the { or [ that begins an object or array. The expression's paths are relative to a document, which is a
// top-level value or an element of a top-level array. Inside a document, paths match through an array only if they
// name it with [].
func (m *Meter) open(c byte) {
	if len(m.nesting) >= maxDepth {
		m.broken = true
		return
	}

	isDocument := len(m.nesting) == 0 || (len(m.nesting) == 1 && m.top() == '[')
	if isDocument {
		m.next = &m.expression.root
		m.document++
	}

	m.nesting = append(m.nesting, container{kind: c, key: m.key, field: m.next})
	if c == '{' {
		m.next = nil
		m.state = beforeKey
	} else {
		m.next = m.findElement()
		m.state = beforeValue
	}
}

func (m *Meter) close() {
	m.key = m.nesting[len(m.nesting)-1].key
	m.nesting = m.nesting[:len(m.nesting)-1]
	m.next = nil
	m.state = afterValue

	if len(m.nesting) == 0 {
		m.output.Events++
		m.endEvent()
	}
}

// top returns the kind of the innermost open container, or 0 if there is none.
func (m *Meter) top() byte {
	if len(m.nesting) == 0 {
		return 0
	}
	return m.nesting[len(m.nesting)-1].kind
}

// findElement returns the field for the elements of the innermost open array, or nil if no path leads through them.
func (m *Meter) findElement() *field {
	if m.top() != '[' {
		return nil
	}

	array := m.nesting[len(m.nesting)-1].field
	if array == nil {
		return nil
	}
	return array.element
}

// findKey looks up the object key that was just read (m.text) in the tree of paths. It returns nil if no path continues
// with that key.
func (m *Meter) findKey() *field {
	object := m.nesting[len(m.nesting)-1].field
	if object == nil {
		return nil
	}

	if !slices.Contains(m.text, '\\') {
		return object.child(m.text)
	}

	// The key has escapes. If they are invalid, key stays empty, and no path has an empty key.
	var key string
	_ = json.Unmarshal([]byte(`"`+string(m.text)+`"`), &key)
	return object.child([]byte(key))
}

// endNumber completes the current number, if there is one. If a path leads to it and it is the largest so far, it
// becomes the value of that path.
func (m *Meter) endNumber() {
	if m.state != inNumber {
		return
	}
	m.state = afterValue

	f := m.next
	if f == nil {
		return
	}

	n, err := strconv.ParseFloat(string(m.text), 64)
	if err != nil || n < 0 {
		return
	}

	v := &m.values[f.index]
	if f.isInArray {
		if v.document != m.document {
			v.document = m.document
			v.sum = 0
		}
		v.sum += n
		n = v.sum
	}
	v.number = max(v.number, n)
	v.found = true
}

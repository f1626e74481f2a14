package meter

import (
	"bytes"
	"encoding/json"
	"strconv"
)

// state says where in a document the parser is.
type state uint8

const (
	beforeValue state = iota
	beforeKey
	afterKey
	afterValue
	inKey
	inString
	inNumber
	inLiteral // true, false or null
	broken    // the document is not JSON
)

// container is an open object or array.
type container struct {
	kind  byte    // { or [
	key   keyKind // of the key whose value the container is
	field *field  // nil if no path leads through the container
}

// read reads the next part of the JSON in a response.
func (m *Meter) read(p []byte) {
	for len(p) > 0 {
		n, isClosed := m.parse(p)
		if m.isLLM {
			m.head.add(p[:n])
		}
		if isClosed {
			m.output.Events++
			m.endEvent()
		}
		p = p[n:]
	}
}

// parse reads p up to its end, or until a top-level object or array is closed. It returns how many bytes it has read.
func (m *Meter) parse(p []byte) (n int, isClosed bool) {
	n = m.resume(p)

	for n < len(p) {
		c := p[n]
		n++

		switch {
		case c == '"' && m.state == beforeKey:
			m.text = m.text[:0]
			n += m.readKey(p[n:])
		case c == ':' && m.state == afterKey:
			m.state = beforeValue
		case c == ',' && m.state == afterValue && len(m.nesting) > 0:
			m.nextItem()
		case c == '"' && m.expectsValue():
			m.text = m.text[:0]
			n += m.readString(p[n:])
		case is(c, whiteSpace):
			n += countLeading(p[n:], whiteSpace)
		case (c == '{' || c == '[') && m.expectsValue() && len(m.nesting) < maxDepth:
			m.open(c)
		case c == '}' && (m.state == afterValue || m.state == beforeKey) && m.top() == '{',
			c == ']' && (m.state == afterValue || m.state == beforeValue) && m.top() == '[':
			m.close()
			if len(m.nesting) == 0 {
				return n, true
			}
		case is(c, numberStart) && m.expectsValue():
			m.text = m.text[:0]
			n += m.readNumber(p[n-1:]) - 1
		case (c == 't' || c == 'f' || c == 'n') && m.expectsValue():
			if c == 't' && m.next != nil {
				m.values[m.next.index].isTrue = true
			}
			n += m.readLiteral(p[n:])
		default:
			n += m.readBroken(p[n:])
		}
	}
	return n, false
}

// resume continues the token in which the previous part has ended. Like the methods that it calls, it returns how many
// bytes belong to the token, and leaves the state inside the token if it may go on in the next part.
func (m *Meter) resume(p []byte) int {
	switch m.state {
	case inKey:
		return m.readKey(p)
	case inString:
		return m.readString(p)
	case inNumber:
		return m.readNumber(p)
	case inLiteral:
		return m.readLiteral(p)
	case broken:
		return m.readBroken(p)
	default:
		return 0
	}
}

// expectsValue reports whether a value can begin here. At the top level, one can follow another.
func (m *Meter) expectsValue() bool {
	return m.state == beforeValue || (m.state == afterValue && len(m.nesting) == 0)
}

// readKey reads a key after its opening quote, and looks it up in the tree of paths.
func (m *Meter) readKey(p []byte) int {
	end := m.findQuote(p)
	if end == len(p) {
		m.state = inKey
		m.keep(p)
		return end
	}
	m.state = afterKey

	key := p[:min(end, maxKeyLen)]
	if len(m.text) > 0 {
		m.keep(key)
		key = m.text
	}

	object := &m.nesting[len(m.nesting)-1]
	if m.isLLM && object.key != metadataKey {
		m.key = classifyKey(key)
	}

	m.next = nil
	if object.field != nil {
		if bytes.IndexByte(key, '\\') >= 0 {
			key = unescape(key)
		}
		m.next = object.field.child(key)
	}
	return end + 1
}

// unescape decodes the escapes in a key. If they are invalid, the result is empty, and no path has an empty key.
func unescape(key []byte) []byte {
	var unescaped string
	_ = json.Unmarshal([]byte(`"`+string(key)+`"`), &unescaped)
	return []byte(unescaped)
}

// readString reads a string value after its opening quote.
func (m *Meter) readString(p []byte) int {
	beginsEscaped := m.escaped
	end := m.findQuote(p)

	if m.isLLM {
		m.measure(p[:end], beginsEscaped)
	}

	isLabel := m.next != nil && m.next.label != noLabel
	if isLabel {
		m.keep(p[:end])
	}
	if m.next != nil && m.onString != nil {
		m.onString(p[:end])
	}

	if end == len(p) {
		m.state = inString
		return end
	}
	m.state = afterValue

	m.endBase64()
	if isLabel {
		m.labels[m.next.label] = append(m.labels[m.next.label][:0], m.text...)
	}
	return end + 1
}

// findQuote returns the index of the quote that ends the current key or string, or len(p) if p does not have it.
func (m *Meter) findQuote(p []byte) int {
	start := 0
	if m.escaped && len(p) > 0 {
		start++
		m.escaped = false
	}

	for {
		end := indexFrom(p, start, '"')

		// Backslashes escape each other in pairs, so an odd number of them escapes the next byte.
		isEscaped := false
		for i := end; i > start && p[i-1] == '\\'; i-- {
			isEscaped = !isEscaped
		}

		if !isEscaped {
			return end
		}
		if end == len(p) {
			m.escaped = true
			return end
		}
		start = end + 1
	}
}

func (m *Meter) readNumber(p []byte) int {
	m.state = inNumber

	end := countLeading(p, numberPart)
	if m.next != nil {
		m.keep(p[:end])
	}

	if end < len(p) {
		m.endNumber()
	}
	return end
}

// endNumber completes the current number, if there is one.
func (m *Meter) endNumber() {
	if m.state != inNumber {
		return
	}

	m.state = afterValue
	if m.next != nil {
		m.storeNumber(m.next)
	}
}

// storeNumber makes the number in m.text the value of a field, if it is the largest so far.
func (m *Meter) storeNumber(f *field) {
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

func (m *Meter) readLiteral(p []byte) int {
	m.state = inLiteral

	end := countLeading(p, lowerCase)
	if end < len(p) {
		m.state = afterValue
	}
	return end
}

// readBroken reads the rest of a document that is not JSON. All of it counts as text.
func (m *Meter) readBroken(p []byte) int {
	m.state = broken
	m.size.TextBytes += len(p)
	return len(p)
}

// keep adds a part of the current token to m.text, as far as there is room.
func (m *Meter) keep(part []byte) {
	m.text = append(m.text, part[:min(len(part), maxKeyLen-len(m.text))]...)
}

// open handles the { or [ that begins an object or array. The expression's paths are relative to a document, which is a
// top-level value or an element of a top-level array. Inside a document, paths match through an array only if they
// name it with [].
func (m *Meter) open(c byte) {
	isDocument := len(m.nesting) == 0 || (len(m.nesting) == 1 && m.top() == '[')
	if isDocument {
		m.next = &m.expression.root
		m.document++
	}

	m.nesting = append(m.nesting, container{kind: c, key: m.key, field: m.next})
	m.nextItem()
}

// nextItem prepares for a member of the innermost open object, or for an element of the innermost open array.
func (m *Meter) nextItem() {
	top := &m.nesting[len(m.nesting)-1]
	if top.kind == '{' {
		m.state = beforeKey
		return
	}

	m.state = beforeValue
	m.next = nil
	if top.field != nil {
		m.next = top.field.element
	}
}

func (m *Meter) close() {
	m.key = m.nesting[len(m.nesting)-1].key
	m.nesting = m.nesting[:len(m.nesting)-1]
	m.next = nil
	m.state = afterValue
}

// top returns the kind of the innermost open container, or 0 if there is none.
func (m *Meter) top() byte {
	if len(m.nesting) == 0 {
		return 0
	}
	return m.nesting[len(m.nesting)-1].kind
}

// endDocument ends the current document, even if it is incomplete, and makes the parser expect a new one.
func (m *Meter) endDocument() {
	m.endNumber()
	m.endEvent()

	m.nesting = m.nesting[:0]
	m.next = nil
	m.state = beforeValue
	m.escaped = false
	m.key = otherKey
}

// Package meter finds a number, such as the tokens that a language model has used, in a JSON response while
// it is forwarded.
//
// It parses the JSON as a stream, so it needs little memory however long the response is. It skips the contents of
// strings, so a model cannot fake its usage by generating text that looks like a usage field.
//
// An expression consists of paths such as usage.total_tokens. Paths can be added with +, and sums can be joined as
// alternatives with |. For example, in+out|total is the larger of in+out and total. The largest alternative counts,
// because clients can influence the form of the response, and must not be able to pick a cheaper one. If a path occurs
// in several documents of a stream, its largest number counts, because providers report running totals.
package meter

import (
	"cmp"
	"encoding/json"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const (
	maxDepth  = 1000 // of nested objects and arrays; encoding/json has a similar limit
	maxKeyLen = 256  // longer keys match no path
	headLen   = 512  // how many bytes of an event are matched against errorEvent and emptyEvent

	maxValue = math.MaxInt32 * 1024 // largest result of an expression
)

// LLMTokens is the expression for all input and output tokens in the responses of language models.
const LLMTokens = "usage.total_tokens" + // OpenAI: Chat Completions, Responses, Embeddings
	"|response.usage.total_tokens" + // OpenAI: a stream of Responses
	"|usageMetadata.totalTokenCount" + // Gemini
	"|usageMetadata.promptTokenCount" + // Gemini's embeddings
	"|usage.totalTokens" + // Bedrock's Converse
	// Cohere's Chat v2 and its stream, then Chat v1 or Embed, and a stream of v1.
	"|usage.billed_units.input_tokens+usage.billed_units.output_tokens" +
	"|delta.usage.billed_units.input_tokens+delta.usage.billed_units.output_tokens" +
	"|meta.billed_units.input_tokens+meta.billed_units.image_tokens+meta.billed_units.output_tokens" +
	"|response.meta.billed_units.input_tokens+response.meta.billed_units.output_tokens" +
	// Anthropic reports no total, and its input_tokens excludes cached tokens, so add up the parts. In a stream, the
	// input tokens are in the first event, under message.
	"|usage.input_tokens+usage.cache_creation_input_tokens+usage.cache_read_input_tokens+usage.output_tokens" +
	"|message.usage.input_tokens+message.usage.cache_creation_input_tokens+message.usage.cache_read_input_tokens" +
	"+usage.output_tokens"

// These patterns recognize the events of a language model that have no generated content: errors, and bookkeeping such
// as pings. They see the beginning of an event, without white space. All other events count as content, so that a
// response in an unknown format is never mistaken for an empty one that costs nothing.
var (
	errorEvent = regexp.MustCompile(`^\{("error":[{"]|"type":"(error|response\.failed)")`)
	emptyEvent = regexp.MustCompile(`^($|\[DONE]|\{"type":"(ping|message_start|content_block_start|` +
		`response\.(created|in_progress|output_item\.added|content_part\.added))")|` +
		`"delta":\{"role":"assistant"(,"content":(""|null))?(,"refusal":null)?}`)
)

// field is a node in the tree of all paths of an expression.
type field struct {
	children map[string]*field
	value    float64 // the largest number so far
	found    bool    // a number was found
	isTrue   bool    // the value true was found
}

// container is an open object or array.
type container struct {
	kind  byte   // { or [
	field *field // nil if no path leads through the container
}

// Meter evaluates an expression. Documents can follow each other, as in NDJSON, or be the elements of one array.
type Meter struct {
	root   field
	sums   [][]*field // the alternatives
	events bool       // the documents are in the data lines of an event stream

	background []*field // see [Meter.IsBackground]

	nesting []container
	next    *field // field for the value after the last key; nil if no path leads there
	state   state
	text    []byte // the current key or number
	escaped bool   // the last byte of a string was a backslash
	broken  bool   // the document is not JSON

	line []byte // the first len(dataField) bytes of the current line in an event stream

	head       []byte // the beginning of the current event, without white space
	documents  int    // complete top-level objects and arrays
	hasError   bool   // some event was an error
	hasContent bool   // some event had content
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

// IsValid reports whether text is a valid expression: no key is empty, or has spaces around it.
func IsValid(text string) bool {
	keys := strings.Split(strings.NewReplacer("|", ".", "+", ".").Replace(text), ".")
	return !slices.ContainsFunc(keys, func(key string) bool { return key == "" || key != strings.TrimSpace(key) })
}

// New returns a meter for an expression. events says whether the response consists of server-sent events.
func New(expression string, events bool) *Meter {
	m := &Meter{events: events}
	for alternative := range strings.SplitSeq(expression, "|") {
		var sum []*field
		for path := range strings.SplitSeq(alternative, "+") {
			sum = append(sum, m.field(path))
		}
		m.sums = append(m.sums, sum)
	}

	m.background = []*field{m.field("background"), m.field("response.background")}
	return m
}

// field returns the field at a path such as usage.total_tokens, and adds it if it is new.
func (m *Meter) field(path string) *field {
	f := &m.root
	for key := range strings.SplitSeq(path, ".") {
		if f.children == nil {
			f.children = map[string]*field{}
		}
		f.children[key] = cmp.Or(f.children[key], &field{})
		f = f.children[key]
	}
	return f
}

// IsBackground reports whether any document was a response that OpenAI generated in its background mode.
func (m *Meter) IsBackground() bool {
	return slices.ContainsFunc(m.background, func(f *field) bool { return f.isTrue })
}

// Value returns the result, rounded up. In a sum, a missing number is 0. ok is false if all numbers are missing.
// Numbers below zero count as missing.
func (m *Meter) Value() (n int, ok bool) {
	m.endNumber()

	largest := 0.0
	for _, sum := range m.sums {
		total := 0.0
		for _, f := range sum {
			total += f.value
			ok = ok || f.found
		}
		largest = max(largest, total)
	}

	return int(min(math.Ceil(largest), maxValue)), ok
}

// Events describes a stream after its last byte was written. It returns how many events were JSON, whether any was an
// error from a language model, and whether any had content.
func (m *Meter) Events() (n int, hasError, hasContent bool) {
	m.endEvent()
	return m.documents, m.hasError, m.hasContent
}

// endEvent classifies the current event by its beginning, and prepares for the next one.
func (m *Meter) endEvent() {
	isError := errorEvent.Match(m.head)
	m.hasError = m.hasError || isError
	m.hasContent = m.hasContent || (!isError && !emptyEvent.Match(m.head))
	m.head = m.head[:0]
}

// Write reads the next part of the response. It never fails.
func (m *Meter) Write(p []byte) (int, error) {
	for _, c := range p {
		if m.events {
			m.readEvent(c)
		} else {
			m.read(c)
		}
	}
	return len(p), nil
}

const dataField = "data:"

// readEvent reads a byte of an event stream. Each data line is a document.
func (m *Meter) readEvent(c byte) {
	switch {
	case c == '\n' || c == '\r':
		m.endNumber()
		m.endEvent()
		m.line = m.line[:0]
		m.reset()
	case len(m.line) < len(dataField):
		m.line = append(m.line, c)
	case string(m.line) == dataField:
		m.read(c)
	}
}

// reset makes the parser expect a new document.
func (m *Meter) reset() {
	m.nesting = m.nesting[:0]
	m.next = nil
	m.state = beforeValue
	m.broken = false
}

// read reads a byte of a document.
func (m *Meter) read(c byte) {
	if len(m.head) < headLen && c > ' ' {
		m.head = append(m.head, c)
	}
	if m.broken {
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
		}
	case m.state == beforeValue && c == '"':
		m.state = inString
	case m.state == beforeValue && (c == '-' || (c >= '0' && c <= '9')):
		m.state = inNumber
		m.text = append(m.text[:0], c)
	case m.state == beforeValue && (c == 't' || c == 'f' || c == 'n'):
		m.state = inLiteral
		if c == 't' && m.next != nil {
			m.next.isTrue = true
		}
	default:
		m.broken = true
	}
}

// readString reads a byte of a key or a string value. Only keys are kept.
func (m *Meter) readString(c byte) {
	switch {
	case m.escaped:
		m.escaped = false
	case c == '\\':
		m.escaped = true
	case c == '"' && m.state == inString:
		m.state = afterValue
		return
	case c == '"':
		m.state = afterKey
		m.next = m.findKey()
		return
	}

	if m.state == inKey {
		m.append(c)
	}
}

func (m *Meter) append(c byte) {
	if len(m.text) < maxKeyLen {
		m.text = append(m.text, c)
	}
}

// open handles the { or [ that begins an object or array. The expression's paths are relative to a document, which is a
// top-level value or an element of a top-level array. Inside a document, paths match only through objects, not through
// arrays.
func (m *Meter) open(c byte) {
	if len(m.nesting) >= maxDepth {
		m.broken = true
		return
	}

	isDocument := len(m.nesting) == 0 || (len(m.nesting) == 1 && m.top() == '[')
	if isDocument {
		m.next = &m.root
	}

	m.nesting = append(m.nesting, container{kind: c, field: m.next})
	m.next = nil
	m.state = beforeValue
	if c == '{' {
		m.state = beforeKey
	}
}

func (m *Meter) close() {
	m.nesting = m.nesting[:len(m.nesting)-1]
	m.next = nil
	m.state = afterValue

	if len(m.nesting) == 0 {
		m.documents++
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

// findKey looks up the object key that was just read (m.text) in the tree of paths. It returns nil if no path continues
// with that key.
func (m *Meter) findKey() *field {
	object := m.nesting[len(m.nesting)-1].field
	if object == nil {
		return nil
	}

	if !slices.Contains(m.text, '\\') {
		return object.children[string(m.text)]
	}

	// The key has escapes. If they are invalid, key stays empty, and no path has an empty key.
	var key string
	_ = json.Unmarshal([]byte(`"`+string(m.text)+`"`), &key)
	return object.children[key]
}

// endNumber completes the current number, if there is one. If a path leads to it and it is the largest so far, it
// becomes the value of that path.
func (m *Meter) endNumber() {
	if m.state != inNumber {
		return
	}
	m.state = afterValue

	if m.next == nil {
		return
	}

	n, err := strconv.ParseFloat(string(m.text), 64)
	if err == nil && n >= m.next.value {
		m.next.value = n
		m.next.found = true
	}
}

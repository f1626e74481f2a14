// Package meter finds a number, such as the tokens that a language model has used, in a JSON response while
// it is forwarded.
//
// It parses the JSON as a stream, so it needs little memory however long the response is. It skips the contents of
// strings, so a model cannot fake its usage by generating text that looks like a usage field. The parser is a state
// machine that takes a whole token in each step, and can pause at any byte. It is not encoding/json/jsontext, which
// buffers each token however long it is, and cannot pause at the end of a write.
//
// An expression consists of paths such as usage.total_tokens. Paths can be added with +, and sums can be joined as
// alternatives with |. For example, in+out|total is the larger of in+out and total. The largest alternative counts,
// because clients can influence the form of the response, and must not be able to pick a cheaper one. If a path occurs
// in several documents of a stream, its largest number counts, because providers report running totals. A key that
// ends in [] is an array, whose elements are added up: steps[].tokens is the sum of the tokens of all steps.
package meter

import "math"

const (
	maxDepth  = 1000 // of nested objects and arrays; encoding/json has a similar limit
	maxKeyLen = 256  // longer keys match no path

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

// Meter evaluates an expression for one response.
type Meter struct {
	expression *expression
	values     []value            // by [field.index]
	labels     [labelCount][]byte // the latest string of each, cut off after maxKeyLen bytes
	isLLM      bool               // the meter also describes the output of a language model
	format     Format
	markLen    int // how much of a byte order mark was skipped; all of it, once there can be none

	nesting  []container
	next     *field // field for the value after the last key; nil if no path leads there
	state    state
	text     []byte  // the current token so far, if it is needed after this write or by a path
	escaped  bool    // the last write ended in a backslash that escapes the next byte
	key      keyKind // of the key that the current value belongs to
	document int     // how many documents have begun

	onString func(part []byte) // if not nil, gets the strings that a path leads to, with their escapes

	lineMatch int          // how much of dataField the current line of server-sent events begins with, or otherLine
	binary    *eventStream // is nil unless the format is AmazonEventStream

	head                head   // of the current event
	size                Size   // of the current event, without base64Len
	base64Len           int    // how many base64 characters the current string ends in
	largestRepeat       Size   // of the events that repeat earlier ones; see [isRepeatEvent]
	output              Output // of the events that have ended
	hasInteractionEvent bool   // some event was from Gemini's Interactions
}

// New returns a meter for an expression. It only finds the [Meter.Value].
func New(expression string, format Format) *Meter { return newMeter(compile(expression), format) }

func newMeter(e *expression, format Format) *Meter {
	m := &Meter{expression: e, values: make([]value, e.fieldCount), format: format, isLLM: e.markers != nil}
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
	// JSON and server-sent events can begin with a byte order mark. A binary stream begins with a zero.
	rest := p
	for len(rest) > 0 && m.markLen < len(byteOrderMark) {
		if rest[0] != byteOrderMark[m.markLen] {
			m.markLen = len(byteOrderMark)
			break
		}
		m.markLen++
		rest = rest[1:]
	}

	switch m.format {
	case JSON:
		m.read(rest)
	case ServerSentEvents:
		m.readEvents(rest)
	case AmazonEventStream:
		m.binary.read(rest)
	}
	return len(p), nil
}

const (
	byteOrderMark = "\uFEFF"
	dataField     = "data:"
	otherLine     = -1 // the [Meter.lineMatch] of a line that is no data line
)

// readEvents reads the next part of server-sent events. Both LF and CR end a line.
func (m *Meter) readEvents(p []byte) {
	// Each search begins where the last one for that byte has ended, so the time is linear even if one is missing.
	lf, cr := -1, -1
	for start := 0; start < len(p); {
		if lf < start {
			lf = indexFrom(p, start, '\n')
		}
		if cr < start {
			cr = indexFrom(p, start, '\r')
		}
		end := min(lf, cr)

		m.readLine(p[start:end])
		if end < len(p) {
			m.endLine()
		}
		start = end + 1
	}
}

// readLine reads a part of a line of server-sent events. Each data line is a document.
func (m *Meter) readLine(p []byte) {
	if m.lineMatch == otherLine {
		return
	}

	n := min(len(dataField)-m.lineMatch, len(p))
	if string(p[:n]) != dataField[m.lineMatch:m.lineMatch+n] {
		m.lineMatch = otherLine
		return
	}

	m.lineMatch += n
	m.read(p[n:])
}

func (m *Meter) endLine() {
	if m.lineMatch == len(dataField) {
		m.endDocument()
	}
	m.lineMatch = 0
}

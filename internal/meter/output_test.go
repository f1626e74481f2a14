package meter

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
)

// randomEvent is an event of a language model, with its parts as they are written in it.
type randomEvent struct {
	json      string
	text      string // under the key text
	otherText string // under a key that the meter does not know
}

// randomString returns the contents of a JSON string, with escapes, and with base64 of about the length of media.
func (s sampler) randomString() string {
	return join(s.IntN(5), func() string {
		switch s.IntN(6) {
		case 0:
			return strings.Repeat("A", 250+s.IntN(10))
		case 1:
			return strings.Repeat(s.pick(`\\`, `\/`, `\"`, " ", "ab "), s.IntN(200))
		}
		return s.pick(`\\`, `\/`, `\"`, `\n`, `\u00fc`, "ü", "word", " ", "=", "{", "}")
	})
}

func (s sampler) randomEvent() randomEvent {
	event := randomEvent{text: s.randomString(), otherText: s.randomString()}

	// These members have no text that counts.
	first := s.pick(`"id":"a"`, `"id":"b"`, `"type":"delta"`, `"type":"ping"`, `"type":"response.created"`,
		`"type":"response.failed"`, `"error":{}`, `"error":""`, `"error":null`)
	delta := s.pick(`"delta":{}`, `"message":{"role":"assistant"}`, `"delta":{"role":"assistant"}`,
		`"delta":{"role":"assistant","content":"","refusal":null}`, `"delta":{"role":"assistant","content":null}`,
		`"delta":{"role":"assistant","tool_calls":[]}`)

	members := []string{
		delta,
		`"text":"` + event.text + `"`,
		`"other":["` + event.otherText + `",1.5,true]`,
		`"logprobs":{"text":"` + s.randomString() + `"}`,
	}
	s.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })

	// Enough spaces fill the buffer of the head.
	spaces := strings.Repeat(" ", []int{0, 0, 1, 1500}[s.IntN(4)])
	event.json = "{" + spaces + first + "," + strings.Join(members, ","+spaces) + "}"
	return event
}

// newReference returns a function that works out the output of whole events, with regular expressions.
func newReference() func([]randomEvent) Output {
	isError := regexp.MustCompile(`^\{("error":(\{|"[^"])|"type":"response\.failed")`)
	isEmpty := regexp.MustCompile(`^\{"type":"(ping|response\.created)"|` +
		`"delta":\{"role":"assistant"(,"content":(""|null))?(,"refusal":null)?}`)
	escape := regexp.MustCompile(`\\.`)
	base64Run := regexp.MustCompile(`[A-Za-z0-9+/_-]+`)

	// An escape is one byte, which is base64 only if it is a slash.
	unescape := func(escape string) string {
		if escape == `\/` {
			return "/"
		}
		return "?"
	}

	return func(events []randomEvent) Output {
		output := Output{Events: len(events)}
		for _, event := range events {
			head := strings.ReplaceAll(event.json, " ", "")
			head = head[:min(len(head), 512)]
			if isError.MatchString(head) {
				output.HasError = true
				continue
			}
			if isEmpty.MatchString(head) {
				continue
			}

			other := escape.ReplaceAllStringFunc(event.otherText, unescape)
			output.HasContent = true
			output.TextBytes += len(event.text) + len(other)

			for _, run := range base64Run.FindAllString(other, -1) {
				if len(run) >= 256 {
					output.TextBytes -= len(run)
					output.MediaBytes += len(run) * 3 / 4
				}
			}
		}
		return output
	}
}

// encodeEvents returns a response with the events in a format.
func (s sampler) encodeEvents(events []randomEvent, format Format) string {
	var response strings.Builder
	for _, event := range events {
		switch format {
		case JSON:
			response.WriteString(event.json + s.pick("", "\n"))
		case ServerSentEvents:
			newline := s.pick("\n", "\r", "\r\n")
			response.WriteString("event: a" + newline + s.pick("data:", "data: ") + event.json + newline + newline)
		case AmazonEventStream:
			response.WriteString(s.pick(encodeMessage("", event.json), encodeChunk(event.json)))
		}
	}
	return response.String()
}

// Estimates are billed, so they must not depend on the format, or on where the network splits a response.
func TestOutputMatchesAReferenceInAnyParts(t *testing.T) {
	t.Parallel()
	s := sampler{rand.New(rand.NewPCG(3, 4))}
	reference := newReference()

	for range 500 {
		events := make([]randomEvent, 1+s.IntN(3))
		for i := range events {
			events[i] = s.randomEvent()
			if !json.Valid([]byte(events[i].json)) {
				t.Fatalf("the test has generated invalid JSON: %s", events[i].json)
			}
		}
		want := reference(events)

		for _, format := range []Format{JSON, ServerSentEvents, AmazonEventStream} {
			response := s.encodeEvents(events, format)
			maxWriteLen := []int{3, 100, 100_000}[s.IntN(3)]

			meter := NewLLM(format)
			for rest := []byte(response); len(rest) > 0; {
				n := min(s.IntN(maxWriteLen), len(rest))
				_, _ = meter.Write(rest[:n])
				rest = rest[n:]
			}

			if got := meter.Output(); got != want {
				t.Fatalf("%q in writes of less than %d bytes: got %+v, want %+v", response, maxWriteLen, got, want)
			}
		}
	}
}

func TestRoleOnlyDeltaMustEndWithinTheHead(t *testing.T) {
	t.Parallel()
	const event = `{"id":"%s",%s"delta":{"role":"assistant"}`
	room := headLen - len(fmt.Sprintf(event, "", ""))

	tests := []struct {
		name           string
		idLen          int
		spaces         int
		wantHasContent bool
	}{
		{name: "at the last byte", idLen: room},
		{name: "one byte later", idLen: room + 1, wantHasContent: true},
		{name: "at the last byte, after many spaces", idLen: room, spaces: 10_000},
		{name: "one byte later, after many spaces", idLen: room + 1, spaces: 10_000, wantHasContent: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			meter := NewLLM(JSON)

			_, _ = fmt.Fprintf(meter, event+"}", strings.Repeat("a", test.idLen), strings.Repeat(" ", test.spaces))

			if got := meter.Output().HasContent; got != test.wantHasContent {
				t.Errorf("got HasContent %v, want %v", got, test.wantHasContent)
			}
		})
	}
}

package meter

import (
	"encoding/base64"
	"encoding/binary"
	"strings"
	"testing"
)

// encodeMessage returns a message of an event stream. Its checksums are 0, because the meter ignores them.
func encodeMessage(headers, payload string) string {
	const checksum = "\x00\x00\x00\x00"
	lengths := binary.BigEndian.AppendUint32(nil, uint32(preludeLen+len(headers)+len(payload)+checksumLen))
	lengths = binary.BigEndian.AppendUint32(lengths, uint32(len(headers)))
	return string(lengths) + checksum + headers + payload + checksum
}

func encodeChunk(document string) string {
	encoded := base64.StdEncoding.EncodeToString([]byte(document))
	return encodeMessage(chunkHeader, `{"p": "abc", "bytes": "`+strings.ReplaceAll(encoded, "/", `\/`)+`"}`)
}

func TestEventStreamIsReadInAnyParts(t *testing.T) {
	t.Parallel()
	const usage = `{"text":"??????","total":42}` // the question marks put slashes into the base64

	tests := []struct {
		name   string
		stream string
		want   int
	}{
		{"no headers", encodeMessage("", usage), 42},
		{"long headers", encodeMessage(strings.Repeat("a", 100_000), usage), 42},
		{"after an empty message", encodeMessage("", "") + encodeMessage("", usage), 42},
		{"after an incomplete document", encodeMessage("", `{"text":"\`) + encodeMessage("", usage), 42},
		{"padded chunks", encodeChunk("{}") + encodeChunk("{} ") + encodeChunk("{}  ") + encodeChunk(usage), 42},
		{"in an exception", encodeMessage(exceptionHeader, usage), 0},
		{"after an impossible length", strings.Repeat("\x00", preludeLen) + encodeMessage("", usage), 0},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			meter := New("total", AmazonEventStream)

			for i := range len(test.stream) {
				_, _ = meter.Write([]byte{test.stream[i]})
			}

			if got, _ := meter.Value(); got != test.want {
				t.Errorf("got %d, want %d", got, test.want)
			}
		})
	}
}

// No response makes a meter panic, or keep more than a small buffer.
func FuzzMeter(f *testing.F) {
	f.Add(`{"usage":{"iterations":[{"input_tokens":1},2]}},3`)
	f.Add("data: {\"status\":\"queued\"}\n\n")
	f.Add(encodeChunk(`{"usage":{"totalTokens":42}}`) + encodeMessage(errorHeader, ""))

	f.Fuzz(func(t *testing.T, response string) {
		for _, format := range []Format{JSON, ServerSentEvents, AmazonEventStream} {
			meter := NewLLM(format)

			_, _ = meter.Write([]byte(response))

			if len(meter.text) > maxKeyLen || len(meter.head.text) > headBufferLen || len(meter.nesting) > maxDepth {
				t.Errorf("format %d: the meter keeps too much of %q", format, response)
			}
			if tokens, _ := meter.Value(); tokens < 0 || meter.Output().TextBytes > len(response) {
				t.Errorf("format %d: got %d tokens and %+v for %q", format, tokens, meter.Output(), response)
			}
		}
	})
}

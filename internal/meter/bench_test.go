package meter

import (
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// sample is a response in the form of a provider.
type sample struct {
	name   string
	format Format
	body   string
}

// sampler generates responses whose parts vary in length. A processor would learn the branches for identical events.
type sampler struct{ *rand.Rand }

// join concatenates n results of part.
func join(n int, part func() string) string {
	var joined strings.Builder
	for range n {
		joined.WriteString(part())
	}
	return joined.String()
}

func (s sampler) pick(choices ...string) string { return choices[s.IntN(len(choices))] }

func (s sampler) words(n int) string {
	return join(n, func() string {
		return s.pick(" the", " a", " gateway", " counts", " of", " tokens", ",", " while", " streaming", " it", `.\n`)
	})
}

func (s sampler) base64(size int) string {
	data := make([]byte, size)
	for i := range data {
		data[i] = byte(s.Uint32())
	}
	return base64.StdEncoding.EncodeToString(data)
}

// events repeats an event 500 times, with up to maxWords words in the place of TEXT.
func (s sampler) events(event string, maxWords int) string {
	return join(500, func() string { return strings.Replace(event, "TEXT", s.words(1+s.IntN(maxWords)), 1) })
}

func (s sampler) streams() []sample {
	const (
		short = `data: {"id":"chatcmpl-1","object":"chat.completion.chunk","choices":[{"index":0,` +
			`"delta":{"content":"TEXT"}}]}` + "\n\n"
		chat = `data: {"id":"chatcmpl-B9MHDbslfkBeAs8l4bebGdFOJ6PeG","object":"chat.completion.chunk",` +
			`"created":1741570283,"model":"gpt-4o-2024-08-06","service_tier":"default",` +
			`"system_fingerprint":"fp_fc9f1d7035","choices":[{"index":0,"delta":{"content":"TEXT"},` +
			`"logprobs":null,"finish_reason":null}],"usage":null,"obfuscation":"Xk3"}` + "\n\n"
		chatEnd = `data: {"choices":[],"usage":{"prompt_tokens":9,"completion_tokens":500,"total_tokens":509}}` +
			"\n\ndata: [DONE]\n\n"
		responses = "event: response.output_text.delta\n" +
			`data: {"type":"response.output_text.delta","sequence_number":17,"item_id":"msg_67c9fdcf37fc8190ba82",` +
			`"output_index":0,"content_index":0,"delta":"TEXT","logprobs":[],"obfuscation":"Xk3aP0"}` + "\n\n"
		responsesEnd = `data: {"type":"response.completed","response":{"usage":{"total_tokens":509}}}` + "\n\n"
		anthropic    = "event: content_block_delta\n" +
			`data: {"type":"content_block_delta","index":0,"delta":{"type":"text_delta","text":"TEXT"}   }` + "\n\n"
		anthropicEnd = `data: {"type":"message_delta","usage":{"output_tokens":509}}` + "\n\n"
		gemini       = `data: {"candidates": [{"content": {"parts": [{"text": "TEXT"}],"role": "model"},"index": 0}],` +
			`"usageMetadata": {"promptTokenCount": 9,"candidatesTokenCount": 500,"totalTokenCount": 509},` +
			`"modelVersion": "gemini-2.5-flash","responseId": "mAitaLmkHPPlz7IPvtfUqQ4"}` + "\r\n\r\n"
		ollama = `{"model":"llama3.2","created_at":"2025-08-04T08:52:19.385406455Z",` +
			`"message":{"role":"assistant","content":"TEXT"},"done":false}` + "\n"
		ollamaEnd = `{"done":true,"prompt_eval_count":9,"eval_count":500}` + "\n"

		contentType = "\x0d:content-type\x07\x00\x10application/json\x0d:message-type\x07\x00\x05event"
		deltaHeader = "\x0b:event-type\x07\x00\x11contentBlockDelta"
	)

	converse := func() string {
		payload := `{"contentBlockIndex":0,"delta":{"text":"` + s.words(1+s.IntN(4)) + `"},"p":"abcdefghijklmnopq"}`
		return encodeMessage(deltaHeader+contentType, payload)
	}
	invoke := func() string {
		delta := `{"type":"text_delta","text":"` + s.words(1+s.IntN(4)) + `"}`
		return encodeChunk(`{"type":"content_block_delta","index":0,"delta":` + delta + `}`)
	}

	return []sample{
		{"short events", ServerSentEvents, s.events(short, 4) + chatEnd},
		{"OpenAI chat", ServerSentEvents, s.events(chat, 1) + chatEnd},
		{"OpenAI chat cut off", ServerSentEvents, s.events(chat, 1) + chat[:len(chat)/2]},
		{"OpenAI responses", ServerSentEvents, s.events(responses, 1) + responsesEnd},
		{"Anthropic", ServerSentEvents, s.events(anthropic, 6) + anthropicEnd},
		{"Gemini", ServerSentEvents, s.events(gemini, 30)},
		{"Ollama", JSON, s.events(ollama, 1) + ollamaEnd},
		{"Bedrock Converse", AmazonEventStream, join(500, converse)},
		{"Bedrock InvokeModel", AmazonEventStream, join(500, invoke)},
	}
}

func (s sampler) documents() []sample {
	document := func(members string) string {
		return `{"id":"chatcmpl-1",` + members + `,"usage":{"prompt_tokens":9,"total_tokens":509}}`
	}
	text := func(key, value string) string {
		return document(`"choices":[{"message":{"role":"assistant","` + key + `":"` + value + `"}}]`)
	}
	embedding := func(indent string) string {
		number := func() string { return fmt.Sprint(indent, float32(s.NormFloat64()/50), ",") }
		return document(`"data":[{"embedding":[` + join(10_000, number) + `0]}]`)
	}
	code := func() string { return s.pick(`\"name\": `, `\"a\\\\b\",`, `\n\t`, `print(x)`, `{`, `}`) }
	chinese := func() string { return s.pick("网关", "计算", "令牌", "，") }
	escaped := func() string { return s.pick(`\u7f51\u5173`, `\u8ba1`, `\uff0c`) }
	record := func() string { return fmt.Sprintf(`{"n":%d,"name":"%s","ok":true},`, s.IntN(5000), s.words(2)) }

	return []sample{
		{"small document", JSON, text("content", s.words(40))},
		{"embedding", JSON, embedding("")},
		{"indented embedding", JSON, embedding("\n        ")},
		{"prose", JSON, text("content", s.words(20_000))},
		{"prose under another key", JSON, text("reasoning", s.words(20_000))},
		{"code", JSON, text("arguments", join(20_000, code))},
		{"Chinese", JSON, text("reasoning", join(20_000, chinese))},
		{"escaped Chinese", JSON, text("reasoning", join(15_000, escaped))},
		{"image", JSON, text("b64_json", s.base64(100_000))},
		{"records", JSON, document(`"items":[` + join(3000, record) + `null]`)},
	}
}

func samples() []sample {
	s := sampler{rand.New(rand.NewPCG(1, 2))}
	return append(s.streams(), s.documents()...)
}

// benchmarkSamples measures whole responses, from the creation of the meter to its result.
func benchmarkSamples(b *testing.B, create func(Format) *Meter) {
	b.Helper()
	for _, sample := range samples() {
		for _, writeSize := range []int{64, 32 << 10} {
			b.Run(fmt.Sprintf("%s/%d", sample.name, writeSize), func(b *testing.B) {
				body := []byte(sample.body)
				b.SetBytes(int64(len(body)))
				b.ReportAllocs()

				for b.Loop() {
					meter := create(sample.format)
					for part := range slices.Chunk(body, writeSize) {
						_, _ = meter.Write(part)
					}
					meter.Value()
				}
			})
		}
	}
}

func BenchmarkLLMTokens(b *testing.B) {
	benchmarkSamples(b, NewLLM)
}

func BenchmarkPath(b *testing.B) {
	benchmarkSamples(b, func(format Format) *Meter { return New("usage.total_tokens|eval_count", format) })
}

package benchenv

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// SampleJSON returns the beginning of a list such as APIs send. It is the same in each run.
func SampleJSON(size int) []byte {
	random := rand.New(rand.NewPCG(1, 2))
	words := strings.Fields("red green small large wooden steel chair table lamp shelf " +
		"for the kitchen garden office with without")
	word := func() string { return words[random.IntN(len(words))] }
	b := []byte("[")
	for id := 1; len(b) < size; id++ {
		b = fmt.Appendf(b, `{"id":%d,"sku":"%08x","name":"%s %s %s","price":%.2f,"in_stock":%t,"tags":["%s","%s"]},`,
			id, random.Uint32(), word(), word(), word(), 500*random.Float64(), random.IntN(2) == 0, word(), word())
	}
	return b
}

// ChatCompletion is the response of a language model. It reports 456 tokens.
const ChatCompletion = `{"id":"chatcmpl-1","object":"chat.completion","model":"large-1","choices":[{"index":0,` +
	`"message":{"role":"assistant","content":"The order has shipped."},"finish_reason":"stop"}],` +
	`"usage":{"prompt_tokens":450,"completion_tokens":6,"total_tokens":456}}`

// ChatRequest returns a request of exactly size bytes, with a system prompt, a conversation and a tool. The model
// comes after the messages, as openai-go writes it.
func ChatRequest(size int) string {
	const (
		start = `{"messages":[{"role":"system","content":"You are the support assistant of an online shop. Be brief, ` +
			`and look up an order before you say anything about it.\nNever promise a refund."},`
		exchange = `{"role":"user","content":"I ordered the \"Café\" grinder on Monday, and the tracking page has ` +
			`not changed since. Can you tell me where it is, and whether it will arrive before the weekend?"},` +
			`{"role":"assistant","content":"I’m sorry about the wait. Parcels are usually scanned within two days.` +
			`\n\n1. Open your confirmation email.\n2. Send me the order number, and I will ask the carrier."},`
		question = `{"role":"user","content":"`
		end      = `"}],"model":"large-1","temperature":0.7,"max_completion_tokens":512,"stream":false,` +
			`"tools":[{"type":"function","function":{"name":"find_order","description":"Returns the status of an ` +
			`order.","parameters":{"type":"object","properties":{"number":{"type":"string"}},"required":["number"]}}}]}`
	)

	room := size - len(start) - len(question) - len(end)
	text := strings.Repeat("Where is it now? ", len(exchange))[:room%len(exchange)]
	return start + strings.Repeat(exchange, room/len(exchange)) + question + text + end
}

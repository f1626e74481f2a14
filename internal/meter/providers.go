package meter

import (
	"slices"
	"strings"
)

// llmTokens is the expression for all input and output tokens in the responses of language models. A path
// that is added here also belongs in splitInput or splitOutput, unless it is a total.
const llmTokens = openAITokens + "|" + geminiTokens + "|" + anthropicTokens + "|" + bedrockTokens + "|" + cohereTokens

const (
	// The total of a response excludes its image tool. A stream of Responses has both under response. Some compatible
	// servers report no total.
	openAITokens = "usage.total_tokens+tool_usage.image_gen.total_tokens" +
		"|response.usage.total_tokens+response.tool_usage.image_gen.total_tokens" +
		"|usage.prompt_tokens+usage.completion_tokens"

	// Embeddings have no total. A plain interaction has usage.total_tokens, like OpenAI. Its stream has the total in
	// the last event, and can have running totals in the deltas.
	geminiTokens = "usageMetadata.totalTokenCount|usageMetadata.promptTokenCount" +
		"|interaction.usage.total_tokens|metadata.total_usage.total_tokens"

	// Anthropic reports no total, and its input_tokens excludes cached tokens, so add up the parts. In a stream, the
	// input tokens are in the first event, under message. Only the iterations include the tokens of a compaction.
	anthropicTokens = "usage.input_tokens+usage.cache_creation_input_tokens+usage.cache_read_input_tokens" +
		"+usage.output_tokens" +
		"|message.usage.input_tokens+message.usage.cache_creation_input_tokens+message.usage.cache_read_input_tokens" +
		"+usage.output_tokens" +
		"|usage.iterations[].input_tokens+usage.iterations[].cache_creation_input_tokens" +
		"+usage.iterations[].cache_read_input_tokens+usage.iterations[].output_tokens"

	// Converse and its stream, then the last chunk of InvokeModel's stream. The input excludes cached tokens.
	bedrockTokens = "usage.totalTokens" +
		"|usage.inputTokens+usage.cacheReadInputTokens+usage.cacheWriteInputTokens+usage.outputTokens" +
		"|amazon-bedrock-invocationMetrics.inputTokenCount+amazon-bedrock-invocationMetrics.outputTokenCount" +
		"+amazon-bedrock-invocationMetrics.cacheReadInputTokenCount" +
		"+amazon-bedrock-invocationMetrics.cacheWriteInputTokenCount"

	// Chat v2 and its stream, then Chat v1 or Embed, and a stream of v1.
	cohereTokens = "usage.billed_units.input_tokens+usage.billed_units.output_tokens" +
		"|delta.usage.billed_units.input_tokens+delta.usage.billed_units.output_tokens" +
		"|meta.billed_units.input_tokens+meta.billed_units.image_tokens+meta.billed_units.output_tokens" +
		"|response.meta.billed_units.input_tokens+response.meta.billed_units.output_tokens"
)

// inputTokens is the expression for the part of [llmTokens] that a provider knows before it generates anything.
const inputTokens = "usage.prompt_tokens|usageMetadata.promptTokenCount" +
	"|usage.input_tokens+usage.cache_creation_input_tokens+usage.cache_read_input_tokens" +
	"|message.usage.input_tokens+message.usage.cache_creation_input_tokens+message.usage.cache_read_input_tokens"

// isRepeatEvent reports whether an event of OpenAI's Responses repeats what the deltas before it have sent.
func isRepeatEvent(eventType string) bool {
	isEnd := strings.HasSuffix(eventType, ".done") || isLastEvent(eventType)
	return isEnd && strings.HasPrefix(eventType, "response.")
}

// isLastEvent reports whether an event ends a stream, so that no more usage can follow.
func isLastEvent(eventType string) bool {
	switch eventType {
	case "response.completed", "response.incomplete", "image_generation.completed", "image_edit.completed", // OpenAI
		"message_stop",              // Anthropic
		"interaction.completed",     // Gemini
		"message-end", "stream-end": // Cohere
		return true
	}
	return false
}

// keyKind says how the strings under a key count in a [Size].
type keyKind uint8

const (
	otherKey    keyKind = iota // text, or media if it looks like base64
	textKey                    // always text, or a client could ask the model to answer in base64
	envelopeKey                // an identifier, a label or padding in every event of a stream; it does not count
	metadataKey                // no output of the model; nothing counts, however deeply it is nested
)

func classifyKey(key []byte) keyKind {
	switch string(key) {
	case "text", "content", "arguments":
		return textKey
	case "id", "item_id", "event_id", "responseId", "object", "type", "event_type", "role", "status", "finish_reason",
		"model", "modelVersion", "provider", "system_fingerprint", "service_tier", "created_at", "obfuscation", "p":
		return envelopeKey
	case "embedding", "embeddings", "signature", "thoughtSignature", "thought_signature", "encrypted_content",
		"logprobs", "top_logprobs", "logprobsResult", "content_filter_results", "prompt_filter_results":
		return metadataKey
	}
	return otherKey
}

// label names a string that says what kind of response or event a provider has sent.
type label uint8

const (
	noLabel label = iota
	objectLabel
	statusLabel
	typeLabel      // of the current event
	eventTypeLabel // of the current event, as in Gemini's Interactions
	labelCount
)

// markers are the fields that say what kind of response a provider has sent.
type markers struct {
	background []*field // true in OpenAI's background mode
	otherUnits []*field // what Cohere bills instead of tokens

	total            *field
	interactionInput *field // a count that only Gemini's Interactions have

	input       sums // of inputTokens
	splitInput  sums
	splitOutput sums
}

//nolint:gochecknoglobals // a constant table
var llmExpression = compileLLMTokens()

func compileLLMTokens() *expression {
	e := compile(llmTokens)

	e.addPath("object").label = objectLabel
	e.addPath("status").label = statusLabel
	e.addPath("type").label = typeLabel
	e.addPath("event_type").label = eventTypeLabel

	e.markers = &markers{
		background: []*field{e.addPath("background"), e.addPath("response.background")},
		otherUnits: []*field{
			e.addPath("meta.billed_units.search_units"),
			e.addPath("meta.billed_units.classifications"),
			e.addPath("meta.billed_units.images"),
		},
		total:            e.addPath("usage.total_tokens"),
		interactionInput: e.addPath("usage.total_input_tokens"),
		input:            e.addSums(inputTokens),
		splitInput:       e.addSums(splitInput),
		splitOutput:      e.addSums(splitOutput),
	}
	return e
}

// NewLLM returns a meter whose [Meter.Value] is all input and output tokens in the response of a language model. Only
// such a meter can answer the other questions about a response, such as [Meter.Output].
func NewLLM(format Format) *Meter { return newMeter(llmExpression, format) }

// MayBeBackground reports whether the response may describe a job that runs in the background. OpenAI marks these.
// Gemini does not, so each of its interactions may be one.
func (m *Meter) MayBeBackground() bool {
	markers := m.expression.markers
	isInteraction := m.hasInteractionEvent || string(m.labels[objectLabel]) == "interaction" ||
		m.values[markers.interactionInput.index].found
	isTrue := func(f *field) bool { return m.values[f.index].isTrue }
	return isInteraction || slices.ContainsFunc(markers.background, isTrue)
}

// IsUnfinished reports whether the response is the status of a job that has not finished.
func (m *Meter) IsUnfinished() bool {
	status := string(m.labels[statusLabel])
	return m.format == JSON && (status == "queued" || status == "in_progress")
}

// HasOtherUnits reports whether the response is billed in another unit than tokens, as Cohere's Rerank is.
func (m *Meter) HasOtherUnits() bool {
	isBilled := func(f *field) bool { return m.values[f.index].number > 0 }
	return slices.ContainsFunc(m.expression.markers.otherUnits, isBilled)
}

// HasOnlyInput reports whether the usage may be incomplete, because it has no tokens besides the input. An explicit
// total is complete: a reranker repeats its documents, and generates nothing.
func (m *Meter) HasOnlyInput() bool {
	markers := m.expression.markers
	all, _ := m.Value()
	input, _ := m.evaluate(markers.input)
	return input > 0 && all <= input && !m.values[markers.total.index].found
}

// Output describes what a language model has sent.
type Output struct {
	Size

	Events     int  // how many documents were JSON
	HasError   bool // some event was an error
	HasContent bool // some event had content
	HasEnded   bool // the last event of a stream has arrived in full, so the usage is final
}

// Output describes a response after its last byte was written.
func (m *Meter) Output() Output {
	m.endEvent()

	// A repeat counts if the deltas are missing, as in a resumed stream.
	output := m.output
	output.Size = output.atLeast(m.largestRepeat)
	return output
}

// endEvent counts the current event, if there is one, and prepares for the next one.
func (m *Meter) endEvent() {
	m.endBase64()

	// A data line ends its event a second time, after the closing brace.
	if !isBlank(m.head.text) {
		m.countEvent()
	}

	m.head.reset()
	m.size = Size{}
	m.labels[eventTypeLabel] = m.labels[eventTypeLabel][:0]
	m.labels[typeLabel] = m.labels[typeLabel][:0]
}

// countEvent adds the current event to the output.
func (m *Meter) countEvent() {
	// Gemini puts the type at the end of an event, which may be beyond its head.
	eventType := string(m.labels[eventTypeLabel])
	if eventType == "" {
		eventType = string(m.labels[typeLabel])
	}
	if strings.HasPrefix(eventType, "interaction.") || strings.HasPrefix(eventType, "step.") {
		m.hasInteractionEvent = true
	}

	isComplete := len(m.nesting) == 0
	if (isComplete && isLastEvent(eventType)) || m.head.isDone() {
		m.output.HasEnded = true
	}

	kind := m.head.classify()
	switch {
	case eventType == "error" || kind == errorEvent:
		m.output.HasError = true
	case eventType == "interaction.created" || eventType == "interaction.status_update" || kind == emptyEvent:
	case isRepeatEvent(eventType):
		m.output.HasContent = true
		m.largestRepeat = m.largestRepeat.atLeast(m.size)
	default:
		m.output.HasContent = true
		m.output.Size = m.output.plus(m.size)
	}
}

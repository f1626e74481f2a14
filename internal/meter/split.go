package meter

// These expressions name the input and the output in [llmTokens]. Cached tokens and the results of a provider's tools
// are input, and reasoning is output.
const (
	splitInput = inputTokens +
		// OpenAI and Anthropic
		"|usage.input_tokens+tool_usage.image_gen.input_tokens" +
		"|response.usage.input_tokens+response.tool_usage.image_gen.input_tokens" +
		"|usage.iterations[].input_tokens+usage.iterations[].cache_creation_input_tokens" +
		"+usage.iterations[].cache_read_input_tokens" +
		// Gemini
		"|usageMetadata.promptTokenCount+usageMetadata.toolUsePromptTokenCount" +
		"|usage.total_input_tokens+usage.total_tool_use_tokens" +
		"|interaction.usage.total_input_tokens+interaction.usage.total_tool_use_tokens" +
		"|metadata.total_usage.total_input_tokens+metadata.total_usage.total_tool_use_tokens" +
		// Bedrock
		"|usage.inputTokens+usage.cacheReadInputTokens+usage.cacheWriteInputTokens" +
		"|amazon-bedrock-invocationMetrics.inputTokenCount+amazon-bedrock-invocationMetrics.cacheReadInputTokenCount" +
		"+amazon-bedrock-invocationMetrics.cacheWriteInputTokenCount" +
		// Cohere
		"|usage.billed_units.input_tokens|delta.usage.billed_units.input_tokens" +
		"|meta.billed_units.input_tokens+meta.billed_units.image_tokens|response.meta.billed_units.input_tokens"

	splitOutput = "usage.completion_tokens" +
		// OpenAI and Anthropic
		"|usage.output_tokens+tool_usage.image_gen.output_tokens" +
		"|response.usage.output_tokens+response.tool_usage.image_gen.output_tokens" +
		"|usage.iterations[].output_tokens" +
		// Gemini
		"|usageMetadata.candidatesTokenCount+usageMetadata.thoughtsTokenCount" +
		"|usage.total_output_tokens+usage.total_thought_tokens" +
		"|interaction.usage.total_output_tokens+interaction.usage.total_thought_tokens" +
		"|metadata.total_usage.total_output_tokens+metadata.total_usage.total_thought_tokens" +
		// Bedrock
		"|usage.outputTokens|amazon-bedrock-invocationMetrics.outputTokenCount" +
		// Cohere
		"|usage.billed_units.output_tokens|delta.usage.billed_units.output_tokens" +
		"|meta.billed_units.output_tokens|response.meta.billed_units.output_tokens"
)

// OutputTokens returns how many of the tokens in [Meter.Value] are output. The others are input. ok is false if the
// response has reported only a total.
func (m *Meter) OutputTokens() (tokens int, ok bool) {
	total, _ := m.Value()
	input, hasInput := m.evaluate(m.expression.markers.splitInput)
	output, hasOutput := m.evaluate(m.expression.markers.splitOutput)

	// What the total has besides the input is output, because some servers count reasoning only in the total.
	if input > 0 {
		output = max(output, total-input)
	}

	// Some servers send zeros for both parts of a total that they cannot split.
	isSplit := input > 0 || output > 0 || (hasOutput && !hasInput)
	return min(output, total), isSplit || total == 0
}

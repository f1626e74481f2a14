package cost

import (
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// basis says what the cost of a call to a language model is based on.
type basis uint8

const (
	reportedUsage    basis = iota // the response has reported the cost
	freeError                     // a stream has failed before any content
	noResponse                    // the client or the gateway has stopped waiting, or the upstream has failed
	brokenResponse                // the larger of the usage so far and the estimate
	reportedInput                 // the reported input, plus the estimate of the response
	nothingGenerated              // the call has no output, as an upload or a rerank
	missingUsage                  // the estimates of the prompt and of the response
)

// llmUsage is the cost under llm_tokens, with what it takes to split it into input and output.
type llmUsage struct {
	Cost

	basis    basis
	response int // the estimate of the response, in tokens
}

// part returns the part of a usage that a value of cost_from bills. The input is whatever is not output, so the two
// always add up to llm_tokens.
func (c *costMeter) part(from string, usage llmUsage, ex *Exchange) Cost {
	if from == config.LLMTokens {
		return usage.Cost
	}

	input := usage.Cost
	output := usage.Cost
	reported, isSplit := c.reportedOutput(ex)

	switch usage.basis {
	case freeError:
	case reportedUsage:
		output.Tokens = reported
		output.IsEstimate = !isSplit
		input.IsEstimate = !isSplit
	case noResponse:
		output.Tokens = reported
		output.IsKnown = true // otherwise, the input and the output would each be charged the configured cost
	case brokenResponse:
		// A stream can report its input first, and break off before it reports its output.
		lacksOutput := reported == 0 && c.json != nil && c.json.Output().HasContent
		isEstimateLarger := usage.Tokens > c.reportedTokens()

		output.Tokens = reported
		if lacksOutput || isEstimateLarger {
			output.Tokens = max(reported, usage.response)
		}
	case reportedInput:
		output.Tokens = usage.response
		input = Cost{IsKnown: true}
	case nothingGenerated:
		output = Cost{IsKnown: true}
	case missingUsage:
		output.Tokens = usage.response
	}

	output.Tokens = min(output.Tokens, usage.Tokens)
	if from == config.LLMOutputTokens {
		return output
	}

	input.Tokens = usage.Tokens - output.Tokens
	return input
}

// reportedOutput returns how many of [costMeter.reportedTokens] are output. If the response has reported only a total,
// and has something that a model may have generated, the result is an estimate and isSplit is false.
func (c *costMeter) reportedOutput(ex *Exchange) (tokens int, isSplit bool) {
	if c.json == nil || c.headerTokens >= c.value {
		return c.headerOutput, true
	}
	if tokens, isSplit = c.json.OutputTokens(); isSplit {
		return tokens, true
	}

	// The total bounds this estimate, so it needs no cap, and is the same whatever cost each limit has.
	output := c.json.Output()
	estimate := int(min(c.estimateResponse(output, ex), int64(c.value)))
	if c.isStream && output.HasContent {
		estimate = min(max(estimate, output.Events), c.value) // an event has at least one token
	}
	return estimate, estimate == 0
}

package cost

import (
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/meter"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

const (
	// bytesPerToken is the size of a language model's token, for estimates. It is the rule of thumb that OpenAI and
	// Google give for English text.
	bytesPerToken = 4

	// mediaBytesPerToken is the size of a token of audio, an image or a video, for estimates. It makes a megabyte about
	// 4,000 tokens, and a second of MP3 about 60.
	mediaBytesPerToken = 256

	// maxEstimatedCosts caps the estimated tokens of a prompt, and of a response, as a multiple of the limit's
	// configured cost. An estimate from the size would be far too high for images in a prompt, which have many bytes
	// and few tokens.
	maxEstimatedCosts = 100
)

// bedrockTokens returns the tokens that Bedrock's InvokeModel reports in headers, or 0, and how many of them are
// output. Its body has the format of the model's vendor, which may have no usage. The input excludes cached tokens.
func bedrockTokens(header *fasthttp.ResponseHeader) (tokens, output int) {
	const outputHeader = "X-Amzn-Bedrock-Output-Token-Count"
	for _, name := range []string{
		"X-Amzn-Bedrock-Input-Token-Count",
		outputHeader,
		"X-Amzn-Bedrock-Cache-Read-Input-Token-Count",
		"X-Amzn-Bedrock-Cache-Write-Input-Token-Count",
	} {
		value := header.Peek(name)
		if len(value) == 0 {
			continue // other providers send none of these headers, and an error of strconv allocates
		}

		n, err := strconv.ParseUint(string(value), 10, 32)
		if err != nil {
			continue
		}

		tokens += int(n)
		if name == outputHeader {
			output = int(n)
		}
	}
	return tokens, output
}

// reportedTokens returns the tokens that a language model has reported in the body or in headers, or 0.
func (c *costMeter) reportedTokens() int { return max(c.value, c.headerTokens) }

// llmCost returns the usage that a language model has reported, or an estimate. baseCost is the cost in the
// configuration. hasGivenUp means that the client or the gateway has stopped waiting for the response.
//
// An estimate is needed because clients can ask for a stream without usage, or disconnect before it arrives, and
// because providers add formats. Some servers also send zeros instead of no usage.
func (c *costMeter) llmCost(baseCost int, ex *Exchange, hasGivenUp bool) llmUsage {
	var output meter.Output
	if c.json != nil {
		output = c.json.Output()
	}
	reported := c.reportedTokens()
	hasStreamError := c.isStream && output.HasError

	maxTokens := int64(maxEstimatedCosts * baseCost)
	prompt := max(baseCost, int(min(ex.RequestBytes/bytesPerToken, maxTokens)))
	response := int(min(c.estimateResponse(output, ex), maxTokens))
	if c.isStream {
		response = max(response, output.Events) // an event has at least one token
	}

	// Some streams end after they have reported only their input, and some servers give the output an unknown name.
	hasLongText := output.TextBytes/bytesPerToken > baseCost
	lacksOutput := hasLongText && c.headerTokens == 0 && c.json.HasOnlyInput()

	exact := llmUsage{Cost: Cost{Tokens: reported, IsKnown: true}, basis: reportedUsage}
	estimate := llmUsage{Cost: Cost{IsKnown: true, IsEstimate: true}, response: response}
	switch {
	case hasStreamError && !output.HasContent:
		return llmUsage{Cost: Cost{IsKnown: true}, basis: freeError}
	case output.HasEnded && !hasStreamError && reported > 0 && !lacksOutput:
		return exact // SDKs disconnect after the last event, without waiting for EOF
	case hasGivenUp:
		estimate.basis = noResponse
		estimate.Tokens = max(reported, prompt)
	case hasStreamError || ex.IsCutShort:
		estimate.basis = brokenResponse
		estimate.Tokens = max(reported, prompt+response) // a broken stream may have reported only its input
	case lacksOutput:
		estimate.basis = reportedInput
		estimate.Tokens = reported + response
		estimate.IsUsageMissing = true
	case reported > 0:
		return exact
	case !c.expectsUsage(ex):
		estimate.basis = nothingGenerated
		estimate.Tokens = baseCost
	case c.json != nil && c.json.HasOtherUnits():
		estimate.basis = nothingGenerated
		estimate.Tokens = prompt
	default:
		estimate.basis = missingUsage
		estimate.Tokens = prompt + response
		estimate.IsUsageMissing = true
	}
	return estimate
}

// estimateResponse returns the tokens in a response, judged by its size. In JSON, only text and media count, because
// the numbers of an embedding are no tokens.
func (c *costMeter) estimateResponse(output meter.Output, ex *Exchange) int64 {
	switch {
	case c.json != nil:
		return int64(output.TextBytes/bytesPerToken + output.MediaBytes/mediaBytesPerToken)
	case c.isMedia:
		return ex.BytesSent / mediaBytesPerToken
	}
	return ex.BytesSent / bytesPerToken
}

// expectsUsage reports whether a complete response that is no error should have reported tokens.
func (c *costMeter) expectsUsage(ex *Exchange) bool {
	if c.isStream {
		return true
	}

	isRedirect := ex.Status >= fasthttp.StatusMultipleChoices
	isUnfinished := c.json != nil && c.json.IsUnfinished() // the job is charged when its result is read
	if isRedirect || isUnfinished {
		return false
	}

	switch ex.Method {
	case fasthttp.MethodHead, fasthttp.MethodOptions, fasthttp.MethodDelete:
		return ex.HasMethodOverride
	}

	// These calls use no tokens, although their requests can be large.
	operation := ex.Path[strings.LastIndexAny(ex.Path, "/:")+1:]
	switch operation {
	case "files", "uploads", "parts", "cancel", "moderations",
		"count_tokens", "count-tokens", "countTokens", "input_tokens", "tokenize", "detokenize":
		return false
	}
	return true
}

// IsRetrieval reports whether a request only reads what a provider has stored, as GET /v1/responses/ID does. The usage
// in its response belongs to an earlier request.
//
// The method alone does not show that: a GET can carry a prompt in a body, a WebSocket or a query parameter.
func (m Meters) IsRetrieval(ex *Exchange) bool {
	isPlainGet := ex.Method == fasthttp.MethodGet && !ex.HasMethodOverride
	if !isPlainGet || ex.RequestBytes > 0 || ex.Status == fasthttp.StatusSwitchingProtocols {
		return false
	}

	// Reading the result of a background job is charged. The request that starts the job can finish before its usage is
	// known, so the job would otherwise be free. Every read is charged, because no node knows whether the job has been
	// paid for already. Polling is free, even if it shows the usage so far.
	for _, c := range m {
		if c.from != config.LLMTokens || c.json == nil || c.json.IsUnfinished() {
			continue
		}
		if c.isStream && ex.IsCutShort && c.json.Output().HasContent {
			return false // a resumed stream says only in its last event that it is from a background job
		}
		if !c.json.MayBeBackground() {
			continue
		}
		if tokens, _ := c.json.Value(); tokens > 0 || ex.IsCutShort {
			return false
		}
	}

	parameters, err := url.ParseQuery(strings.TrimPrefix(ex.Query, "?"))
	if err != nil {
		return false
	}

	// Another format, such as alt=proto, would hide the usage of a background job.
	if slices.ContainsFunc(parameters["alt"], func(format string) bool { return format != "json" && format != "sse" }) {
		return false
	}

	// Any parameter other than these options could be a prompt.
	options := []string{
		"alt", "api-version", "beta", "include", "include[]", "include_input", "include_obfuscation",
		"last_event_id", "starting_after", "stream",
		"after", "after_id", "before_id", "limit", "order", "page_size", "page_token", "pageSize", "pageToken",
	}
	for name := range parameters {
		if !slices.Contains(options, name) {
			return false
		}
	}
	return true
}

package cost

import (
	"testing"

	"github.com/valyala/fasthttp"
)

// Each meter parses the whole response, so three of them would take three times the CPU.
func TestTokensOfALanguageModelShareOneMeter(t *testing.T) {
	t.Parallel()
	var resp fasthttp.Response
	resp.Header.SetContentType("application/json")

	var meters Meters
	meters.Add("llm_input_tokens", &resp)
	meters.Add("llm_tokens", &resp)
	meters.Add("llm_output_tokens", &resp)

	if len(meters) != 1 {
		t.Errorf("got %d meters, want 1", len(meters))
	}
}

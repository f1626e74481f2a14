package config

import (
	"strings"
	"testing"
)

func TestInputAndOutputTokensHaveTheCostRulesOfLLMTokens(t *testing.T) {
	t.Parallel()
	for _, costFrom := range []string{"llm_input_tokens", "llm_output_tokens"} {
		t.Run(costFrom, func(t *testing.T) {
			t.Parallel()
			limit := RateLimit{Quota: 20_000, Per: "month", CostFrom: costFrom}

			if got, want := limit.Tokens(), 20_000/100; got != want {
				t.Errorf("got the default cost %d, want %d", got, want)
			}

			limit.NumberFrom = "claim:tokens"
			want := "must be set with " + costFrom
			if err := limit.validateCost(); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("with number_from and no cost: got the error %v, want one with %q", err, want)
			}
		})
	}
}

package auth

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestCacheIsBounded(t *testing.T) {
	t.Parallel()
	c := newTokenCache()
	until := time.Unix(10, 0)
	for i := range 3 * cacheShards * generationEntries {
		c.put(fmt.Sprint("token ", i), cachedToken{principal: Principal{User: "a"}, validUntil: until})
	}

	long := strings.Repeat("x", 8<<10)
	for i := range 4096 {
		c.put(fmt.Sprint(long, i), cachedToken{
			principal:  Principal{User: "a", Headers: []Header{{"X-Groups", long}}, claimValues: []string{long}},
			validUntil: until,
		})
	}
	c.put(strings.Repeat("x", generationBytes+1), cachedToken{principal: Principal{User: "a"}, validUntil: until})

	for i := range c.shards {
		s := &c.shards[i]
		if n := len(s.current) + len(s.previous); n > 2*generationEntries {
			t.Errorf("shard %d holds %d entries", i, n)
		}

		text := 0
		for _, e := range s.current {
			text += len(e.token)
			if len(e.principal.Headers) > 0 {
				text += 2 * len(long)
			}
		}
		if text != s.currentBytes || text > generationBytes {
			t.Errorf("shard %d holds %d bytes and counts %d", i, text, s.currentBytes)
		}
	}

	if _, err := c.get([]byte(fmt.Sprint(long, 4095)), 0, time.Unix(0, 0)); err != nil {
		t.Error("the newest entry is gone")
	}
}

func TestCacheKeepsUsedTokens(t *testing.T) {
	t.Parallel()
	c := newTokenCache()
	until := time.Unix(10, 0)
	c.put("used", cachedToken{principal: Principal{User: "a"}, validUntil: until})
	for i := range 3 * cacheShards * generationEntries {
		c.put(fmt.Sprint("token ", i), cachedToken{principal: Principal{User: "a"}, validUntil: until})
		if _, err := c.get([]byte("used"), 0, time.Unix(0, 0)); err != nil {
			t.Fatalf("forgotten after %d others", i)
		}
	}
}

func TestCacheComparesText(t *testing.T) {
	t.Parallel()
	c := newTokenCache()
	c.put("a", cachedToken{principal: Principal{User: "a"}, validUntil: time.Unix(10, 0)})
	for i := range c.shards {
		for _, e := range c.shards[i].current {
			e.token = "b" // as if another text had the same hash
		}
	}
	if _, err := c.get([]byte("a"), 0, time.Unix(0, 0)); err == nil {
		t.Error("a token was taken for another one")
	}
}

package cache

import (
	"bytes"
	"net/http"
	"testing"

	"github.com/valyala/fasthttp"
)

// Upstreams and clients can send anything.
func FuzzDirectives(f *testing.F) {
	f.Add([]byte(`max-age="60", s-maxage=5,no-store`), []byte("max-age=5, stale-if-error=?0"))
	f.Add([]byte(`ext="a, \"b", max-age = 60`), []byte(`max-age="5";a=b`))
	f.Add([]byte("Sat, 01 Jan 2000 00:00:00 GMT"), []byte("Sat Jan  1 00:00:00 2000"))
	f.Fuzz(func(t *testing.T, general, targeted []byte) {
		d := parseDirectives([][]byte{general, targeted})
		other, _ := parseTargetedDirectives([][]byte{targeted})
		durations := []int64{
			d.maxAge, d.sharedMaxAge, d.staleIfError, d.staleWhileRevalidate,
			other.maxAge, other.sharedMaxAge,
		}
		for _, seconds := range durations {
			if seconds < -1 || seconds > maxNumber {
				t.Errorf("got a time of %d s", seconds)
			}
		}
		mentionsMaxAge := bytes.Contains(bytes.ToLower(general), []byte("max-age")) ||
			bytes.Contains(bytes.ToLower(targeted), []byte("max-age"))
		if !mentionsMaxAge && d.maxAge != -1 {
			t.Errorf("got max-age=%d from nothing", d.maxAge)
		}
		if date, isValid := parseDate(general); isValid {
			if again, _ := parseDate([]byte(date.Format(http.TimeFormat))); !again.Equal(date) {
				t.Errorf("%q is read as %s", general, date)
			}
		}
	})
}

func FuzzRange(f *testing.F) {
	f.Add("bytes=0-3", 10)
	f.Add("bytes=-3", 10)
	f.Add("bytes=9999999999999999999-", 0)
	f.Fuzz(func(t *testing.T, value string, size int) {
		size = max(size, 0) % (1 << 30)
		from, to, isValid := parseRange([]byte(value), size)
		if from < 0 || to < from || to > size || (!isValid && to != 0) {
			t.Fatalf("%q of %d bytes is %d to %d (valid: %t)", value, size, from, to, isValid)
		}
		theirFrom, theirTo, err := fasthttp.ParseByteRange([]byte(value), size)
		if err == nil && (!isValid || from != theirFrom || to != theirTo+1) {
			t.Errorf("%q of %d bytes is %d to %d, but fasthttp finds %d to %d",
				value, size, from, to, theirFrom, theirTo+1)
		}
	})
}

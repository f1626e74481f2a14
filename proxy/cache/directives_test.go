package cache

import (
	"bytes"
	"net/http"
	"testing"

	"github.com/valyala/fasthttp"
)

// Upstreams and clients can send anything. Each input is parsed as Cache-Control; the second one also as
// CDN-Cache-Control, and the first one also as a date.
func FuzzDirectives(f *testing.F) {
	f.Add([]byte(`max-age="60", s-maxage=5,no-store`), []byte("max-age=5, stale-if-error=?0"))
	f.Add([]byte(`ext="a, \"b", max-age = 60`), []byte(`max-age="5";a=b`))
	f.Add([]byte("Sat, 01 Jan 2000 00:00:00 GMT"), []byte("Sat Jan  1 00:00:00 2000"))

	f.Fuzz(func(t *testing.T, first, second []byte) {
		const absent = -1
		general := parseDirectives([][]byte{first, second})
		targeted, _ := parseTargetedDirectives([][]byte{second})

		durations := []int64{
			general.maxAge, general.sharedMaxAge, general.staleIfError, general.staleWhileRevalidate,
			targeted.maxAge, targeted.sharedMaxAge,
		}
		for _, seconds := range durations {
			if seconds < absent || seconds > maxNumber {
				t.Errorf("got a time of %d s, want none or 0 to %d", seconds, int64(maxNumber))
			}
		}

		mentionsMaxAge := bytes.Contains(bytes.ToLower(first), []byte("max-age")) ||
			bytes.Contains(bytes.ToLower(second), []byte("max-age"))
		if !mentionsMaxAge && general.maxAge != absent {
			t.Errorf("got max-age=%d from nothing", general.maxAge)
		}

		// A valid date survives being formatted and parsed again.
		if date, isValid := parseDate(first); isValid {
			if again, _ := parseDate([]byte(date.Format(http.TimeFormat))); !again.Equal(date) {
				t.Errorf("%q is read as %s, and then as %s", first, date, again)
			}
		}
	})
}

// Whatever a Range header says, the range lies within the body. If fasthttp accepts the header, both parsers agree.
func FuzzRange(f *testing.F) {
	f.Add("bytes=0-3", 10)
	f.Add("bytes=-3", 10)
	f.Add("bytes=9999999999999999999-", 0)

	f.Fuzz(func(t *testing.T, value string, size int) {
		size = max(size, 0) % (1 << 30) // any size from 0 to below 1 GiB

		from, to, isValid := parseRange([]byte(value), size)

		if from < 0 || to < from || to > size {
			t.Fatalf("%q of %d bytes is %d to %d, which is outside of the body", value, size, from, to)
		}
		if !isValid && to != 0 {
			t.Fatalf("%q of %d bytes is invalid, but ends at %d", value, size, to)
		}

		theirFrom, theirLast, err := fasthttp.ParseByteRange([]byte(value), size)
		theirTo := theirLast + 1 // our end is exclusive
		if err == nil && (!isValid || from != theirFrom || to != theirTo) {
			t.Errorf("%q of %d bytes is %d to %d, but fasthttp finds %d to %d",
				value, size, from, to, theirFrom, theirTo)
		}
	})
}

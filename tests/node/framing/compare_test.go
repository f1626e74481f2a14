package framing

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// adminRoutes are endpoints whose responses do not change with time. The rest of a target becomes their query.
var adminRoutes = []route{
	{prefix: "/keys?"},
	{prefix: "/login?"},
	{prefix: "/cache/purge?"},
	{prefix: "/api/openapi.json?"},
	{prefix: "/nowhere"},
}

// The test lists each kind of difference once. Whether a difference is for the better, its reader must decide.
func TestAnotherBinaryBehavesAlike(t *testing.T) {
	if *against == "" {
		t.Skip("needs -against")
	}
	compare := func(t *testing.T, to port, routes []route) {
		scripts := generateAll(routes)
		reportDifferences(t, scripts, run(t, *against, to, scripts), run(t, "", to, scripts))
	}

	t.Run("data", func(t *testing.T) { compare(t, dataPort, dataRoutes) })
	t.Run("admin", func(t *testing.T) { compare(t, adminPort, adminRoutes) })
}

// reportDifferences compares each script up to its first difference, because the later ones follow from that.
func reportDifferences(t *testing.T, scripts []script, theirs, ours outcome) {
	t.Helper()
	theirArrivals := describeArrivals(theirs)
	ourArrivals := describeArrivals(ours)

	examples := map[string][]*request{} // by kind of difference
	compared := 0
	for i, s := range scripts {
		for position, r := range s.requests {
			before := append(describeResponse(r, theirs.transcripts[i], position), theirArrivals[r.id]...)
			after := append(describeResponse(r, ours.transcripts[i], position), ourArrivals[r.id]...)
			if len(before)+len(after) > 0 {
				compared++
			}
			if !slices.Equal(before, after) {
				kind := summarize(r, before, after)
				examples[kind] = append(examples[kind], r)
				break
			}
		}
	}

	t.Logf("compared %d requests on %d connections", compared, len(scripts))
	for _, kind := range slices.Sorted(maps.Keys(examples)) {
		t.Errorf("%d times: %s\nsuch as the %v", len(examples[kind]), kind, examples[kind][0])
	}
}

var dateLine = regexp.MustCompile(`(?m)^Date: .*\r`)

// describeResponse returns a line for each property of a response that does not depend on chance or time. The first
// line has the status.
func describeResponse(r *request, got transcript, position int) []string {
	if position >= len(got.responses) {
		return nil
	}
	resp := got.responses[position]

	switch {
	case errors.Is(resp.err, os.ErrDeadlineExceeded):
		return []string{"a timeout"}
	case resp.err != nil:
		return []string{"a malformed response"}
	case resp.isBroken && r.breaksOff() && r.verdict != incomplete:
		return []string{"a response that breaks off"} // it can do so before its header
	case resp.status == 0:
		return []string{"no response"}
	}

	header := dateLine.ReplaceAllString(resp.header, "Date: DATE\r")
	body := resp.body
	if resp.id != "" {
		header = strings.ReplaceAll(header, ": "+resp.id+"\r", ": ID\r")
		body = strings.ReplaceAll(body, resp.id, "ID")
	}

	lines := strings.Split(strings.TrimSpace(header), "\r\n")
	lines = append(lines, fmt.Sprint("interim: ", resp.interim), "body: "+abbreviate(body))
	if resp.isBroken {
		lines = append(lines, "it breaks off")
	}
	if position == len(got.responses)-1 && got.surplus != "" {
		lines = append(lines, "more bytes follow")
	}
	return lines
}

// describeArrivals returns lines that describe the complete requests at the upstream, by their IDs.
func describeArrivals(o outcome) map[string][]string {
	described := map[string][]string{}
	for _, a := range o.arrivals {
		if !a.isComplete {
			continue
		}

		lines := []string{
			"upstream: " + a.Method + " " + strings.Replace(a.RequestURI, a.id, "ID", 1),
			"upstream Host: " + strings.Replace(a.Host, o.upstream, "UPSTREAM", 1),
			fmt.Sprint("upstream Transfer-Encoding: ", a.TransferEncoding),
			"upstream body: " + abbreviate(a.body),
		}
		for _, name := range slices.Sorted(maps.Keys(a.Header)) {
			lines = append(lines, fmt.Sprintf("upstream %s: %q", name, a.Header[name]))
		}
		described[a.id] = append(described[a.id], lines...)
	}
	return described
}

func abbreviate(body string) string {
	if len(body) <= 300 {
		return body
	}
	return fmt.Sprintf("%d bytes with the checksum %08x", len(body), crc32.ChecksumIEEE([]byte(body)))
}

// summarize names a kind of difference: by the status if that differs, and otherwise by the lines that do.
func summarize(r *request, before, after []string) string {
	input := cmp.Or(r.oddity, "an ordinary request")
	if len(before) > 0 && len(after) > 0 && before[0] != after[0] {
		return fmt.Sprintf("%s: %s -> %s", input, before[0], after[0])
	}

	without := func(lines, others []string) []string {
		return slices.DeleteFunc(slices.Clone(lines), func(line string) bool { return slices.Contains(others, line) })
	}
	lost := without(before, after)
	gained := without(after, before)
	if len(lost)+len(gained) == 0 {
		return fmt.Sprintf("%s: the order or the number of lines, %q -> %q", input, before, after)
	}
	return fmt.Sprintf("%s: %q -> %q", input, lost, gained)
}

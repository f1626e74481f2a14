package quotaid

import (
	"regexp"
	"strings"
)

// These match the IDs in the keys of counts, which are a stored format. The prefix ip: marks anonymous callers, and the
// suffix @PLAN a plan with buckets of its own. An owner is a plan, a route's name, or its methods, hosts and paths.
var (
	namedID   = regexp.MustCompile(`^(?:ip:)?(name:[^@]+)`)
	unnamedID = regexp.MustCompile(`^(?:ip:)?((.+)\|(.+)/quota-(?:day|week|month|lifetime)(?:~\d+)?)(?:@.*)?$`)
)

// Infer describes a quota of which only the counts are left, because no [Table] was stored with them. So counts survive
// an edit that is made together with the first table, as long as the route keeps its name or one of its paths.
func Infer(storedID, per string) (_ Quota, isQuota bool) {
	q := Quota{Per: per, Setting: "configuration", isInferred: true}

	if match := namedID.FindStringSubmatch(storedID); match != nil {
		q.ID = match[1]
		q.DefaultID = q.ID
		q.Name = strings.TrimPrefix(q.ID, "name:")
		return q, true
	}

	match := unnamedID.FindStringSubmatch(storedID)
	if match == nil {
		return Quota{}, false
	}
	q.ID = match[1]
	q.DefaultID = q.ID
	q.KeyBy = strings.Split(match[3], "+")

	owner := match[2]
	q.Traits.Owners.Add(owner)
	for i, word := range strings.Fields(owner) { // as in "GET,POST example.com/a /b"
		hosts, path, isPath := strings.Cut(word, "/")
		switch {
		case isPath:
			q.Traits.AddPaths("/" + path)
			q.Traits.Hosts.Add(strings.FieldsFunc(hosts, func(r rune) bool { return r == ',' })...)
		case i == 0:
			q.Traits.Methods.Add(strings.Split(word, ",")...)
		}
	}
	return q, true
}

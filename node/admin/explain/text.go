package explain

import (
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
)

// control matches control characters, which a terminal could interpret as commands.
var control = regexp.MustCompile(`\p{Cc}`)

// Text returns the result in human-readable form.
func (r *Result) Text() string {
	var out strings.Builder
	// section prints the title in front of the first line. It prints nothing if there are no lines.
	section := func(title string, lines ...string) {
		for _, line := range lines {
			fmt.Fprintf(&out, "%-10s%s\n", title, control.ReplaceAllString(line, " "))
			title = ""
		}
	}

	status := fmt.Sprint(r.Status, " ", http.StatusText(r.Status))
	switch {
	case r.Reason != "":
		section("result", "refused with "+status, r.Reason)
	case r.UpstreamURL != "":
		section("result", "forwarded to "+r.UpstreamURL)
	default:
		section("result", "answered by the gateway with "+status)
	}
	section("route", describeRoute(r.Route, r.Setting, r.Line))

	var hidden, skipped []string
	for _, other := range r.OtherRoutes {
		line := describeRoute(other.Route, other.Setting, other.Line) + ": " + other.Reason
		if !other.IsHidden {
			skipped = append(skipped, line)
			continue
		}

		hidden = append(hidden, line)
		for _, rule := range other.Access {
			if !slices.Contains(r.Access, rule) {
				hidden = append(hidden, "  not applied: "+rule)
			}
		}
	}
	section("hides", hidden...)
	section("skips", skipped...)

	section("client", r.ClientIP)
	if r.User != "" {
		section("user", r.User)
	}
	if r.Plan != "" {
		section("plan", r.Plan+" (by "+r.PlanFrom+")")
	}
	if r.Setting != "" && len(r.Access) == 0 {
		section("access", "open to everybody")
	}
	section("access", r.Access...)
	section("body", describeFields(r.Fields)...)

	var limits []string
	for _, limit := range r.Limits {
		line := limit.Setting + ": " + limit.About
		if limit.IsStrict {
			line += ", strict"
		}
		if limit.IsShadow {
			line += ", shadow"
		}
		if limit.Cost > 1 || limit.IfJSON != "" {
			line += fmt.Sprint(", cost ", limit.Cost)
		}
		if limit.Key != "" {
			line += "; counted as " + limit.Key
		}
		if limit.Override != nil {
			line += "; the caller's override is " + limit.Override.String()
		}
		limits = append(limits, line)
	}
	section("limits", limits...)

	if r.JWTRemoved != "" {
		section("jwt", "not forwarded, because "+r.JWTRemoved, "to forward it, write forward_jwt: true")
	}

	section("groups", describeGroups(r.Groups)...)
	for _, u := range r.Upstreams {
		title := "upstream"
		if u.IsBackup {
			title = "backup"
		}
		section(title, u.URL)
		section("", describeHeaders(u.Headers)...)
	}

	section("response", describeHeaders(r.ResponseHeaders)...)
	section("assumes", r.Assumed...)
	return out.String()
}

func describeRoute(name, setting string, line int) string {
	if setting == "" {
		return name
	}
	return fmt.Sprintf("%s (%s, line %d)", name, setting, line)
}

// describeFields quotes the values, so that spaces at their ends and invisible characters show.
func describeFields(fields map[string]string) (lines []string) {
	for _, path := range slices.Sorted(maps.Keys(fields)) {
		lines = append(lines, fmt.Sprintf("%s: %q", path, fields[path]))
	}
	return lines
}

func describeGroups(groups []Group) (lines []string) {
	for _, group := range groups {
		line := "otherwise"
		if group.IfJSON != "" {
			line = "if " + group.IfJSON
		}
		if group.IsSelected {
			line += " (selected)"
		}
		lines = append(lines, line)
	}
	return lines
}

func describeHeaders(headers map[string][]string) (lines []string) {
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		for _, value := range headers[name] {
			lines = append(lines, name+": "+value)
		}
	}
	return lines
}

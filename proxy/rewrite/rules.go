package rewrite

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
)

// Rules modify headers. Remove is applied first, then Set replaces headers, then Add appends
// values. A value is a [reqvalue.Template]. In rules for requests, V is [secret.String], because their values can be
// credentials for the upstream.
type Rules[V ~string] struct {
	Set    map[string]V `yaml:"set" is:"template header"`
	Add    map[string]V `yaml:"add" is:"template header"`
	Remove []string     `yaml:"remove"` // a name can end in *
}

// Validate returns all problems joined. Each error begins with the name of the section. Errors do not quote header
// values, because those may be secrets.
func (r Rules[V]) Validate(section string) error {
	var errs []error
	for i, name := range r.Remove {
		if prefix, isPattern := strings.CutSuffix(name, "*"); isPattern {
			name = prefix + "x" // validate a name that the pattern matches
		}
		errs = append(errs, check.Section(fmt.Sprintf("%s.remove[%d]", section, i), checkRuleName(name)))
	}

	errs = append(errs, ValidateHeaders(section+".set", r.Set), ValidateHeaders(section+".add", r.Add))
	return errors.Join(errs...)
}

// Inherit merges the rules of base into r. It returns false if the two conflict, which means that one of them sets or
// adds a header for which the other has a different rule. Repeating a rule from base is not a conflict.
func (r *Rules[V]) Inherit(base Rules[V]) (ok bool) {
	// Find the rules in r that do not just repeat a rule from base.
	own := Rules[V]{
		Set:    maps.Collect(maps.All(r.Set)), // unlike maps.Clone, this never returns nil
		Add:    maps.Collect(maps.All(r.Add)),
		Remove: slices.Clone(r.Remove),
	}
	maps.DeleteFunc(own.Set, func(name string, value V) bool { return base.Set[name] == value })
	maps.DeleteFunc(own.Add, func(name string, value V) bool { return base.Add[name] == value })
	own.Remove = slices.DeleteFunc(own.Remove, func(name string) bool { return slices.Contains(base.Remove, name) })

	hasConflict := own.writesOneOf(base.names()) || base.writesOneOf(own.names())

	maps.Copy(own.Set, base.Set)
	maps.Copy(own.Add, base.Add)
	own.Remove = slices.Concat(base.Remove, own.Remove)
	*r = own

	return !hasConflict
}

// names returns the header names and patterns in all rules.
func (r Rules[V]) names() []string {
	return slices.Concat(r.Remove, slices.Collect(maps.Keys(r.Set)), slices.Collect(maps.Keys(r.Add)))
}

// writesOneOf reports whether r sets or adds a header that matches one of the patterns.
func (r Rules[V]) writesOneOf(patterns []string) bool {
	writes := Rules[V]{Set: r.Set, Add: r.Add}
	return slices.ContainsFunc(writes.names(), func(name string) bool {
		return header.MatchesOneOf([]byte(name), patterns)
	})
}

// ValidateHeaders validates the names and values of headers. The path says where they are in the configuration, and
// each error begins with it.
func ValidateHeaders[V ~string](path string, headers map[string]V) error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		key := path + "." + name
		value := string(headers[name])

		errs = append(errs, check.Section(key, checkRuleName(name)), check.Section(key, checkRuleValue(value)))
		if reqvalue.InHeader(name) == reqvalue.InURL {
			errs = append(errs, check.Section(key, reqvalue.CheckURL(value)))
		}
	}
	return errors.Join(errs...)
}

// checkRuleName rejects invalid names, and headers that only the gateway may set.
func checkRuleName(name string) error {
	if !httptoken.IsValid(name) {
		return fmt.Errorf("must be a valid header name, got %q", name)
	}
	if strings.Contains(name, "*") {
		return errors.New("must have * only at the end of a name in remove, as in X-Internal-*")
	}
	if isControlled(name) {
		return fmt.Errorf("must not be a field that the gateway controls, got %q", name)
	}
	return nil
}

// isControlled reports whether only the gateway may set or remove a header, so that rules must not touch it. That
// applies to Date, and to the headers that control message framing and connections. Hop-by-hop headers with
// credentials, such as Proxy-Authorization, are left to the rules.
func isControlled(name string) bool {
	class := header.ClassOf(name)
	controlsConnection := class.Has(header.HopByHop) && !class.Has(header.Credential)
	return class.Has(header.Framing) || controlsConnection || header.Same(name, "Date")
}

func checkRuleValue(value string) error {
	isControl := func(r rune) bool { return (r < ' ' && r != '\t') || r == 0x7f }
	if value == "" || strings.TrimSpace(value) != value || strings.ContainsFunc(value, isControl) {
		return errors.New("must be text without line breaks or surrounding spaces")
	}
	return nil
}

// CompiledRules are Rules prepared for use. The zero value changes nothing.
type CompiledRules struct {
	remove   []string
	set, add []field
}

// field is a header to set or add.
type field struct {
	Name  string
	Value reqvalue.Template
}

// Compile prepares valid rules.
func Compile[V ~string](r Rules[V]) CompiledRules {
	return CompiledRules{remove: r.Remove, set: sortedFields(r.Set), add: sortedFields(r.Add)}
}

func sortedFields[V ~string](fields map[string]V) []field {
	var out []field
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		out = append(out, field{Name: name, Value: reqvalue.Compile(string(fields[name]), reqvalue.InHeader(name))})
	}
	return out
}

// IsEmpty reports whether there are no rules.
func (c *CompiledRules) IsEmpty() bool { return len(c.remove)+len(c.set)+len(c.add) == 0 }

// Values returns the names of the request values that the rules use.
func (c *CompiledRules) Values() (names []reqvalue.Name) {
	for _, f := range slices.Concat(c.set, c.add) {
		names = append(names, f.Value.Names()...)
	}
	return names
}

// Response applies the rules to a response. If isError is set, it skips the rules for freshness headers such as
// Cache-Control. Such a rule could make the error cacheable, and a shared cache would then serve one client's error to
// everybody.
func (c *CompiledRules) Response(h *fasthttp.ResponseHeader, isError bool, values reqvalue.Source) {
	applies := func(name string) bool { return !isError || !header.ClassOf(name).Has(header.Freshness) }

	for _, name := range c.removed(h.All()) {
		if applies(name) {
			h.Del(name)
		}
	}

	for _, f := range c.set {
		if !applies(f.Name) {
			continue
		}
		h.Del(f.Name) // also if the new value is incomplete
		if value, isComplete := f.Value.Expand(values); isComplete {
			h.Set(f.Name, value)
		}
	}

	for _, f := range c.add {
		if value, isComplete := f.Value.Expand(values); isComplete && applies(f.Name) {
			h.Add(f.Name, value)
		}
	}
}

// Interim applies the rules to a 1xx response. It deletes the headers that the rules remove or set, so that the client
// does not see values that are hidden in the final response. It adds no headers.
func (c *CompiledRules) Interim(h *fasthttp.ResponseHeader) {
	for _, name := range c.removed(h.All()) {
		h.Del(name)
	}
	for _, f := range c.set {
		h.Del(f.Name)
	}
}

// Request applies the rules to a request for the upstream.
//
// If a rule needs a request value that is missing, such as {user} for an anonymous client, the header is removed
// instead of set. If the client's own header with that name stayed, the upstream would trust it as coming from the
// gateway (caddyserver/caddy#7545).
func (c *CompiledRules) Request(h *fasthttp.RequestHeader, values reqvalue.Source) {
	add := func(f field) {
		value, isComplete := f.Value.Expand(values)
		if isComplete {
			header.Add(h, []byte(f.Name), []byte(value))
			return
		}

		// A request value is missing, so delete the client's header with this name. That is not needed if a set or
		// remove rule covers the name, because the caller has then already left the client's header out of h.
		if !c.Replaces([]byte(f.Name)) {
			header.Delete(h, func(name, _ []byte, _ header.Class) bool { return header.Same(name, f.Name) })
		}
	}

	header.Del(h, c.removed(header.Fields(h))...)

	for _, f := range c.set {
		if len(h.PeekAll(f.Name)) > 0 {
			header.Del(h, f.Name)
		}
		add(f)
	}

	for _, f := range c.add {
		add(f)
	}
}

// removed returns the names of the headers in fields that the remove rules match. It leaves out headers that only the
// gateway controls, such as Content-Length, even if a pattern with * matches them.
func (c *CompiledRules) removed(fields iter.Seq2[[]byte, []byte]) (names []string) {
	if len(c.remove) == 0 {
		return nil
	}

	for name := range fields {
		if header.MatchesOneOf(name, c.remove) && !isControlled(string(name)) {
			names = append(names, string(name))
		}
	}
	return names
}

// Replaces reports whether a rule sets or removes a header, or a confusable one such as X_Role for X-Role.
func (c *CompiledRules) Replaces(name []byte) bool {
	return header.MatchesOneOf(name, c.remove) ||
		slices.ContainsFunc(c.set, func(f field) bool { return header.Same(name, f.Name) })
}

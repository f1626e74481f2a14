// Package strictyaml decodes hand-written YAML files into structs with defaults.
//
// Unknown keys are errors, and all errors are reported at once, with path and line. ${NAME} and ${NAME:-default} are
// replaced in any value after parsing, so secrets can stay in the environment. Values of type [secret.String] never
// appear in errors.
//
// A path names a value in the file, as in routes[3].rate_limit.rps. A section is a YAML mapping that is decoded into a
// struct. Struct tags give keys further properties; see [Key].
//
// Package node/config tests it further, with the real configuration.
package strictyaml

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"math"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// defaulter is implemented by list elements and optional sections with defaults.
type defaulter interface{ SetDefaults() }

// shorthand is implemented by sections that can be written as the value of one of their keys. For example,
// "redirect: /new" stands for "redirect: {to: /new}".
type shorthand interface{ Shorthand() (key string) }

// Options configure the decoder.
type Options struct {
	// Lookup reads environment variables. If it is nil, no variable is set.
	Lookup Lookup
	// Dir is the directory against which relative file names are resolved. The default is the working directory.
	Dir string
	// AllowsUnset is for checking a file without its environment. A value whose variable is not set is then replaced by
	// a placeholder instead of being an error. [Document.Join] drops later errors about such a value.
	AllowsUnset bool
	// Quote, if set, escapes the value of a variable before it is inserted into the text of a key.
	Quote func(key Key, value string) string
	// Advice maps unknown keys to advice on what to write instead.
	Advice map[string]string
	// CheckText, if set, can reject the text of a key as it is written, before its variables are expanded.
	CheckText func(key Key, text string) error
	// CheckValue, if set, can reject the text of a key after its variables are expanded.
	CheckValue func(key Key, value string) error
}

// decoder decodes a YAML document and collects all problems instead of stopping at the first.
type decoder struct {
	*Document
	options  Options
	secrets  map[*yaml.Node]bool // values that must not be quoted in errors
	escaped  map[*yaml.Node]bool // see [File]
	bareKeys map[*yaml.Node]bool // see [File]
	key      Key                 // key of the value that is being decoded
	errs     []error

	// isDeferred is true for a [Deferred] value, in which any text may be prose or a secret.
	isDeferred bool
}

func newDecoder(document *Document, options Options) *decoder {
	if options.Lookup == nil {
		options.Lookup = func(string) (string, bool) { return "", false }
	}
	return &decoder{Document: document, options: options, secrets: map[*yaml.Node]bool{}}
}

// Decode decodes YAML text into dst, a pointer to a struct that already has the defaults. The error joins all problems.
// The document is nil if the text is not YAML.
func Decode(text []byte, dst any, options Options) (*Document, error) {
	file, err := Parse(text)
	if err != nil {
		return nil, err
	}

	d := newDecoder(newDocument(), options)
	d.Root = file.Root
	d.escaped = file.escaped
	d.bareKeys = file.bareKeys
	if file.Root != nil {
		d.decodeValue(file.Root, reflect.ValueOf(dst).Elem(), "")
	}

	d.lines = redact(file, d.secrets)
	return d.Document, errors.Join(d.errs...)
}

func (d *decoder) fail(n *yaml.Node, path, format string, args ...any) {
	d.errs = append(d.errs, &check.FieldError{
		Line:   n.Line,
		Column: n.Column,
		Path:   path,
		Text:   fmt.Sprintf(format, args...),
	})
}

// failExpansion reports a variable that cannot be expanded. The position points to the variable if it is on the first
// line of the value, and otherwise to the value.
func (d *decoder) failExpansion(n *yaml.Node, path string, err error) {
	variable := *n
	before := "" // the text before the variable
	if e, ok := errors.AsType[*expandError](err); ok {
		before = n.Value[:e.offset]
	}

	isBlock := n.Style&(yaml.LiteralStyle|yaml.FoldedStyle) != 0
	isQuoted := n.Style&(yaml.SingleQuotedStyle|yaml.DoubleQuotedStyle) != 0
	if !strings.Contains(before, "\n") && !isBlock {
		variable.Column += utf8.RuneCountInString(before)
		if isQuoted {
			variable.Column++
		}
	}

	d.fail(&variable, path, "%v", err)
}

// decodeValue decodes one node into dst.
func (d *decoder) decodeValue(n *yaml.Node, dst reflect.Value, path string) {
	for n.Kind == yaml.AliasNode {
		n = n.Alias
	}

	isNull := n.Kind == yaml.ScalarNode && n.Tag == "!!null"
	d.Positions[path] = Position{Line: n.Line, Column: n.Column, IsEmpty: isNull, HasVariable: hasVariable(n)}

	isTextForSecretMap := n.Kind == yaml.ScalarNode && dst.Kind() == reflect.Map && isSecret(dst.Type().Elem())
	if isSecret(dst.Type()) || isTextForSecretMap || mayBeURLWithPassword(n.Value) {
		d.hide(n)
	}

	if isSecret(dst.Type()) && isOnlyTagOrAnchor(n) {
		d.fail(n, path,
			"must have a value, got only a YAML tag or anchor; put a value that begins with ! or & in quotes")
		return
	}

	if isNull {
		if path != "" {
			d.Nulls = append(d.Nulls, Null{Path: path, Key: d.key})
		}
		return // an empty section or value keeps its default
	}

	if n.Kind == yaml.ScalarNode && path != "" && d.decodeSwitch(n, dst, path) {
		return
	}

	switch dst.Kind() {
	case reflect.Pointer:
		d.decodePointer(n, dst, path)
	case reflect.Struct:
		d.decodeStruct(n, dst, path)
	case reflect.Slice:
		d.decodeList(n, dst, path)
	case reflect.Map:
		d.decodeMap(n, dst, path)
	default:
		d.decodeScalar(n, dst, path)
	}
}

// isOnlyTagOrAnchor reports whether a node is a word such as !abc or &abc, which YAML reads as an empty value.
func isOnlyTagOrAnchor(n *yaml.Node) bool {
	isEmpty := n.Kind == yaml.ScalarNode && n.Value == "" && n.Style&^yaml.TaggedStyle == 0
	return isEmpty && (n.Anchor != "" || n.Style == yaml.TaggedStyle)
}

// hasVariable reports whether a scalar, or an element of a list, refers to an environment variable.
func hasVariable(n *yaml.Node) bool {
	if strings.Contains(n.Value, "${") {
		return true
	}
	return n.Kind == yaml.SequenceNode && slices.ContainsFunc(n.Content, hasVariable)
}

// decodeField decodes one value of the section or map at a path.
func (d *decoder) decodeField(n *yaml.Node, f Field, path string) {
	parent := d.key
	d.key = f.Key
	d.decodeValue(n, f.Value, join(path, f.Name))
	d.key = parent
}

// decodeSwitch handles a scalar such as "off" or "true" that is written instead of a section or a list of sections. It
// reports whether it has handled the node.
//
// "true" is the same as {}, unless the section has required keys. "off" leaves dst at its default value, so only
// [Document.IsOff] can tell a section that is off from one that is omitted.
func (d *decoder) decodeSwitch(n *yaml.Node, dst reflect.Value, path string) bool {
	if !hasKeys(dst.Type()) || (dst.Kind() == reflect.Map && !d.key.Is("off")) {
		return false
	}

	hasShorthand := dst.Type().Implements(reflect.TypeFor[shorthand]())
	text, _ := expand(n.Value, d.options.Lookup.Read) // after an error, text is empty, which is not a switch
	text = strings.TrimSpace(text)
	isOn, isSwitch := parseBool(text)
	required := d.key.Tag.Get("required")

	switch {
	case !hasShorthand && d.markIfUnknown(n, path):
		d.Guessed = append(d.Guessed, path)
	case !isSwitch || (isOn && required == "" && hasShorthand):
		return false
	case isOn && required == "":
		d.decodeValue(&yaml.Node{Kind: yaml.MappingNode, Line: n.Line, Column: n.Column}, dst, path)
	case isOn:
		d.fail(n, path, "must be a section with %s, got %q", required, text)
	case d.key.Is("off"):
		d.Positions[path] = Position{Line: n.Line, Column: n.Column, HasVariable: hasVariable(n), IsOff: true}
		for name := range strings.FieldsFuncSeq(path, func(r rune) bool { return r == '.' || r == '[' }) {
			d.offKeys[name] = true
		}
	default:
		d.fail(n, path, "cannot be off, got %q; omit it for its defaults", text)
	}
	return true
}

func (d *decoder) decodePointer(n *yaml.Node, dst reflect.Value, path string) {
	fresh := newValue(dst.Type().Elem())
	d.decodeValue(n, fresh.Elem(), path)
	// If a number or boolean is a variable that expands to nothing, leave the pointer as it is. Setting it would look
	// like an explicit 0 or false.
	if !d.Positions[path].IsEmpty {
		dst.Set(fresh)
	}
}

func (d *decoder) decodeStruct(n *yaml.Node, dst reflect.Value, path string) {
	if deferred, ok := dst.Addr().Interface().(*Deferred); ok {
		d.deferValue(n, deferred, path)
		return
	}
	if short, ok := dst.Interface().(shorthand); ok && n.Kind == yaml.ScalarNode {
		d.decodeField(n, d.key.field(dst, short.Shorthand()), path)
		return
	}
	if n.Kind != yaml.MappingNode {
		d.failType(n, path, "a section of keys", dst.Type())
		return
	}

	seen := map[string]bool{}
	for _, e := range d.entries(n, dst.Type(), path, map[*yaml.Node]bool{}) {
		key := e.key
		val := e.value
		name := key.Value
		keyPath := join(path, name)
		field := d.key.field(dst, name)

		switch {
		case seen[name]:
			d.fail(key, keyPath, "must appear once, got a duplicate")
			d.hide(val) // it is not decoded, and may be a secret
		case path == "" && IsExtension(key.Value):
			d.hide(val) // it may contain secrets
			d.rejectDuplicates(val, keyPath)
		case !field.Value.IsValid():
			d.failUnknownKey(key, keyPath, slices.Sorted(maps.Keys(FieldsOf(dst))))
			d.hide(val) // an unknown value may be a secret
		default:
			d.decodeField(val, field, path)
		}
		seen[name] = true
	}
}

// rejectDuplicates reports the duplicate keys in a value that is not decoded.
func (d *decoder) rejectDuplicates(n *yaml.Node, path string) {
	seen := map[string]bool{}
	for i, child := range n.Content {
		if n.Kind == yaml.MappingNode && i%2 == 0 {
			if seen[child.Value] {
				d.fail(child, path, "must have the key %q once, got a duplicate", child.Value)
			}
			seen[child.Value] = true
		}
		d.rejectDuplicates(child, path)
	}
}

func (d *decoder) failUnknownKey(key *yaml.Node, path string, allowed []string) {
	if advice := d.options.Advice[key.Value]; advice != "" {
		d.fail(key, path, "unknown key; %s", advice)
		return
	}
	if cause := pasteCause(key.Value); cause != "" {
		d.fail(key, path, "unknown key; %s", cause)
		return
	}
	if meant := suggest(key.Value, allowed); meant != "" {
		d.fail(key, path, "unknown key, did you mean %s?", meant)
		return
	}
	d.fail(key, path, "unknown key, allowed: %s", strings.Join(allowed, ", "))
}

// decodeList decodes a list. It also accepts a single value, as a list of one.
func (d *decoder) decodeList(n *yaml.Node, dst reflect.Value, path string) {
	typ := dst.Type().Elem()
	if typ.Kind() == reflect.Int && numberList.MatchString(n.Value) {
		d.fail(n, path, "must be a list, got %q; write [%s]",
			n.Value, strings.Join(strings.Fields(strings.ReplaceAll(n.Value, ",", " ")), ", "))
		return
	}

	items := n.Content
	if n.Kind != yaml.SequenceNode {
		items = []*yaml.Node{n}
	}

	var elements []*yaml.Node
	// A template can leave "" where a list of scalars belongs. That is an empty list.
	isEmptyText := n.Kind == yaml.ScalarNode && n.Value == ""
	if !isEmptyText || typ.Kind() == reflect.Struct {
		for _, item := range items {
			elements = append(elements, d.expandElement(item, typ)...)
		}
	}

	if d.key.Is("restriction") && len(items) > 0 && len(elements) == 0 {
		d.fail(n, path,
			"must have an element, got only values that expand to nothing; an empty list would allow everything")
	}

	dst.Set(reflect.MakeSlice(dst.Type(), len(elements), len(elements)))
	for i, element := range elements {
		dst.Index(i).Set(newValue(typ).Elem())
		d.decodeValue(element, dst.Index(i), d.key.element(path, i, len(elements)))
	}
}

// expandElement returns the elements that one element of a list stands for: none if its variables are empty, and
// several if it is a single variable whose value has commas. Secrets are never split, because they can contain commas.
func (d *decoder) expandElement(n *yaml.Node, typ reflect.Type) []*yaml.Node {
	if typ.Kind() == reflect.Struct || n.Kind != yaml.ScalarNode || !strings.Contains(n.Value, "${") {
		return []*yaml.Node{n}
	}

	text, err := expand(n.Value, d.options.Lookup.Read)
	if err == nil && text == "" {
		return nil
	}
	canHaveCommas := isSecret(typ) || secret.IsName(d.key.Name) || d.key.Is("commas")
	if err != nil || !isVariable(n.Value) || canHaveCommas {
		return []*yaml.Node{n}
	}

	if mayBeURLWithPassword(n.Value) {
		d.hide(n)
	}

	var parts []*yaml.Node
	for part := range strings.SplitSeq(text, ",") {
		part = strings.TrimSpace(part)
		if part != "" {
			element := *n
			// The quotes around the variable do not say that quotes in its value are meant.
			element.Style = 0
			element.Value = strings.ReplaceAll(part, "${", "$${") // escape it, because decodeScalar expands it again
			parts = append(parts, &element)
		}
	}
	return parts
}

func (d *decoder) decodeMap(n *yaml.Node, dst reflect.Value, path string) {
	if n.Kind != yaml.MappingNode {
		d.failType(n, path, "a section of keys", dst.Type())
		return
	}

	out := reflect.MakeMap(dst.Type())
	for _, e := range d.entries(n, dst.Type(), path, map[*yaml.Node]bool{}) {
		key := e.key.Value
		elem := newValue(dst.Type().Elem())
		d.decodeField(e.value, Field{Key: d.key.entry(key), Value: elem.Elem()}, path)
		if out.MapIndex(reflect.ValueOf(key)).IsValid() {
			d.fail(e.key, join(path, key), "must appear once, got a duplicate")
		}
		out.SetMapIndex(reflect.ValueOf(key), elem.Elem())
	}
	dst.Set(out)
}

// decodeScalar expands the variables in a text, number or boolean, and stores the result in dst.
func (d *decoder) decodeScalar(n *yaml.Node, dst reflect.Value, path string) {
	want := expectedType(dst.Kind())
	if d.key.Is("unlimited") {
		want += " or unlimited"
	}
	if n.Kind != yaml.ScalarNode {
		d.failType(n, path, want, dst.Type())
		return
	}
	isProse := d.key.Is("prose") || (d.isDeferred && !isSecret(dst.Type()))
	if err := cmp.Or(d.checkCharacters(n, isProse), d.checkCredential(n, dst.Type())); err != nil {
		d.fail(n, path, "%v", err)
		setPlaceholder(dst, n.Value) // so that later checks do not report the value as missing
		return
	}
	if err := d.checkText(n.Value, dst.Type()); err != nil {
		d.fail(n, path, "%v", err)
	}

	if d.markIfUnknown(n, path) {
		setPlaceholder(dst, n.Value)
		if dst.Kind() == reflect.String {
			d.written[dst.String()] = n.Value
		} else {
			d.Guessed = append(d.Guessed, path)
		}
		return
	}

	read := d.readerFor(n, dst.Type())
	text, err := expand(n.Value, func(name string) (string, bool, error) {
		value, isSet, err := read(name)
		if d.options.Quote != nil {
			value = d.options.Quote(d.key, value)
		}
		return value, isSet, err
	})
	if err != nil {
		d.failExpansion(n, path, err)
		return
	}

	if text == "" && n.Value != "" && d.key.Is("restriction") {
		d.fail(n, path, "must have a value, got only variables that expand to nothing; that would allow everything")
	}

	if dst.Kind() == reflect.String {
		d.setText(n, dst, path, text)
		return
	}

	if text == "" && d.key.Is("zero") {
		d.fail(n, path, "must be %s, got nothing; to allow nothing, write 0", want)
		return
	}
	if text == "" && n.Value != "" { // a number or boolean that expands to nothing keeps its default
		d.Positions[path] = Position{Line: n.Line, Column: n.Column, IsEmpty: true, HasVariable: true}
		return
	}
	switch {
	case text == "unlimited" && d.key.Is("unlimited"):
		dst.SetInt(int64(check.Unlimited(d.key.Name)))
	case !setParsed(dst, text):
		advice := cmp.Or(suggestNumber(d.key.Name, text), suggestNotation(dst.Kind(), text))
		d.fail(n, path, "must be %s, got %q%s", want, text, advice)
		setPlaceholder(dst, text) // so that later checks do not report the number as missing
	case dst.IsZero() && d.key.forbidsZero():
		d.fail(n, path, "must be above 0, got 0; %s", d.key.adviceForZero())
		setParsed(dst, "1") // so that later checks do not report the number as missing
	}
}

// setText stores text, the expanded value of n, in dst.
func (d *decoder) setText(n *yaml.Node, dst reflect.Value, path, text string) {
	if d.options.CheckValue != nil {
		if err := d.options.CheckValue(d.key, text); err != nil {
			d.fail(n, path, "%v", err)
		}
	}

	if isSecret(dst.Type()) {
		undecoded, err := expand(n.Value, d.options.Lookup.readUndecoded)
		if err == nil && undecoded != text {
			list := strings.TrimRight(path, "[0123456789]")
			d.undecoded[list] = append(d.undecoded[list], secret.String(undecoded))
		}
	}

	if d.key.Is("off") && strings.EqualFold(text, "false") {
		text = "off"
	}
	if d.key.Is("file") && text != "" && !filepath.IsAbs(text) {
		text = filepath.Join(d.options.Dir, text)
		d.written[text] = n.Value
	}
	if text != "" && strings.Contains(n.Value, "${") {
		d.written[text] = n.Value
	}

	dst.SetString(text)
}

// checkText checks a value as it is written, before its variables are expanded.
func (d *decoder) checkText(text string, typ reflect.Type) error {
	if d.options.CheckText != nil {
		if err := d.options.CheckText(d.key, text); err != nil {
			return err
		}
	}

	// $NAME and $(NAME) are not expanded. The secret would be that literal text, which anybody can guess.
	if isSecret(typ) && foreignVariable.MatchString(text) {
		return errors.New("must name a variable as ${NAME}, got $NAME or $(NAME), which is not expanded; " +
			"if the $ is part of the value, pass the value in a variable")
	}

	if d.key.Is("pattern") {
		return rejectEmptyVariables(text, d.options.Lookup)
	}
	return nil
}

// markIfUnknown reports whether a value must become a placeholder, because it needs a variable that is not set and
// [Options.AllowsUnset] is on. If so, it sets IsUnknown in the value's [Position].
func (d *decoder) markIfUnknown(n *yaml.Node, path string) bool {
	if !d.options.AllowsUnset {
		return false
	}

	_, err := expand(n.Value, d.options.Lookup.Read)
	isUnknown := errors.Is(err, errNoDefault)
	if isUnknown {
		d.Positions[path] = Position{
			Line:        n.Line,
			Column:      n.Column,
			HasVariable: true,
			IsUnknown:   true,
			Key:         new(d.key),
		}
	}
	return isUnknown
}

// Placeholder returns the stand-in for a text whose variable is not set. See [Options.AllowsUnset].
func Placeholder(written string) string {
	hash := sha256.Sum256([]byte(written))
	return fmt.Sprintf("https://%x.invalid", hash[:28])
}

// setPlaceholder stores a stand-in for a value whose variable is not set, so that validation does not report the value
// as missing.
//
// The stand-in for a text passes validation both as a URL and as a strong secret. Two stand-ins are equal only if the
// texts were written in the same way. A boolean becomes true. A number keeps its default. Without one it becomes 1000,
// so that a limit is large enough for the values that are checked against it, such as the cost of a request.
func setPlaceholder(dst reflect.Value, written string) {
	switch {
	case dst.Kind() == reflect.String:
		dst.SetString(Placeholder(written))
	case dst.Kind() == reflect.Bool:
		dst.SetBool(true)
	case dst.IsZero():
		setParsed(dst, "1000")
	}
}

// setParsed parses text as the number or boolean type of dst, and stores it there. It returns false if that fails. It
// does not matter whether the value was quoted in YAML, because the type of dst decides.
func setParsed(dst reflect.Value, text string) bool {
	switch dst.Kind() {
	case reflect.Int, reflect.Int64:
		v, err := parseInt(text)
		if err != nil || dst.OverflowInt(v) {
			return false
		}
		dst.SetInt(v)
	case reflect.Float64:
		v, err := strconv.ParseFloat(text, 64)
		if err != nil || math.IsNaN(v) {
			return false
		}
		dst.SetFloat(v)
	case reflect.Bool:
		v, ok := parseBool(text)
		dst.SetBool(v)
		return ok
	default:
		panic(fmt.Sprintf("BUG: config field of kind %s", dst.Kind()))
	}
	return true
}

// parseBool parses a boolean. It accepts the words of YAML 1.1 in upper or lower case, because Jinja2 writes True.
func parseBool(text string) (value, ok bool) {
	words := map[string]bool{"true": true, "yes": true, "on": true, "false": false, "no": false, "off": false}
	value, ok = words[strings.ToLower(text)]
	return value, ok
}

// parseInt parses an integer. It also accepts a whole number such as 1e+06, which is how Helm writes a million.
// It rejects 100.000, which is 100 in some countries and 100,000 in others.
func parseInt(text string) (int64, error) {
	v, err := strconv.ParseInt(text, 10, 64)
	if err == nil {
		return v, nil
	}
	if groupedNumber.MatchString(text) {
		return 0, err
	}

	const maxExactFloat = 1 << 53 // a float64 cannot represent all integers beyond this
	f, floatErr := strconv.ParseFloat(text, 64)
	if floatErr != nil || f != math.Trunc(f) || math.Abs(f) > maxExactFloat {
		return 0, err
	}
	return int64(f), nil
}

// IsExtension reports whether a top-level key is an extension, as in Compose files. An extension only holds values that
// other keys use through aliases.
func IsExtension(key string) bool { return strings.HasPrefix(key, "x-") }

// isSecret reports whether values of a type are secrets, or lists of them.
func isSecret(t reflect.Type) bool {
	return t == reflect.TypeFor[secret.String]() || (t.Kind() == reflect.Slice && isSecret(t.Elem()))
}

func expectedType(k reflect.Kind) string {
	switch k {
	case reflect.Int, reflect.Int64:
		return "a whole number"
	case reflect.Float64:
		return "a number"
	case reflect.Bool:
		return "true or false"
	default:
		return "text"
	}
}

// TypeOf describes the type of a node in errors.
func TypeOf(n *yaml.Node) string {
	switch n.Kind {
	case yaml.MappingNode:
		return "a section"
	case yaml.SequenceNode:
		return "a list"
	default:
		return strconv.Quote(n.Value)
	}
}

// newValue returns a pointer to a new value with its defaults.
func newValue(t reflect.Type) reflect.Value {
	v := reflect.New(t)
	if d, ok := v.Interface().(defaulter); ok {
		d.SetDefaults()
	}
	return v
}

// FieldsOf returns the fields of a struct by their YAML keys. v can also point to a struct. For any other value, the
// result is nil.
func FieldsOf(v reflect.Value) map[string]reflect.Value {
	v = reflect.Indirect(v)
	if v.Kind() != reflect.Struct {
		return nil
	}

	fields := make(map[string]reflect.Value, len(keysOf(v.Type())))
	for _, key := range keysOf(v.Type()) {
		fields[key.Name] = v.FieldByIndex(key.at)
	}
	return fields
}

func join(path, key string) string {
	return strings.TrimPrefix(path+"."+key, ".")
}

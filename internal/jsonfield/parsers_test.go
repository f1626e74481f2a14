package jsonfield_test

import (
	"bytes"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// If the gateway and the upstream read different values, a client is charged for one model and served by another.
func TestParsersAgreeOnAcceptedBodies(t *testing.T) {
	t.Parallel()
	bodies := newBodyGenerator(1).generate(testutil.Size(10_000, 100_000))
	ours := parseAll(newGatewayParser(), bodies)

	theirs := map[string][]reading{} // by the name of the parser
	for name, parse := range goParsers() {
		theirs[name] = parseAll(parse, bodies)
		t.Run(name, func(t *testing.T) { checkAgreement(t, bodies, ours, theirs[name]) })
	}
	for program, script := range map[string]string{"python3": "testdata/parse.py", "node": "testdata/parse.js"} {
		t.Run(program, func(t *testing.T) {
			theirs[program] = parseWithProgram(t, program, script, bodies)
			checkAgreement(t, bodies, ours, theirs[program])
		})
	}

	// Without bodies that parsers disagree on, a Reader that accepts everything would pass.
	ambiguous := 0
	for i := range bodies {
		if ours[i] == nil && isAmbiguous(theirs, i) {
			ambiguous++
		}
	}
	t.Logf("parsers see different values in %d refused bodies, of %d bodies in all", ambiguous, len(bodies))
	if want := len(bodies) / 20; ambiguous < want {
		t.Errorf("parsers see different values in %d refused bodies, want at least %d", ambiguous, want)
	}
}

func TestHonestBodiesAreAcceptedAndReadAlike(t *testing.T) {
	t.Parallel()
	generator := newBodyGenerator(2)
	parsers := goParsers()
	parsers["gateway"] = newGatewayParser()

	for range testutil.Size(2000, 20_000) {
		body, want := generator.honestBody()
		for name, parse := range parsers {
			if got := parse(body); !slices.Equal(got, want) {
				t.Fatalf("%s: %q: got %q, want %q", name, body, got, want)
			}
		}
	}
}

// checkAgreement checks that a parser refuses each accepted body, or sees the values that the gateway sees.
func checkAgreement(t *testing.T, bodies [][]byte, ours, theirs []reading) {
	t.Helper()
	compared, differences := 0, 0
	for i, body := range bodies {
		if ours[i] == nil || theirs[i] == nil {
			continue
		}
		compared++

		if !slices.Equal(ours[i], theirs[i]) {
			differences++
			t.Errorf("%q: for %q, the gateway sees %q, and the parser %q", body, comparedPaths(), ours[i], theirs[i])
		}
		if differences == 10 {
			t.FailNow()
		}
	}

	// Otherwise, a Reader or a parser that refuses everything would pass.
	t.Logf("both accept %d of %d bodies", compared, len(bodies))
	if want := len(bodies) / 6; compared < want {
		t.Errorf("both accept %d of %d bodies, want at least %d", compared, len(bodies), want)
	}
}

// isAmbiguous reports whether two parsers accept body i and see different values.
func isAmbiguous(byParser map[string][]reading, i int) bool {
	var accepted []reading
	for _, readings := range byParser {
		if readings[i] != nil {
			accepted = append(accepted, readings[i])
		}
	}
	return len(slices.CompactFunc(accepted, slices.Equal)) > 1
}

// comparedPaths returns the fields that are compared. Only stream is a boolean. max_tokens has an underscore, and both
// letters that case folding shares with a character outside ASCII: the Kelvin sign and the long s.
func comparedPaths() []string { return []string{"model", "params.name", "max_tokens", "stream"} }

// reading is what a parser sees at each of [comparedPaths], or nil if it refuses the body. A string is itself, a number
// is its decimal text, and a missing or null field is "". Everything else is described in angle brackets, as in <true>.
type reading []string

type bodyParser func(body []byte) reading

func parseAll(parse bodyParser, bodies [][]byte) (readings []reading) {
	for _, body := range bodies {
		readings = append(readings, parse(body))
	}
	return readings
}

func newGatewayParser() bodyParser {
	reader := testutil.Must(jsonfield.NewReader([]jsonfield.Condition{{"stream": {"true"}}}, comparedPaths()...))

	return func(body []byte) (seen reading) {
		values, err := reader.Read(nil, body)
		if err != nil {
			return nil
		}

		for _, path := range comparedPaths() {
			text := values.Get(path).Text
			if path == "stream" && text != "" {
				text = "<" + text + ">"
			}
			seen = append(seen, text)
		}
		return seen
	}
}

// goParsers returns the ways in which an upstream in Go may read a body, by their names.
func goParsers() map[string]bodyParser {
	v2 := func(options ...json.Options) func([]byte, any) error {
		return func(body []byte, to any) error { return json.Unmarshal(body, to, options...) }
	}
	firstValue := func(body []byte, to any) error { return jsonv1.NewDecoder(bytes.NewReader(body)).Decode(to) }
	anyCase := json.MatchCaseInsensitiveNames(true)
	lenient := v2(anyCase, jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))

	return map[string]bodyParser{
		"v1 into a struct":       intoStruct[any, any, any](jsonv1.Unmarshal),
		"v1 into a typed struct": intoStruct[string, int64, *bool](jsonv1.Unmarshal),
		"v1 into a map":          intoMap(jsonv1.Unmarshal),
		"v1 with a Decoder":      intoStruct[any, any, any](firstValue),
		"v2 into a struct":       intoStruct[any, any, any](v2()),
		"v2 into a map":          intoMap(v2()),
		"v2 in any case":         intoStruct[any, any, any](v2(anyCase)),
		"v2 with all leniency":   intoStruct[any, any, any](lenient),
	}
}

func intoStruct[Text, Integer, Boolean any](unmarshal func([]byte, any) error) bodyParser {
	return func(body []byte) reading {
		var request struct {
			Model  Text `json:"model"`
			Params struct {
				Name Text `json:"name"`
			} `json:"params"`
			MaxTokens *Integer `json:"max_tokens"`
			Stream    Boolean  `json:"stream"`
		}
		if err := unmarshal(body, &request); err != nil {
			return nil
		}

		var maxTokens any
		if request.MaxTokens != nil {
			maxTokens = *request.MaxTokens
		}
		return describeValues(request.Model, request.Params.Name, maxTokens, request.Stream)
	}
}

func intoMap(unmarshal func([]byte, any) error) bodyParser {
	return func(body []byte) reading {
		var request map[string]any
		if err := unmarshal(body, &request); err != nil {
			return nil
		}

		params, isObject := request["params"].(map[string]any)
		name := params["name"]
		if !isObject && request["params"] != nil {
			name = "<no object>"
		}
		return describeValues(request["model"], name, request["max_tokens"], request["stream"])
	}
}

func describeValues(values ...any) reading {
	seen := make(reading, len(values))
	for i, value := range values {
		switch value := value.(type) {
		case nil:
		case string:
			seen[i] = value
		case int64:
			seen[i] = strconv.FormatInt(value, 10)
		case float64:
			seen[i] = strconv.FormatFloat(value+0, 'f', -1, 64) // adding 0 turns -0 into 0
		case bool:
			seen[i] = fmt.Sprintf("<%t>", value)
		case *bool:
			if value != nil {
				seen[i] = fmt.Sprintf("<%t>", *value)
			}
		default:
			seen[i] = "<object or array>"
		}
	}
	return seen
}

// parseWithProgram runs a script once for all bodies. Its arguments are the paths. It gets a line for each body, in
// hexadecimal, and prints a line with the [reading] as JSON.
func parseWithProgram(t *testing.T, program, script string, bodies [][]byte) (readings []reading) {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		testutil.NotRun(t, "the comparison with another language's JSON parser", "no "+program)
	}

	var input bytes.Buffer
	for _, body := range bodies {
		fmt.Fprintf(&input, "%x\n", body)
	}
	cmd := exec.CommandContext(t.Context(), program, append([]string{script}, comparedPaths()...)...)
	cmd.Stdin = &input
	cmd.Stderr = t.Output()
	output, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v", cmd, err)
	}

	for line := range bytes.Lines(output) {
		var seen reading
		if err := json.Unmarshal(line, &seen); err != nil {
			t.Fatalf("%s printed %q: %v", cmd, line, err)
		}
		readings = append(readings, seen)
	}
	if len(readings) != len(bodies) {
		t.Fatalf("%s printed %d lines, want %d", cmd, len(readings), len(bodies))
	}
	return readings
}

// bodyGenerator makes request bodies. The same seed gives the same bodies.
type bodyGenerator struct{ random *rand.Rand }

func newBodyGenerator(seed uint64) bodyGenerator {
	return bodyGenerator{rand.New(rand.NewPCG(seed, 0))}
}

func (g bodyGenerator) oneIn(n int) bool { return g.random.IntN(n) == 0 }

func (g bodyGenerator) pick(texts ...string) string { return texts[g.random.IntN(len(texts))] }

func (g bodyGenerator) insert(text, part string) string {
	at := g.random.IntN(len(text) + 1)
	return text[:at] + part + text[at:]
}

// honestBody returns a body as an SDK writes it, and its values.
func (g bodyGenerator) honestBody() (body []byte, want reading) {
	text := func() string {
		return g.pick("small", "Large-2", "org/model:8b", "ann@example.com", `a "b" \ <c>`, "ánn", "模型", "😀", "")
	}
	model := text()
	name := text()
	maxTokens := g.random.Int64N(1<<53) >> g.random.IntN(53)
	isStream := g.oneIn(2)

	request := map[string]any{
		"model":       model,
		"params":      map[string]any{"name": name, "arguments": map[string]any{"name": text(), "Name": text()}},
		"max_tokens":  maxTokens,
		"stream":      isStream,
		"messages":    []any{map[string]any{"model": text(), "content": `{"model":"other"}` + "\n\x00" + text()}},
		"temperature": g.random.NormFloat64(),
		"model_name":  text(),
	}
	want = reading{model, name, strconv.FormatInt(maxTokens, 10), fmt.Sprintf("<%t>", isStream)}

	for i, member := range []string{"model", "params", "max_tokens", "stream"} {
		switch g.random.IntN(8) {
		case 0:
			delete(request, member)
			want[i] = ""
		case 1:
			request[member] = nil
			want[i] = ""
		}
	}

	layout := json.JoinOptions(jsontext.Multiline(g.oneIn(2)), jsontext.EscapeForHTML(g.oneIn(2)))
	return testutil.Must(json.Marshal(request, layout, json.Deterministic(true))), want
}

// generate returns bodies with disguises. Each disguise is rare, so that it is often the only one in its body, and no
// other reason for a refusal hides it.
func (g bodyGenerator) generate(count int) (bodies [][]byte) {
	for range count {
		body := g.object("model", "params", "max_tokens", "stream")
		if g.oneIn(12) {
			body = g.wrap(body)
		}
		for g.oneIn(8) {
			body = g.mutate(body)
		}
		bodies = append(bodies, []byte(body))
	}
	return bodies
}

// object returns an object with most of these names, and some others.
func (g bodyGenerator) object(names ...string) string {
	var members []string
	add := func(name, value string) { members = append(members, g.space()+g.quote(name)+":"+g.space()+value) }

	for _, name := range names {
		if !g.oneIn(5) {
			add(name, g.valueOf(name))
		}
		if g.oneIn(30) {
			add(name, g.valueOf(name))
		}
		if g.oneIn(14) {
			add(g.misspell(name), g.valueOf(name))
		}
	}
	for g.oneIn(2) {
		add(g.pick("messages", "id", "name", "params.name", "models", "__proto__", ""), g.anyValue())
	}

	g.random.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	return "{" + strings.Join(members, ",") + g.space() + "}"
}

// misspell returns a name that some parser may take for the given one.
func (g bodyGenerator) misspell(name string) string {
	switch g.random.IntN(8) {
	case 0:
		return strings.ToUpper(name)
	case 1:
		return strings.ToUpper(name[:1]) + name[1:]
	case 2:
		return strings.Replace(name, "k", "\u212a", 1) // the Kelvin sign
	case 3:
		return strings.Replace(name, "s", "\u017f", 1) // the long s
	case 4:
		return strings.Replace(name, "_t", g.pick("T", "t", "-t", "__t"), 1)
	case 5:
		return g.insert(name, g.pick("_", "-"))
	case 6:
		return name + g.pick("\x00", `\u0000`, `\u0000x`, " ", `\n`)
	}
	return g.insert(name, g.oddText())
}

// oddText returns a part of a string that parsers may drop, replace or refuse.
func (g bodyGenerator) oddText() string {
	return g.pick(
		"\x00", `\u0000`, "\t", `\t`, "\x7f", "\u0085", // control characters
		"\ufeff", "\u200b", "\u00ad", "\u2028", "\ufffd", "\uffff", "\u0301", // valid, but unusual
		"\xff", "\xc3", "\xe2\x82", "\xc0\xaf", "\xc1\xad", "\xed\xa0\x80", "\xf4\x90\x80\x80", // invalid UTF-8
		`\ud800`, `\udc00`, `\udc00\ud800`, `\ud83d\u0041`, `\ud83d\ude00`, // surrogates
		`\x41`, `\u41`, `\U00000041`, `\'`, `\/`, `\\`, `\"`, `\\u0041`, `\`, // escapes
	)
}

// quote puts text in quotes, and sometimes escapes one of its letters. Escapes in the text stay as they are.
func (g bodyGenerator) quote(text string) string {
	if g.oneIn(400) {
		return g.pick("'"+text+"'", text)
	}
	if text != "" && g.oneIn(8) {
		letters := []rune(text)
		letter := letters[g.random.IntN(len(letters))]
		text = strings.Replace(text, string(letter), fmt.Sprintf(g.pick(`\u%04x`, `\u%04X`), letter), 1)
	}
	return `"` + text + `"`
}

func (g bodyGenerator) space() string {
	if g.oneIn(300) {
		return g.pick(`/* "model":"large", */`, "// comment\n", "# comment\n", "\f", "\v", "\u00a0", "\ufeff", ",")
	}
	return g.pick("", "", "", " ", "\r\n\t")
}

// valueOf mostly returns a value of the type that the field needs.
func (g bodyGenerator) valueOf(name string) string {
	switch {
	case g.oneIn(15):
		return g.anyValue()
	case name == "params":
		return g.object("name")
	case name == "stream":
		return g.pick("true", "false")
	case name == "max_tokens" && g.oneIn(6):
		return g.oddNumber()
	case name == "max_tokens":
		return strconv.Itoa(g.random.IntN(5000))
	}
	return g.text()
}

func (g bodyGenerator) text() string {
	text := g.pick("small", "large", "Large", " large ", "search", "fetch", "模型", "7", "true", "")
	if g.oneIn(8) {
		text = g.insert(text, g.oddText())
	}
	return g.quote(text)
}

func (g bodyGenerator) oddNumber() string {
	return g.pick(
		"0", "-0", "-1", "-0.0", "1.0", "1.5", "1e2", "1E+2", "100e-2", "1e400", "1e-400", "0.99999999999999999",
		"9007199254740991", "-9007199254740991", "9007199254740992", "9007199254740993", "-9007199254740993", // 2^53
		"9223372036854775807", "9223372036854775808", "18446744073709551617", "1000000000000000000000",
		"010", "0x10", "+1", "1.", ".5", "1_000", "-", "１", "NaN", "Infinity", "-Infinity",
	)
}

func (g bodyGenerator) anyValue() string {
	switch g.random.IntN(10) {
	case 0:
		return g.pick("null", "true", "false", "{}", "[]", "null", "True", "undefined")
	case 1:
		return g.oddNumber()
	case 2:
		return "[" + g.anyValue() + "," + g.anyValue() + "]"
	case 3:
		return g.object("model", "name")
	case 4:
		return `"\",\"model\":\"large\\"`
	case 5:
		depth := 1 + g.random.IntN(150) // on both sides of the limit of 128
		return strings.Repeat("[", depth) + g.text() + strings.Repeat("]", depth)
	}
	return g.text()
}

// wrap disguises a body as a whole.
func (g bodyGenerator) wrap(body string) string {
	switch g.random.IntN(6) {
	case 0:
		return g.pick("\ufeff", "\xff\xfe", "\x00", "\x1e", " \n", "/**/", "null") + body
	case 1:
		return body + g.pick("\x00", "\x1a", " \n", "//", "}", ",", "x", "\ufeff")
	case 2:
		return body + g.pick("", "\n", ",") + g.object("model", "stream")
	case 3:
		return "[" + body + "]"
	case 4:
		return strconv.Quote(body)
	}

	var encoded []byte // UTF-16, which Python detects
	for _, unit := range utf16.Encode([]rune(body)) {
		encoded = append(encoded, byte(unit), byte(unit>>8))
	}
	return string(encoded)
}

// mutate inserts, replaces, deletes or repeats some bytes.
func (g bodyGenerator) mutate(body string) string {
	start := g.random.IntN(len(body) + 1)
	next := min(start+1, len(body))
	end := min(start+g.random.IntN(30), len(body))

	switch g.random.IntN(5) {
	case 0:
		return g.insert(body, g.pick(`"`, `\`, "{", "}", "[", "]", ",", ":", "\x00"))
	case 1:
		return body[:start] + string([]byte{byte(g.random.IntN(256))}) + body[next:]
	case 2:
		return body[:start] + body[next:]
	case 3:
		return body[:start] + body[end:]
	}
	return body[:end] + body[start:]
}

package tests

import (
	"fmt"
	"go/ast"
	"go/constant"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const zerolog = "github.com/rs/zerolog"

// Elasticsearch gives a field the type of its first value. After that, it drops a line in which the field has another
// type, and truncates fractions if the first value was an integer. It also drops a line that has a field twice.
//
// The test reads the source code, so it covers events that no other test causes.
func TestEachLogFieldHasOneType(t *testing.T) {
	t.Parallel()
	fields := findLogFields(t)

	byName := map[string][]logField{}
	for _, field := range fields {
		byName[field.name] = append(byName[field.name], field)
	}
	// A control: a field of the access log, of an event, and of a logger.
	for _, name := range []string{"duration_ms", "nodes", "node"} {
		if len(byName[name]) == 0 {
			t.Errorf("the field %q was not found, so the search is incomplete", name)
		}
	}

	// Elasticsearch takes a name with dots for a path of objects.
	plainName := regexp.MustCompile(`^[a-z][a-z0-9_]*$`)

	for _, name := range slices.Sorted(maps.Keys(byName)) {
		uses := byName[name]
		first := uses[0]
		if !plainName.MatchString(name) {
			t.Errorf("%s: the name %q does not match %s", first.position, name, plainName)
		}

		for _, use := range uses[1:] {
			if use.jsonType != first.jsonType {
				t.Errorf("%q has two types: %s at %s, and %s at %s",
					name, first.jsonType, first.position, use.jsonType, use.position)
			}
			// A hook adds the time to every event.
			if name == "time" || first.isInherited || use.isInherited {
				t.Errorf("%q can be in a line twice: from %s and from %s", name, first.position, use.position)
			}
		}
	}

	for _, field := range fields {
		if field.isRepeated {
			t.Errorf("%s: the line already has %q", field.position, field.name)
		}
	}
}

// jsonTypes has the type that a method of zerolog writes for the name in its first argument.
//
// Any, Interface and Fields are missing because their types depend on the value. So are Float64 and Dur, which write
// 2.0 as the integer 2.
var jsonTypes = map[string]string{
	"Str":      "string",
	"Stringer": "string",
	"Bytes":    "string",
	"Strs":     "list of strings",
	"Time":     "date",
	"Bool":     "boolean",
	"Int":      "integer",
	"Int64":    "integer",
	"Uint64":   "integer",
	"Dict":     "object",
}

// impliedFields has the string field that a method of zerolog writes without being given a name.
var impliedFields = map[string]string{
	"Debug":     "level",
	"Info":      "level",
	"Warn":      "level",
	"Error":     "level",
	"WithLevel": "level",
	"Err":       "error",
	"Msg":       "message",
}

// methodsWithoutField are the methods of zerolog that add nothing to a line.
var methodsWithoutField = []string{"Discard", "Enabled", "Hook", "Log", "Logger", "Sample", "Send", "With"}

// costOfLimit is the only call that may compute a name. The access log's object "costs" is documented to have an
// integer for each limit.
const costOfLimit = "costs.Int(charge.Limit, charge.Tokens)"

// logField is a call that adds a field to a log line.
type logField struct {
	name, jsonType string
	position       string // file and line

	isRepeated  bool // the function has already added this name to the line, or to its logger
	isInherited bool // the field belongs to a logger that other functions use, so it can be in any of their lines
}

// findLogFields returns the fields in all packages of this module that the gateway links. It fails the test for each
// call whose field has an unknown name or type.
func findLogFields(t *testing.T) []logField {
	t.Helper()

	// Other packages also have methods such as Err and Time, so the search needs types. The types of imports come from
	// the build cache.
	const format = `{{.ImportPath}} {{.Export}}`
	cmd := exec.CommandContext(t.Context(), "go", "list", "-buildvcs=false", "-export", "-deps",
		"-f", format, "./cmd/gateway")
	cmd.Dir = ".."
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	exportFiles := map[string]string{}
	for line := range strings.Lines(string(out)) {
		importPath, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		exportFiles[importPath] = file
	}

	search := &fieldSearch{t: t, fileSet: token.NewFileSet(), variables: map[types.Object][]logField{}}
	openExport := func(importPath string) (io.ReadCloser, error) { return os.Open(exportFiles[importPath]) }
	checker := types.Config{Importer: importer.ForCompiler(search.fileSet, "gc", openExport)}

	for _, p := range listPackages(t) {
		if _, isLinked := exportFiles[p.ImportPath]; !isLinked {
			continue
		}

		var files []*ast.File
		for _, name := range p.GoFiles {
			path := filepath.Join(p.Dir, name)
			shortPath := strings.TrimPrefix(p.ImportPath, module+"/") + "/" + name
			file, err := parser.ParseFile(search.fileSet, shortPath, readFile(t, path), parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, file)
		}

		search.info = &types.Info{
			Types: map[ast.Expr]types.TypeAndValue{},
			Defs:  map[*ast.Ident]types.Object{},
			Uses:  map[*ast.Ident]types.Object{},
		}
		if _, err := checker.Check(p.ImportPath, search.fileSet, files, search.info); err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			ast.Inspect(file, search.visit)
		}
	}
	return search.found
}

// fieldSearch collects the log fields in syntax trees.
type fieldSearch struct {
	t       *testing.T
	fileSet *token.FileSet
	info    *types.Info // of the current package

	variables map[types.Object][]logField // the fields that the line or logger in a variable has so far
	found     []logField
}

// visit is the callback for [ast.Inspect]. It looks for chains of calls, such as log.Warn().Err(err).Msg("failed").
func (s *fieldSearch) visit(node ast.Node) bool {
	switch node := node.(type) {
	case *ast.AssignStmt:
		variable, isVariable := node.Lhs[0].(*ast.Ident)
		if isVariable && len(node.Rhs) == 1 && s.logMethod(node.Rhs[0]) != "" {
			s.variables[s.info.ObjectOf(variable)] = s.readChain(node.Rhs[0], false)
			return false
		}

	case *ast.CallExpr:
		if method := s.logMethod(node); method != "" {
			// A new logger that is not assigned to a variable is stored, passed on or returned.
			s.readChain(node, method == "Logger")
			return false
		}
	}
	return true
}

// readChain records the fields that a chain of calls adds, and returns all fields of the resulting line or logger.
func (s *fieldSearch) readChain(expr ast.Expr, isInherited bool) []logField {
	if variable, ok := expr.(*ast.Ident); ok {
		return slices.Clone(s.variables[s.info.ObjectOf(variable)])
	}
	method := s.logMethod(expr)
	if method == "" {
		ast.Inspect(expr, s.visit)
		return nil
	}

	call := expr.(*ast.CallExpr)
	selector := call.Fun.(*ast.SelectorExpr)
	earlier := s.readChain(selector.X, isInherited)
	for _, argument := range call.Args {
		ast.Inspect(argument, s.visit)
	}
	if slices.Contains(methodsWithoutField, method) || types.ExprString(call) == costOfLimit {
		return earlier
	}

	position := s.fileSet.Position(selector.Sel.Pos())
	field, err := s.fieldOf(method, call.Args)
	field.position = fmt.Sprintf("%s:%d", position.Filename, position.Line)
	if err != nil {
		s.t.Errorf("%s: %v", field.position, err)
		return earlier
	}

	field.isInherited = isInherited
	field.isRepeated = slices.ContainsFunc(earlier, func(other logField) bool { return other.name == field.name })
	s.found = append(s.found, field)
	return append(earlier, field)
}

// logMethod returns the name of the method if expr calls a method of zerolog, and "" otherwise.
func (s *fieldSearch) logMethod(expr ast.Expr) string {
	function := s.calledFunction(expr)
	if function == nil || function.Pkg().Path() != zerolog || function.Signature().Recv() == nil {
		return ""
	}
	return function.Name()
}

// calledFunction returns the function or method that expr calls as in x.F(), or nil.
func (s *fieldSearch) calledFunction(expr ast.Expr) *types.Func {
	call, ok := expr.(*ast.CallExpr)
	if !ok {
		return nil
	}
	selector, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return nil
	}
	function, ok := s.info.Uses[selector.Sel].(*types.Func)
	if !ok || function.Pkg() == nil { // error.Error has no package
		return nil
	}
	return function
}

// fieldOf returns the name and the type of the field that a method of zerolog writes for these arguments.
func (s *fieldSearch) fieldOf(method string, arguments []ast.Expr) (logField, error) {
	if name, ok := impliedFields[method]; ok {
		return logField{name: name, jsonType: "string"}, nil
	}

	jsonType := jsonTypes[method]
	if method == "RawJSON" {
		encoder := s.calledFunction(arguments[1])
		if encoder != nil && encoder.FullName() == module+"/telemetry.AppendMillis" {
			jsonType = "fraction"
		}
	}
	if jsonType == "" {
		return logField{}, fmt.Errorf("cannot tell the type that %s writes: use a method in jsonTypes, "+
			"or RawJSON with telemetry.AppendMillis", method)
	}

	if name := s.info.Types[arguments[0]].Value; name != nil {
		return logField{name: constant.StringVal(name), jsonType: jsonType}, nil
	}
	name := types.ExprString(arguments[0])
	if name == "zerolog.LevelFieldName" { // a variable that the gateway never changes
		return logField{name: "level", jsonType: jsonType}, nil
	}
	return logField{}, fmt.Errorf("the name of a log field must be a constant, got %s", name)
}

package testutil

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
)

const maxNameLength = 60

var nameWord = regexp.MustCompile(`-?[A-Za-z0-9]+([.-][A-Za-z0-9]+)*`)

// CaseName names a subtest after the inputs of its case: "GET" and "/users/7?full" become GET_users_7_full. The name
// needs no quoting in a shell or in go test -run. Package testing numbers cases with equal names.
//
// Inputs must be the same in each run, so they must not contain pointers, random ports or temporary paths.
func CaseName(inputs ...any) string {
	var words []string
	for _, input := range inputs {
		if bytes, ok := input.([]byte); ok {
			input = string(bytes)
		}
		words = append(words, nameWord.FindAllString(fmt.Sprint(input), maxNameLength)...)
	}

	name := strings.Join(words, "_")
	if len(name) > maxNameLength { // long inputs often differ only at their end
		name = name[:maxNameLength/2] + ".." + name[len(name)-maxNameLength/2+2:]
	}
	return cmp.Or(name, "blank")
}

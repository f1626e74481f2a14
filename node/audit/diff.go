package audit

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// Diff returns the settings that differ between two configurations, which must not contain secrets.
//
// Example: "routes[/shop/*].timeout_ms: 5000" and "routes[/shop/*].timeout_ms: 9000".
func Diff(before, after map[string]any) (removed, added string) {
	old, current := map[string]bool{}, map[string]bool{}
	flatten("", before, old)
	flatten("", after, current)
	return onlyIn(old, current), onlyIn(current, old)
}

// flatten adds a line for each setting below path that is not empty, 0 or false.
func flatten(path string, value any, lines map[string]bool) {
	switch value := value.(type) {
	case nil:
	case map[string]any:
		for key, element := range value {
			flatten(strings.TrimPrefix(path+"."+key, "."), element, lines)
		}
	case []any:
		seen := map[string]int{}
		for i, element := range value {
			name := elementName(element, i)
			if seen[name]++; seen[name] > 1 {
				name += fmt.Sprint(" #", seen[name])
			}
			flatten(path+"["+name+"]", element, lines)
		}
	default:
		if !reflect.ValueOf(value).IsZero() {
			lines[fmt.Sprintf("%s: %v", path, value)] = true
		}
	}
}

// elementName prefers a path or a name to the index. Otherwise, a new route would seem to change all that follow it.
func elementName(element any, index int) string {
	section, _ := element.(map[string]any)
	for _, key := range []string{"path", "name"} {
		if name, _ := section[key].(string); name != "" {
			return name
		}
	}
	return fmt.Sprint(index)
}

func onlyIn(lines, others map[string]bool) string {
	return strings.Join(slices.DeleteFunc(slices.Sorted(maps.Keys(lines)), func(line string) bool { return others[line] }), "; ")
}

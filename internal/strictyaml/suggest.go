package strictyaml

import (
	"fmt"
	"strings"
	"time"
)

// maxSuggestLength bounds the length of a misspelled key, because comparing keys takes quadratic time.
const maxSuggestLength = 64

// suggest returns the known key that is most similar to a misspelled one, or several with "or", and "" if none is
// similar. At most a third of the letters may differ, or a suffix such as _ms may be missing.
func suggest(typed string, candidates []string) string {
	if len(typed) > maxSuggestLength {
		return ""
	}
	best := ""
	bestDistance := 1 + max(1, len(typed)/3)
	for _, c := range candidates {
		distance := editDistance(typed, c)
		if strings.HasPrefix(c, typed+"_") {
			distance = min(distance, 1) // the unit was forgotten
		}
		switch {
		case distance < bestDistance:
			best = c
			bestDistance = distance
		case distance == bestDistance && best != "":
			best += " or " + c
		}
	}
	return best
}

// editDistance counts the letters that are inserted, deleted, changed or swapped with their neighbour.
func editDistance(a, b string) int {
	rows := make([][]int, len(a)+1)
	for i := range rows {
		rows[i] = make([]int, len(b)+1)
		rows[i][0] = i
	}
	for j := range rows[0] {
		rows[0][j] = j
	}
	for i := 1; i <= len(a); i++ {
		for j := 1; j <= len(b); j++ {
			changed := 0
			if a[i-1] != b[j-1] {
				changed = 1
			}
			rows[i][j] = min(rows[i-1][j]+1, rows[i][j-1]+1, rows[i-1][j-1]+changed)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				rows[i][j] = min(rows[i][j], rows[i-2][j-2]+1)
			}
		}
	}
	return rows[len(a)][len(b)]
}

// suggestNumber returns advice for a duration such as 30s, if the key ends in the unit that it expects.
func suggestNumber(key, text string) string {
	unit, unitErr := time.ParseDuration("1" + key[strings.LastIndex(key, "_")+1:])
	if duration, err := time.ParseDuration(text); err == nil && unitErr == nil && duration%unit == 0 {
		return fmt.Sprintf("; write %d", duration/unit)
	}
	return ""
}

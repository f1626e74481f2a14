package strictyaml

import (
	"fmt"
	"strings"
	"time"
)

// maxSuggestLength bounds the length of a misspelled key, because comparing keys takes quadratic time.
const maxSuggestLength = 64

// suggest returns the candidate that is most similar to a misspelled key, or "" if none is similar. Equally similar
// candidates are joined with "or". A candidate is similar if at most a third of the letters differ, or if the typed key
// only lacks a suffix such as _ms.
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

// editDistance returns how many letters must be inserted, deleted, changed or swapped with their neighbor to turn a
// into b. This is the optimal string alignment variant of the Damerau-Levenshtein distance.
func editDistance(a, b string) int {
	// rows[i][j] is the distance between a[:i] and b[:j].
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

			isSwapped := i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]
			if isSwapped {
				rows[i][j] = min(rows[i][j], rows[i-2][j-2]+1)
			}
		}
	}
	return rows[len(a)][len(b)]
}

// suggestNumber returns advice for a duration that is written where a number belongs. For timeout_ms: 30s, it is
// "; write 30000". It returns "" unless the key ends in a unit and the duration is a whole number of that unit.
func suggestNumber(key, text string) string {
	suffix := key[strings.LastIndex(key, "_")+1:]
	unit, unitErr := time.ParseDuration("1" + suffix)
	duration, err := time.ParseDuration(text)
	if err == nil && unitErr == nil && duration%unit == 0 {
		return fmt.Sprintf("; write %d", duration/unit)
	}
	return ""
}

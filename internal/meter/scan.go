package meter

import "bytes"

// byteClass is a set of bytes. Each has one bit, so that one table has them all.
type byteClass uint8

const (
	whiteSpace byteClass = 1 << iota
	numberStart
	numberPart
	lowerCase
	base64Digit // of the standard or the URL-safe alphabet
)

//nolint:gochecknoglobals // a constant table
var byteClasses = func() (table [256]byteClass) {
	for class, members := range map[byteClass]string{
		whiteSpace:  " \t\n\r",
		numberStart: "0123456789-",
		numberPart:  "0123456789-+.eE",
		lowerCase:   "abcdefghijklmnopqrstuvwxyz",
		base64Digit: base64Alphabet + "-_",
	} {
		for _, c := range []byte(members) {
			table[c] |= class
		}
	}
	return table
}()

func is(c byte, class byteClass) bool { return byteClasses[c]&class != 0 }

// countLeading returns how many bytes at the beginning of p are in a class.
func countLeading(p []byte, class byteClass) int {
	for i, c := range p {
		if !is(c, class) {
			return i
		}
	}
	return len(p)
}

// countTrailing returns how many bytes at the end of p are in a class.
func countTrailing(p []byte, class byteClass) int {
	i := len(p)
	for i > 0 && is(p[i-1], class) {
		i--
	}
	return len(p) - i
}

// indexFrom returns the index of the first c in p from start on, or len(p).
func indexFrom(p []byte, start int, c byte) int {
	if i := bytes.IndexByte(p[start:], c); i >= 0 {
		return start + i
	}
	return len(p)
}

// Package textfile turns the bytes of a file that a user has saved into text.
//
// A byte order mark selects UTF-8 or UTF-16, as in the WHATWG Encoding Standard, and a file without one is UTF-8. No
// other encoding is guessed, because a wrong guess would silently change a secret or a name. Do not use the package for
// files that the gateway writes itself.
package textfile

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"os"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// MaxBytes is the size of the largest file that [Read] accepts. 100,000 API keys take about 15 MiB.
const MaxBytes = 64 << 20

var errTooLarge = fmt.Errorf("the file must have at most %d MiB, got more", MaxBytes>>20)

// Read returns the contents of a file, as [Decode] converts them. The error is an [fs.PathError].
func Read(path string) ([]byte, error) {
	data, err := ReadBytes(path)
	if err != nil {
		return nil, err
	}
	if err := rejectAppendedUTF8(data); err != nil {
		return nil, &fs.PathError{Op: "read", Path: path, Err: err}
	}
	return Decode(data), nil
}

// ReadBytes returns the contents of a file without decoding them. The error is an [fs.PathError].
func ReadBytes(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	tooLarge := &fs.PathError{Op: "read", Path: path, Err: errTooLarge}
	if info, err := file.Stat(); err == nil && info.Size() > MaxBytes {
		return nil, tooLarge
	}

	// A pipe or a device has no size, and may never end.
	data, err := io.ReadAll(io.LimitReader(file, MaxBytes+1))
	if err != nil {
		return nil, err
	}
	if len(data) > MaxBytes {
		return nil, tooLarge
	}
	return data, nil
}

// rejectAppendedUTF8 rejects a UTF-16 file to which a shell has appended a line in UTF-8. That line would be decoded as
// Chinese characters, and could vanish in a comment.
func rejectAppendedUTF8(data []byte) error {
	if !bytes.HasPrefix(data, []byte("\xff\xfe")) && !bytes.HasPrefix(data, []byte("\xfe\xff")) {
		return nil
	}

	last := data[len(data)-2:]
	endsInUTF8 := last[0] != 0 && last[0] < utf8.RuneSelf && last[1] == '\n'
	if len(data)%2 == 0 && !endsInUTF8 {
		return nil
	}
	return &check.FieldError{
		Line: 1 + bytes.Count(WithLF(Decode(data)), []byte("\n")),
		Text: "must have one encoding, got UTF-16 that ends in another one; save the file as UTF-8",
	}
}

// Decode removes a byte order mark, and converts the UTF-16 that it announces to UTF-8. Data without a byte order mark
// stays as it is, so it can be binary.
func Decode(data []byte) []byte {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), data) // neither transformer can fail
	return text
}

// Text is [Decode] and [WithLF] for data that must be text. The error is a [check.FieldError] with the first line that
// is in another encoding. It does not quote that line, which may have a secret.
func Text(data []byte) ([]byte, error) {
	if err := rejectAppendedUTF8(data); err != nil {
		return nil, err
	}
	text := WithLF(Decode(data))

	number := 0
	for line := range bytes.Lines(text) {
		number++

		var found string
		switch {
		case bytes.IndexByte(line, 0) >= 0:
			found = "a zero byte, as in UTF-16 without a byte order mark"
		case !utf8.Valid(line):
			found = "another encoding, such as Windows-1252"
		default:
			continue
		}
		return nil, &check.FieldError{Line: number, Text: "must be UTF-8, got " + found + "; save the file as UTF-8"}
	}
	return text, nil
}

// WithLF replaces the line breaks CRLF and CR by LF.
func WithLF(text []byte) []byte {
	if bytes.IndexByte(text, '\r') < 0 {
		return text
	}

	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	return bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))
}

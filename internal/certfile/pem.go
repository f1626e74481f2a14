package certfile

import (
	"encoding/pem"
	"errors"
	"regexp"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/textfile"
)

const (
	beginMarker = "-----BEGIN "
	endMarker   = "-----END "
)

var (
	endLine     = regexp.MustCompile(endMarker + `.*?-----`)
	commentLine = regexp.MustCompile(`(?m)^[ \t]*#.*`)
	indentation = regexp.MustCompile(`(?m)^[ \t]+`)
)

// ErrIncomplete is the [Block.Err] of a block in which the file ends. Somebody may still be writing the file.
var ErrIncomplete = errors.New("is incomplete PEM: the file ends in the middle of it; copy the whole file again")

var (
	errInvalid = errors.New("is invalid PEM: a part of it is missing or damaged; copy the file again")
	errDER     = errors.New("is binary DER, not PEM; convert a certificate with `openssl x509 -inform DER -in FILE`, " +
		"a key with `openssl pkey -inform DER -in FILE`, " +
		"and a .p7b with `openssl pkcs7 -inform DER -print_certs -in FILE`")
	errOneLine  = errors.New(`is PEM on a single line; restore its line breaks, which may have become spaces or \n`)
	errEncoding = errors.New("is in another encoding than the start of the file, or in UTF-16 without a byte order " +
		"mark; save each part as UTF-8")
	errPKCS12 = errors.New("is binary PKCS#12 (.p12 or .pfx), not PEM; " +
		"convert it with `openssl pkcs12 -nodes -in FILE`")
)

// Block is a PEM block, or a part of a file that should have been one.
type Block struct {
	pem.Block // empty if Err is set

	Line       int    // where the block begins, counted from 1
	TextBefore string // what stands between the previous block and this one

	// Err says why the block cannot be read, and what to do. Its text continues a sentence whose subject is the block,
	// and never quotes the file.
	Err error
}

// Blocks returns all PEM blocks of a file (RFC 7468). Unlike [pem.Decode], which skips what it cannot read, it returns
// such a block with an error.
//
// It accepts files as editors and cat leave them: with byte order marks, in UTF-16, with CRLF, indented, with text
// between the blocks, and without a line break between them. A line that starts with # is a comment.
func Blocks(file []byte) []Block {
	text := commentLine.ReplaceAllString(decodeText(file), "#")
	parts := strings.Split(text, beginMarker)

	var blocks []Block
	between := parts[0] // the text after the previous block
	line := 1           // where that text begins
	for i, part := range parts[1:] {
		blocks = append(blocks, findRemains(between, line)...)
		line += strings.Count(between, "\n")
		block := Block{Line: line, TextBefore: between}

		end := endLine.FindStringIndex(part)
		isLast := i == len(parts)-2
		switch {
		case end != nil:
			body := part[:end[1]]
			block.Block, block.Err = decodeBlock(beginMarker + body)
			line += strings.Count(body, "\n")
			between = part[end[1]:]
		case isLast:
			block.Err = ErrIncomplete
			return append(blocks, block)
		default:
			block.Err = errInvalid
			between = strings.ReplaceAll(part, endMarker, "") // or its END line would be reported again
		}
		blocks = append(blocks, block)
	}
	blocks = append(blocks, findRemains(between, line)...)

	// The file may end in the middle of a BEGIN marker.
	lastLine := strings.TrimLeft(between[strings.LastIndexByte(between, '\n')+1:], " \t")
	if lastLine != "" && strings.HasPrefix(beginMarker, lastLine) {
		blocks = append(blocks, Block{Line: line + strings.Count(between, "\n"), Err: ErrIncomplete})
	}
	return blocks
}

// decodeText returns the text of a file without byte order marks, of which concatenated files can have several.
func decodeText(file []byte) string {
	text := textfile.WithLF(textfile.Decode(file))
	return strings.ReplaceAll(string(text), "\ufeff", "")
}

// decodeBlock decodes the text from a BEGIN line to an END line.
func decodeBlock(text string) (pem.Block, error) {
	block, _ := pem.Decode([]byte(indentation.ReplaceAllString(text, "")))
	if block == nil && !strings.Contains(text, "\n") {
		return pem.Block{}, errOneLine
	}
	if block == nil {
		return pem.Block{}, errInvalid
	}
	return *block, nil
}

// findRemains returns a block with an error for each certificate or key in text, which stands outside of all blocks and
// begins in the given line.
func findRemains(text string, line int) []Block {
	// DER starts with the tag of a sequence, and soon has the tag of an integer or of an object identifier, which are
	// control characters. PKCS#12 is DER whose first field is the version 3.
	content := strings.TrimLeft(text, "\r\n")
	if strings.HasPrefix(content, "\x30") && strings.ContainsAny(content, "\x02\x06") {
		line += strings.Count(strings.TrimSuffix(text, content), "\n")
		if start := content[:min(len(content), 8)]; strings.Contains(start, "\x02\x01\x03") {
			return []Block{{Line: line, Err: errPKCS12}}
		}
		return []Block{{Line: line, Err: errDER}}
	}

	var remains []Block
	for current := range strings.Lines(text) {
		// These are the dashes of a marker in UTF-16 that is read as UTF-8, and the other way round.
		if strings.Contains(current, "-\x00-\x00-") || strings.Contains(current, "\u2d2d\u2d2d") {
			return append(remains, Block{Line: line, Err: errEncoding})
		}

		marker := strings.TrimSpace(current)
		isCutMarker := strings.HasPrefix(marker, "-----B") && strings.HasPrefix(beginMarker, marker)
		if (isCutMarker && strings.HasSuffix(current, "\n")) || strings.Contains(current, endMarker) {
			remains = append(remains, Block{Line: line, Err: errInvalid})
		}
		line++
	}
	return remains
}

package meter

// minBase64Len is the length from which an unbroken run of base64 characters is media. No word is that long, and
// languages without spaces, such as Chinese, are not written in these characters.
const minBase64Len = 256

// Size is how much a language model may have generated, judged by the strings in its response.
type Size struct {
	TextBytes  int // of text, without decoding its escapes
	MediaBytes int // of audio, images and video, after decoding their base64
}

func (s Size) plus(other Size) Size {
	return Size{TextBytes: s.TextBytes + other.TextBytes, MediaBytes: s.MediaBytes + other.MediaBytes}
}

func (s Size) atLeast(other Size) Size {
	return Size{TextBytes: max(s.TextBytes, other.TextBytes), MediaBytes: max(s.MediaBytes, other.MediaBytes)}
}

// measure adds a byte of a string value to the size of the current event. isEscaped means that it follows a backslash.
func (m *Meter) measure(c byte, isEscaped bool) {
	switch {
	case m.key == envelopeKey || m.key == metadataKey:
	case m.key == textKey:
		m.size.TextBytes++
	case c == '\\' && !isEscaped: // the next byte decides, because some encoders escape the slashes of base64
	case c == '/' || (isBase64(c) && !isEscaped):
		m.base64Len++
	default:
		m.endBase64()
		m.size.TextBytes++
	}
}

// endBase64 counts the current run of base64 characters as media or as text.
func (m *Meter) endBase64() {
	if m.base64Len >= minBase64Len {
		m.size.MediaBytes += m.base64Len * 3 / 4
	} else {
		m.size.TextBytes += m.base64Len
	}
	m.base64Len = 0
}

// isBase64 reports whether c is in the standard or the URL-safe alphabet of base64.
func isBase64(c byte) bool {
	isAlphanumeric := (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9')
	return isAlphanumeric || c == '+' || c == '/' || c == '-' || c == '_'
}

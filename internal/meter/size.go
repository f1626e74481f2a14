package meter

import (
	"bytes"
	"slices"
)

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

// measure adds a part of a string value to the size of the current event. isEscaped means that the part follows a
// backslash.
func (m *Meter) measure(part []byte, isEscaped bool) {
	switch m.key {
	case envelopeKey, metadataKey:
	case textKey:
		m.size.TextBytes += len(part)
	case otherKey:
		m.measureTextOrMedia(part, isEscaped)
	}
}

// measureTextOrMedia counts an escape as one byte. Only an escaped slash continues base64, as some encoders write it.
func (m *Meter) measureTextOrMedia(part []byte, isEscaped bool) {
	for len(part) > 0 {
		if isEscaped && part[0] != '/' {
			m.endBase64()
			m.size.TextBytes++
			part = part[1:]
		}

		var plain []byte
		plain, part, isEscaped = bytes.Cut(part, []byte(`\`))

		// A run of base64 that touches neither end of a window is too short for media, so the middle is not read.
		for window := range slices.Chunk(plain, minBase64Len) {
			leading := countLeading(window, base64Digit)
			m.base64Len += leading

			if leading < len(window) {
				m.endBase64()
				m.base64Len = countTrailing(window, base64Digit)
				m.size.TextBytes += len(window) - leading - m.base64Len
			}
		}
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

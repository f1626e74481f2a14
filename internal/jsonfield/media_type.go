package jsonfield

import (
	"mime"
	"strings"
)

// IsJSONType reports whether every server takes a Content-Type for JSON in UTF-8: application/json, or a type such as
// application/merge-patch+json. Other types are not safe to parse as JSON, because one body can be valid both as JSON
// and as a form, with different values.
func IsJSONType(contentType []byte) bool {
	if string(contentType) == "application/json" {
		return true
	}

	text := strings.ToLower(string(contentType))
	mediaType, parameters, err := mime.ParseMediaType(text)
	subtype, isApplication := strings.CutPrefix(mediaType, "application/")
	if err != nil || !isApplication || (subtype != "json" && !strings.HasSuffix(subtype, "+json")) {
		return false
	}

	// Many servers do not parse the header, but search it for a word, and would find that in a parameter too.
	if strings.Contains(text, "urlencoded") || strings.Contains(text, "multipart") {
		return false
	}
	switch strings.Count(text, "charset") {
	case 0:
		return true
	case 1:
		return parameters["charset"] == "utf-8" || parameters["charset"] == "utf8"
	}
	return false
}
